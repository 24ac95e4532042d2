//! Host name resolution for the HTTP client.

use std::borrow::Cow;
use std::net::SocketAddr;

use ureq::Agent;
use ureq::config::Config;
use ureq::http::Uri;
// `ureq::unversioned` is exempt from semver: a ureq update may require changes here.
use ureq::unversioned::resolver::{self, DefaultResolver, ResolvedSocketAddrs};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use crate::host_name::absolute;

/// The source of a server's addresses.
#[derive(Debug)]
pub enum Resolver {
    /// Resolves host names as absolute names, without search domains.
    Dns,
    /// Returns these addresses, at most 16, instead of querying DNS.
    Fixed(Vec<SocketAddr>),
}

/// Creates a client.
pub fn agent(config: Config, resolver: Resolver) -> Agent {
    Agent::with_parts(config, DefaultConnector::default(), resolver)
}

impl resolver::Resolver for Resolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        match self {
            Resolver::Dns => {
                let uri = absolute_uri(uri).unwrap_or_else(|| uri.clone());
                DefaultResolver::default().resolve(&uri, config, timeout)
            }
            Resolver::Fixed(servers) if servers.is_empty() => Err(ureq::Error::HostNotFound),
            Resolver::Fixed(servers) => {
                let mut addresses = self.empty();
                servers.iter().for_each(|server| addresses.push(*server));
                Ok(addresses)
            }
        }
    }
}

/// Returns the server's URI with an absolute host name, or `None` if the host needs no change.
fn absolute_uri(uri: &Uri) -> Option<Uri> {
    // Strip the brackets of an IPv6 literal.
    let host = uri.host()?.trim_matches(['[', ']']);
    let scheme = uri.scheme_str()?;
    let Cow::Owned(qualified) = absolute(host) else {
        return None;
    };
    let port = uri.port().map_or(String::new(), |port| format!(":{port}"));
    format!("{scheme}://{qualified}{port}/").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_resolve_as_absolute_names() {
        let resolved = |uri: &str| absolute_uri(&uri.parse().unwrap()).map(|uri| uri.to_string());
        for (uri, expected) in [
            ("https://example.org/k3s/x", "https://example.org./"),
            (
                "https://a:b@example.org:8443/k3s",
                "https://example.org.:8443/",
            ),
        ] {
            assert_eq!(resolved(uri).as_deref(), Some(expected));
        }
        for uri in [
            "https://mirror/k3s",
            "https://192.0.2.1/k3s",
            "https://[::ffff:192.0.2.1]:8443/k3s",
        ] {
            assert_eq!(resolved(uri), None);
        }
    }
}
