//! Requests a site through this node's ingress controller, as a visitor would.

use std::net::SocketAddr;
use std::time::Duration;

use hepto_cluster_status::{SiteFailure, SiteRequest};
use hepto_diagnostic::Diagnostic;
use hepto_http::client::{self, Resolver};
use http::{Method, Request, Response, Uri};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{AlertDescription, CertificateError};
use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, RootCerts};
use ureq::typestate::AgentScope;
use ureq::{Agent, Body};

use crate::model::setup::Settings;

const MAX_HEADER_BYTES: usize = 64 << 10;
const MAX_REQUEST_BYTES: usize = 4 << 10;
/// Go's `http.NotFound` sets the first two, and its server appends the others. An application in Go
/// sends the same, but Traefik sorts all headers that it forwards.
const UNROUTED_HEADERS: [&str; 4] = [
    "content-type",
    "x-content-type-options",
    "date",
    "content-length",
];
/// Method Not Allowed, with which some frameworks respond to HEAD.
const METHOD_NOT_ALLOWED: u16 = 405;

/// The addresses of an ingress controller.
#[derive(Clone, Copy)]
pub struct Controller {
    pub http: SocketAddr,
    pub https: SocketAddr,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome {
    /// `None` if the site is up.
    pub failure: Option<SiteFailure>,
    /// The site works, but not with HEAD.
    pub needs_get: bool,
}

/// A client for one round of checks.
pub struct SiteClient {
    verified: Agent,
    unverified: Agent,
    /// `None` if the controller redirects every site to HTTPS.
    plain: Option<Agent>,
}

impl SiteClient {
    pub fn new(
        controller: Controller,
        settings: &Settings,
        timeout: Duration,
    ) -> Result<SiteClient, Diagnostic> {
        let agent = |config: ConfigBuilder<AgentScope>, server| {
            let config = config
                .accept_encoding("gzip")
                .max_idle_connections(0)
                .max_response_header_size(MAX_HEADER_BYTES)
                .input_buffer_size(2 * MAX_HEADER_BYTES)
                .output_buffer_size(MAX_REQUEST_BYTES)
                .timeout_global(Some(timeout));
            client::agent(config.build(), Resolver::Fixed(vec![server]))
        };
        let has_own_controller = !settings.manages_traefik();
        Ok(SiteClient {
            verified: agent(client::verified(roots(settings)?), controller.https),
            unverified: agent(client::unverified(), controller.https),
            plain: has_own_controller.then(|| agent(client::unverified(), controller.http)),
        })
    }

    /// Sends HEAD unless `site` needs GET, and GET if that response is not conclusive.
    pub fn check(&self, site: &SiteRequest) -> Outcome {
        let method = if site.get { Method::GET } else { Method::HEAD };
        let mut result = self.request(method, site);
        let is_inconclusive = matches!(
            result,
            Ok(METHOD_NOT_ALLOWED) | Err(SiteFailure::ServerError { .. } | SiteFailure::NoResponse)
        );
        let is_repeated = is_inconclusive && !site.get;
        if is_repeated {
            result = self.request(Method::GET, site);
        }
        Outcome {
            failure: result.err(),
            needs_get: is_repeated && result.is_ok(),
        }
    }

    /// Returns the status of a site that is up.
    fn request(&self, method: Method, site: &SiteRequest) -> Result<u16, SiteFailure> {
        if site.plain
            && let Some(agent) = &self.plain
        {
            return send(agent, "http", &method, site);
        }
        match send(&self.verified, "https", &method, site) {
            Err(
                failure @ (SiteFailure::CertificateName
                | SiteFailure::CertificateDates
                | SiteFailure::CertificateUntrusted),
            ) => {
                // Traefik loads no certificate for an Ingress that it ignores.
                match send(&self.unverified, "https", &Method::HEAD, site) {
                    Err(SiteFailure::NotAccepted) => Err(SiteFailure::NotAccepted),
                    _ => Err(failure),
                }
            }
            result => result,
        }
    }
}

/// Returns the machine's CAs, and that of the cluster's ACME server, which may also issue.
fn roots(settings: &Settings) -> Result<RootCerts, Diagnostic> {
    let roots = hepto_http::trusted_roots(None)?;
    let (RootCerts::Specific(system), Some(acme)) = (&roots, &settings.acme.ca) else {
        return Ok(roots);
    };
    let added = CertificateDer::pem_slice_iter(acme.as_bytes()).flatten();
    let added = added.map(|der| Certificate::from_der(&der).to_owned());
    Ok(system.iter().cloned().chain(added).into())
}

/// Closes the connection after the headers.
fn send(
    agent: &Agent,
    scheme: &str,
    method: &Method,
    site: &SiteRequest,
) -> Result<u16, SiteFailure> {
    let uri = Uri::builder()
        .scheme(scheme)
        .authority(&*site.host)
        .path_and_query(format!("/{}", site.path));
    let request = uri
        .build()
        .and_then(|uri| Request::builder().method(method).uri(uri).body(()));
    match agent.run(request.or(Err(SiteFailure::NoResponse))?) {
        Ok(response) => classify_response(&response),
        Err(error) => classify_error(&error),
    }
}

fn classify_response(response: &Response<Body>) -> Result<u16, SiteFailure> {
    let status = response.status().as_u16();
    // Traefik adds these for HTTP/3, and to a connection that it will close.
    let headers = response.headers().keys().map(|name| name.as_str());
    let headers = headers.filter(|name| !matches!(*name, "alt-svc" | "connection"));
    match status {
        500.. => Err(SiteFailure::ServerError { status }),
        404 if headers.eq(UNROUTED_HEADERS) => Err(SiteFailure::NotAccepted),
        _ => Ok(status),
    }
}

fn classify_error(error: &ureq::Error) -> Result<u16, SiteFailure> {
    let tls_error = match error {
        ureq::Error::Timeout(_) => return Err(SiteFailure::Timeout),
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref().and_then(|inner| inner.downcast_ref()),
        _ => None,
    };
    match tls_error {
        // A login with a client certificate.
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => Ok(401),
        Some(rustls::Error::InvalidCertificate(error)) => Err(match error {
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                SiteFailure::CertificateName
            }
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => SiteFailure::CertificateDates,
            _ => SiteFailure::CertificateUntrusted,
        }),
        _ => Err(SiteFailure::NoResponse),
    }
}
