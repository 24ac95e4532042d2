//! HTTPS client setup: proxy, redirects and timeouts. Requests are made in `http_download`.

use std::path::Path;

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_http::client::{self, Resolver};
use ureq::{Agent, Proxy, ProxyProtocol};

use super::{Error, Timeouts};

/// GitHub needs two redirects. More than this limit is treated as a loop.
const MAX_REDIRECTS: u32 = 8;

/// Builds an HTTPS-only client.
///
/// # Errors
/// Fails if `ca_file` cannot be read or a proxy variable is invalid.
pub fn agent(ca_file: Option<&Path>, timeouts: &Timeouts) -> Result<Agent, Error> {
    let roots = hepto_http::trusted_roots(ca_file).map_err(Error::Persistent)?;
    let config = client::verified(roots)
        .max_redirects(MAX_REDIRECTS)
        .proxy(proxy(|name| std::env::var(name).ok())?)
        .timeout_resolve(Some(timeouts.connect))
        .timeout_connect(Some(timeouts.connect))
        .timeout_recv_response(Some(timeouts.idle))
        .timeout_per_read(Some(timeouts.idle))
        .timeout_per_write(Some(timeouts.idle))
        .build();
    Ok(client::agent(config, Resolver::Dns))
}

/// Reads the proxy from the environment, following curl(1), "ENVIRONMENT".
fn proxy(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Proxy>, Error> {
    let set = |name: &&str| variable(name).filter(|value| !value.trim().is_empty());
    let names = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
    let Some((name, url)) = names.iter().find_map(|name| Some((*name, set(name)?))) else {
        return Ok(None);
    };
    // The value is omitted, because it may hold a password.
    let refuse =
        |reason: Text| Error::Persistent(diagnostic!(E_K3S_PROXY, variable = name, reason));
    let Ok(plain) = Proxy::new(url.trim()) else {
        return Err(refuse(text!(k3s_proxy_invalid)));
    };
    if !matches!(plain.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) {
        return Err(refuse(text!(k3s_proxy_socks)));
    }
    let Some(exceptions) = ["no_proxy", "NO_PROXY"].iter().find_map(set) else {
        return Ok(Some(plain));
    };
    let mut builder = Proxy::builder(plain.protocol())
        .host(plain.host())
        .port(plain.port());
    if let Some(user) = plain.username() {
        builder = builder.username(user);
    }
    if let Some(password) = plain.password() {
        builder = builder.password(password);
    }
    for exception in exceptions.split(',').map(str::trim) {
        // A domain also matches its subdomains, with or without a leading dot.
        let bare = exception.trim_start_matches('.');
        if !bare.is_empty() {
            builder = builder.no_proxy(bare).no_proxy(&format!(".{bare}"));
        }
    }
    let proxy = builder.build();
    proxy
        .map(Some)
        .map_err(|_| refuse(text!(k3s_proxy_invalid)))
}

/// Converts a ureq error to an [`Error`].
pub fn convert_error(url: &str, error: ureq::Error, timeouts: &Timeouts) -> Error {
    use ureq::Error as Ureq;
    let redirect = |reason: Text| Error::Persistent(diagnostic!(E_K3S_REDIRECT, url, reason));
    let seconds = timeouts.idle.as_secs();
    Error::Transient(match error {
        Ureq::TooManyRedirects => return redirect(text!(k3s_redirect_loop, count = MAX_REDIRECTS)),
        Ureq::RequireHttpsOnly(url) => return redirect(text!(k3s_redirect_insecure, url)),
        Ureq::RedirectFailed | Ureq::BadUri(_) => return redirect(text!(k3s_redirect_invalid)),
        Ureq::Timeout(_) | Ureq::BodyStalled => diagnostic!(E_K3S_STALL, url, seconds),
        // A machine without a battery-backed clock rejects all certificates until its time is set.
        Ureq::Rustls(error) => tls_diagnostic(url, &error),
        Ureq::Io(error) => match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(inner) => tls_diagnostic(url, inner),
            None => diagnostic!(E_K3S_NETWORK, url, error),
        },
        error => diagnostic!(E_K3S_NETWORK, url, error = error.to_string()),
    })
}

fn tls_diagnostic(url: &str, error: &rustls::Error) -> Diagnostic {
    use rustls::CertificateError as Bad;
    let rustls::Error::InvalidCertificate(bad) = error else {
        return diagnostic!(E_K3S_NETWORK, url, error = error.to_string());
    };
    let reason = match bad {
        Bad::Expired | Bad::ExpiredContext { .. } => {
            text!(k3s_mirror_certificate_expired)
        }
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
            text!(k3s_mirror_certificate_not_yet_valid)
        }
        Bad::UnknownIssuer => text!(k3s_mirror_certificate_unknown_issuer),
        Bad::NotValidForName | Bad::NotValidForNameContext { .. } => {
            text!(k3s_mirror_certificate_wrong_name)
        }
        other => Text::verbatim(other),
    };
    diagnostic!(E_K3S_CERTIFICATE, url, reason)
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    fn proxy_from(pairs: &[(&str, &str)]) -> Result<Option<Proxy>, Error> {
        let value = |name: &str| {
            let found = pairs.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        proxy(value)
    }

    #[test]
    fn proxy_from_environment_honors_no_proxy() {
        assert!(
            proxy_from(&[("http_proxy", "http://p:1"), ("HTTPS_PROXY", "")])
                .unwrap()
                .is_none()
        );
        let pairs = [
            ("HTTPS_PROXY", "http://user:pass@proxy.example:3128"),
            ("ALL_PROXY", "http://other:1"),
            ("NO_PROXY", "example.org, .internal ,"),
        ];
        let proxy = proxy_from(&pairs).unwrap().unwrap();
        assert_eq!((proxy.host(), proxy.port()), ("proxy.example", 3128));
        assert_eq!(
            (proxy.username(), proxy.password()),
            (Some("user"), Some("pass"))
        );
        let is_excluded =
            |host: &str| proxy.is_no_proxy(&format!("https://{host}/").parse().unwrap());
        for host in ["example.org", "a.example.org", "internal", "a.internal"] {
            assert!(is_excluded(host), "{host}");
        }
        for host in ["example.com", "anexample.org", "github.com"] {
            assert!(!is_excluded(host), "{host}");
        }
    }

    #[test]
    fn invalid_proxy_is_an_error() {
        for url in ["socks5://127.0.0.1:1080", "ftp://x", "http://:bad:url:"] {
            let error = proxy_from(&[("https_proxy", url)]).unwrap_err();
            assert_eq!(error.code(), Code::E_K3S_PROXY, "{url}");
            assert!(
                !error.to_string().contains(url),
                "it may hold a password: {error}"
            );
        }
    }
}
