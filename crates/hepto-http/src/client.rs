//! The configuration of the blocking HTTP client, ureq. It connects from the calling thread's
//! network namespace.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ureq::config::ConfigBuilder;
use ureq::tls::{RootCerts, TlsConfig, TlsConfigBuilder, TlsProvider};
use ureq::typestate::AgentScope;
use ureq::{Agent, Body};

pub use crate::resolver::{Resolver, agent};

/// Returns the configuration of an HTTPS-only client that trusts `roots`. The caller sets the
/// timeouts, and may enable redirects and a proxy.
pub fn verified(roots: RootCerts) -> ConfigBuilder<AgentScope> {
    config(TlsConfig::builder().root_certs(roots)).https_only(true)
}

/// Like [`verified`], but accepts plain HTTP and any certificate. Never send a secret with it.
pub fn unverified() -> ConfigBuilder<AgentScope> {
    config(TlsConfig::builder().disable_verification(true))
}

fn config(tls: TlsConfigBuilder) -> ConfigBuilder<AgentScope> {
    let tls = tls
        .provider(TlsProvider::Rustls)
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        // A redirect could pass a token on, and a proxy would hide the source address.
        .max_redirects(0)
        .proxy(None)
        .user_agent(concat!("hepto-node/", env!("CARGO_PKG_VERSION")))
        // Transfer compression would change the length and the digest of a download.
        .accept_encoding("identity")
}

/// Reads a body as text, truncated to `max_bytes`.
pub fn read_text(body: &mut Body, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    body.as_reader().take(max_bytes).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Parses `Retry-After` (RFC 9110 §10.2.3), which is a number of seconds or a date.
pub fn parse_retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    match httpdate::parse_http_date(value) {
        Ok(date) => {
            let seconds = date.duration_since(now).unwrap_or_default().as_secs();
            Some(Duration::from_secs(seconds))
        }
        Err(_) => value.trim().parse().ok().map(Duration::from_secs),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
        for (value, expected) in [
            ("120", Some(120)),
            ("Fri, 02 Jan 1970 00:02:00 GMT", Some(120)),
            ("Thu, 01 Jan 1970 00:02:00 GMT", Some(0)),
            ("-1", None),
            ("", None),
        ] {
            assert_eq!(
                parse_retry_after(value, now),
                expected.map(Duration::from_secs),
                "{value}"
            );
        }
    }
}
