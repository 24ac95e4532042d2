//! The messages for a failed request: its cause and its fix.

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use super::protocol::{SITE_REQUEST_TIMEOUT, SiteFailure};
use super::targets::{Mistake, TRAEFIK_LOG, Target};

/// Bad Gateway and Gateway Timeout: Traefik cannot connect to the pod.
const GATEWAY_ERRORS: [u16; 2] = [502, 504];

/// A part of an ingress node that can make many sites fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    Network,
    Routes,
    Certificates,
}

impl Layer {
    /// Returns `None` if the site itself explains the failure.
    pub fn of(target: &Target, failure: SiteFailure) -> Option<Layer> {
        match failure {
            SiteFailure::NotAccepted if target.mistake.is_some() => None,
            _ => Layer::of_failure(failure),
        }
    }

    fn of_failure(failure: SiteFailure) -> Option<Layer> {
        match failure {
            SiteFailure::ServerError { status } => {
                GATEWAY_ERRORS.contains(&status).then_some(Layer::Network)
            }
            SiteFailure::Timeout | SiteFailure::NoResponse => Some(Layer::Network),
            SiteFailure::NotAccepted => Some(Layer::Routes),
            SiteFailure::CertificateName
            | SiteFailure::CertificateDates
            | SiteFailure::CertificateUntrusted => Some(Layer::Certificates),
        }
    }
}

pub fn describe(target: &Target, failure: SiteFailure) -> Text {
    let path = format!("/{}", target.request.path);
    match failure {
        SiteFailure::ServerError { status } => text!(site_status, path, status),
        SiteFailure::Timeout => text!(
            site_timeout,
            path,
            timeout = SITE_REQUEST_TIMEOUT.duration()
        ),
        SiteFailure::NoResponse => text!(site_no_response, path),
        SiteFailure::NotAccepted => text!(site_not_accepted, path),
        SiteFailure::CertificateName => text!(site_certificate_name),
        SiteFailure::CertificateDates => text!(site_certificate_dates),
        SiteFailure::CertificateUntrusted => text!(site_certificate_untrusted),
    }
}

/// Returns the problem of a lasting failure, which is notified at once.
pub fn site_down(target: &Target, failure: SiteFailure) -> Diagnostic {
    let host = &target.request.host;
    let namespace = &target.namespace;
    let log = &target.log;
    let cause = describe(target, failure);
    match Layer::of_failure(failure) {
        None => diagnostic!(W_SITE_DOWN::server_error, host, namespace, cause, log),
        Some(Layer::Network) => diagnostic!(W_SITE_DOWN::no_response, host, namespace, cause, log),
        Some(Layer::Routes) => not_accepted(target, cause),
        Some(Layer::Certificates) => diagnostic!(W_SITE_DOWN::certificate, host, namespace, cause),
    }
}

/// Returns the same text as [`site_down`], in a variant whose notification is delayed.
pub fn recently_down(target: &Target, failure: SiteFailure) -> Diagnostic {
    let host = &target.request.host;
    let namespace = &target.namespace;
    let cause = describe(target, failure);
    let fix = site_down(target, failure).fix_text().cloned();
    let fix = fix.expect("every variant has a fix");
    diagnostic!(W_SITE_DOWN::recent, host, namespace, cause, fix)
}

fn not_accepted(target: &Target, cause: Text) -> Diagnostic {
    let host = &target.request.host;
    let namespace = &target.namespace;
    let name = &target.name;
    match &target.mistake {
        Some(Mistake::UnknownClass { class, expected }) => diagnostic!(
            W_SITE_DOWN::unknown_class,
            host,
            namespace,
            cause,
            name,
            class,
            expected
        ),
        Some(Mistake::MiddlewareName { expected }) => diagnostic!(
            W_SITE_DOWN::middleware_name,
            host,
            namespace,
            cause,
            name,
            expected
        ),
        None => diagnostic!(
            W_SITE_DOWN::not_accepted,
            host,
            namespace,
            cause,
            name,
            kind = target.kind.name(),
            log = TRAEFIK_LOG
        ),
    }
}

/// Returns the fix for an ingress node through which sites fail in this way.
pub fn node_fix(node: &str, failure: SiteFailure) -> Text {
    match Layer::of_failure(failure) {
        Some(Layer::Network) => text!(ingress_sites_fix_network, node),
        Some(Layer::Certificates) => text!(ingress_sites_fix_certificates, node),
        // If the site works elsewhere, this Traefik has outdated endpoints.
        Some(Layer::Routes) | None => text!(ingress_sites_fix_routes, node, log = TRAEFIK_LOG),
    }
}
