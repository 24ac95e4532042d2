//! The state of the certificate that a route provides for a host.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use derive_more::Display;
use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_kube::routes::RouteKind;
use hepto_kube::x509;
use k8s_openapi::ByteString;
use k8s_openapi::jiff;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A certificate with less validity left is reported.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);
/// Limits that to a fraction of the lifetime. cert-manager renews when a third is left, so a
/// short-lived certificate is reported only if its renewal is overdue.
const LIFETIME_DIVISOR: u32 = 5;

/// The certificate of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HostCertificateStatus")]
pub struct HostCertificate {
    /// The host name.
    pub host: String,
    /// The Ingress, HTTPRoute or IngressRoute, as `namespace/name`.
    pub ingress: String,
    /// `valid`, `expiring`, `untrusted`, `expired`, `invalid`, `missing`, `not-requested` or `unknown`.
    #[schemars(with = "String")]
    pub state: CertificateState,
    /// The expiry in seconds since the Unix epoch; `null` without a certificate.
    #[schemars(with = "Option<u64>")]
    pub not_after: Option<Timestamp>,
    /// Empty unless it comes from hepto-node's ClusterIssuer.
    #[serde(skip)]
    pub issuance: Issuance,
    /// For the advice in its warning.
    #[serde(skip)]
    pub source: Source,
}

/// The objects that provide a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Source {
    /// The kind of the route.
    pub kind: RouteKind,
    /// `None` without a Secret.
    pub secret_namespace: Option<String>,
}

/// Why a certificate is to be requested again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuance {
    /// The cluster has changed its ACME server since the certificate was issued.
    pub is_from_previous_server: bool,
    /// Set if the last attempt has failed, and no other is in progress.
    pub failure: Option<Failure>,
}

/// A failed attempt to obtain a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The message of the ACME server or of cert-manager.
    pub error: String,
    /// `None` while no ingress node is reachable, or the ACME account is not ready.
    pub next_attempt: Option<SystemTime>,
}

impl Failure {
    fn fix(&self) -> Text {
        let error = &self.error;
        match self.next_attempt.map(rfc3339) {
            Some(time) => text!(ingress_attempt_scheduled, time, error),
            None => text!(ingress_attempt_blocked, error),
        }
    }
}

/// Ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display, Serialize, Deserialize)]
#[display(rename_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum CertificateState {
    /// It covers the host and is not about to expire. Its issuer is not verified.
    Valid,
    /// Its renewal is overdue.
    Expiring,
    /// It comes from Let's Encrypt's staging server, which no browser trusts.
    Untrusted,
    /// Its validity has ended.
    Expired,
    /// The Secret has no certificate for this host.
    Invalid,
    /// The Secret does not exist.
    Missing,
    /// The Ingress names no Secret for this host, so Traefik serves a self-signed certificate.
    NotRequested,
    /// The same with another ingress controller, which may get certificates by other means.
    #[serde(other)]
    Unknown,
}

impl HostCertificate {
    /// Whether a browser accepts the certificate today.
    pub fn is_valid(&self) -> bool {
        self.state <= CertificateState::Expiring
    }

    /// Returns the expiry in RFC 3339.
    pub(crate) fn expiry(&self) -> Option<String> {
        let time = UNIX_EPOCH.checked_add(Duration::from_secs(self.not_after?.0));
        time.map(rfc3339)
    }

    /// Returns the warning for this state, if any.
    pub fn diagnostic(&self) -> Option<Diagnostic> {
        let warning = self.state_diagnostic()?;
        Some(match &self.issuance.failure {
            Some(failure) => warning.with_fix(failure.fix()),
            None => warning,
        })
    }

    fn state_diagnostic(&self) -> Option<Diagnostic> {
        let host = &self.host;
        let ingress = &self.ingress;
        let (namespace, _) = ingress.split_once('/').unwrap_or_default();
        let namespace = self.source.secret_namespace.as_deref().unwrap_or(namespace);
        let kind = self.source.kind.name();
        let mut date = self.expiry().unwrap_or_default();
        date.truncate("2027-12-25".len());
        Some(match self.state {
            CertificateState::Valid | CertificateState::Untrusted
                if self.issuance.is_from_previous_server =>
            {
                diagnostic!(W_INGRESS_CERTIFICATE::previous_server, host, namespace)
            }
            CertificateState::Valid | CertificateState::Unknown => return None,
            CertificateState::Untrusted => diagnostic!(W_INGRESS_CERTIFICATE::untrusted, host),
            CertificateState::Expiring => {
                diagnostic!(W_INGRESS_CERTIFICATE::expiring, host, date, namespace)
            }
            CertificateState::Expired => {
                diagnostic!(W_INGRESS_CERTIFICATE::expired, host, date, namespace)
            }
            CertificateState::Invalid => {
                diagnostic!(
                    W_INGRESS_CERTIFICATE::invalid,
                    host,
                    kind,
                    ingress,
                    namespace
                )
            }
            CertificateState::Missing if self.source.kind != RouteKind::Ingress => {
                diagnostic!(
                    W_INGRESS_CERTIFICATE::missing_for_route,
                    host,
                    kind,
                    ingress,
                    namespace
                )
            }
            CertificateState::NotRequested if self.source.kind == RouteKind::HttpRoute => {
                diagnostic!(W_INGRESS_CERTIFICATE::unsupported_host, host, ingress)
            }
            CertificateState::Missing => {
                diagnostic!(W_INGRESS_CERTIFICATE::missing, host, ingress, namespace)
            }
            CertificateState::NotRequested => {
                diagnostic!(W_INGRESS_CERTIFICATE::not_requested, host, ingress)
            }
        })
    }
}

/// Formats a time in whole seconds.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    format!(
        "{:.0}",
        jiff::Timestamp::try_from(time).unwrap_or(jiff::Timestamp::MAX)
    )
}

/// Returns the state and the expiry of the first certificate in `pem`, as a certificate for `host`.
pub(crate) fn inspect(
    pem: &[u8],
    host: &str,
    now: SystemTime,
) -> (CertificateState, Option<Timestamp>) {
    let der = CertificateDer::from_pem_slice(pem).ok();
    let der = der.filter(|der| covers(der, host));
    let Some(validity) = der.and_then(|der| x509::validity(&der)) else {
        return (CertificateState::Invalid, None);
    };
    let lifetime = validity.end.duration_since(validity.start);
    let threshold = EXPIRY_WARNING.min(lifetime.unwrap_or_default() / LIFETIME_DIVISOR);
    let state = match validity.end.duration_since(now) {
        Err(_) => CertificateState::Expired,
        Ok(_) if is_staging(pem) => CertificateState::Untrusted,
        Ok(remaining) if remaining < threshold => CertificateState::Expiring,
        Ok(_) => CertificateState::Valid,
    };
    (state, Some(Timestamp::from(validity.end)))
}

/// Returns the certificate chain in a TLS Secret.
pub(crate) fn secret_pem(secret: &Value) -> Vec<u8> {
    let pem = ByteString::deserialize(&secret["data"]["tls.crt"]);
    pem.unwrap_or_default().0
}

/// Let's Encrypt marks the names of its staging issuers. No host name has parentheses.
pub(crate) fn is_staging(pem: &[u8]) -> bool {
    const MARK: &[u8] = b"(STAGING)";
    let der = CertificateDer::from_pem_slice(pem);
    der.is_ok_and(|der| der.windows(MARK.len()).any(|bytes| bytes == MARK))
}

fn covers(der: &CertificateDer<'_>, host: &str) -> bool {
    // A wildcard is not a server name, so test a name that only a wildcard is likely to cover.
    let name = ServerName::try_from(host.replace('*', "any-label"));
    match (ParsedCertificate::try_from(der), name) {
        (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::CertificateState::{Expired, Expiring, Invalid, Valid};
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns a certificate for `name` that is valid for `days` from January 1 of `year`.
    pub fn certificate(name: &str, year: i32, days: u32) -> String {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_before = date_time_ymd(year, 1, 1);
        params.not_after = params.not_before + DAY * days;
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().pem()
    }

    fn state(pem: &str, host: &str, day: u32) -> CertificateState {
        let now = SystemTime::from(date_time_ymd(2030, 1, 1)) + DAY * day;
        inspect(pem.as_bytes(), host, now).0
    }

    #[test]
    fn expiry_is_reported_only_after_renewal_was_due() {
        for (lifetime, days) in [(90, [75, 77, 91]), (6, [4, 5, 7])] {
            let pem = certificate("a.example", 2030, lifetime);
            let states = days.map(|day| state(&pem, "a.example", day));
            assert_eq!(states, [Valid, Expiring, Expired], "{lifetime} days");
        }
    }

    #[test]
    fn certificate_must_cover_the_host() {
        let wildcard = certificate("*.a.example", 2030, 90);
        assert_eq!(state(&wildcard, "www.a.example", 1), Valid);
        assert_eq!(state(&wildcard, "*.a.example", 1), Valid);
        assert_eq!(state(&wildcard, "a.example", 1), Invalid);
        assert_eq!(state("", "a.example", 1), Invalid);
    }
}
