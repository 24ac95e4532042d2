//! The blocking HTTPS client.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, SystemTime};

use hepto_base::Seconds;
use hepto_http::client::{self, Resolver, parse_retry_after};
use hepto_http::host_name::absolute;
use ureq::tls::RootCerts;

use crate::address::Update;
use crate::cloudflare;
use crate::provider::Provider;
use crate::request::{Request, exchange};
use crate::response::{Receipt, Response};
use crate::retry::Failure;
use crate::settings::Settings;

/// Limit for one request, from connecting to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Cloudflare lists all records of a name.
const MAX_RESPONSE_BYTES: u64 = 128 << 10;
/// Connection attempts share the timeout, so few addresses of each family are tried.
const MAX_ADDRESSES_PER_FAMILY: usize = 2;

/// A client for a provider whose host name is already resolved. The two steps are separate because
/// the host's resolver and the node's uplink are in different network namespaces.
#[derive(Debug)]
pub struct Client<'a> {
    settings: &'a Settings,
    servers: Vec<SocketAddr>,
}

impl<'a> Client<'a> {
    /// Resolves the provider's host name.
    ///
    /// # Errors
    /// If the name does not resolve.
    pub fn resolve(settings: &'a Settings) -> Result<Self, Failure> {
        let (host, port) = settings.server().ok_or_else(invalid_request)?;
        let servers = (&*absolute(&host), port)
            .to_socket_addrs()
            .map_err(|error| Failure::Io(format!("{host}: {error}")))?
            .collect();
        Ok(Client { settings, servers })
    }

    /// Whether the provider has no IPv6 address, like OVH. DNS64 gives it one.
    pub fn is_ipv4_only(&self) -> bool {
        self.servers.iter().all(SocketAddr::is_ipv4)
    }

    /// Whether the provider accepts a TCP connection from the calling thread's network namespace.
    /// Sends no request, so it does not count against a rate limit.
    pub fn can_connect(&self, timeout: Duration) -> bool {
        let first = |ipv4: bool| self.servers.iter().find(|server| server.is_ipv4() == ipv4);
        let mut servers = first(true).into_iter().chain(first(false));
        servers.any(|server| TcpStream::connect_timeout(server, timeout / 2).is_ok())
    }

    /// Sends an update from the calling thread's network namespace.
    ///
    /// # Errors
    /// The first failure; later requests of the update are not sent.
    fn update(
        &self,
        update: Update,
        token: &str,
        roots: &RootCerts,
        timeout: Duration,
    ) -> Result<Receipt, Failure> {
        let mut send =
            |request: &Request| self.send(request, roots, timeout).map_err(convert_error);
        match self.settings.provider {
            Provider::Cloudflare => {
                cloudflare::publish(self.settings, token, update.target, &mut send)
            }
            _ => exchange(self.settings, token, update, send),
        }
    }

    fn send(
        &self,
        request: &Request,
        roots: &RootCerts,
        timeout: Duration,
    ) -> Result<Response, ureq::Error> {
        let config = client::verified(roots.clone()).timeout_global(Some(timeout));
        let family = |ipv4: bool| {
            let servers = self
                .servers
                .iter()
                .filter(move |server| server.is_ipv4() == ipv4);
            servers.take(MAX_ADDRESSES_PER_FAMILY).copied()
        };
        let mut servers = Vec::new();
        if !request.needs_ipv4 {
            servers.extend(family(false));
        }
        servers.extend(family(true));
        let resolver = Resolver::Fixed(servers);
        let agent = client::agent(config.build(), resolver);
        let mut builder = ureq::http::Request::builder().uri(request.url.as_str());
        if let Some(authorization) = &request.authorization {
            builder = builder.header("authorization", authorization.as_str());
        }
        let mut response = match &request.body {
            None => agent.run(builder.body(())?)?,
            Some(json) => {
                let builder = builder.method("POST");
                let builder = builder.header("content-type", "application/json");
                agent.run(builder.body(json.as_str())?)?
            }
        };
        let retry_after = response.headers().get("retry-after");
        let retry_after = retry_after
            .and_then(|value| parse_retry_after(value.to_str().ok()?, SystemTime::now()));
        Ok(Response {
            status: response.status().as_u16(),
            retry_after: retry_after.map(Seconds::from),
            body: client::read_text(response.body_mut(), MAX_RESPONSE_BYTES)?,
        })
    }
}

/// Resolves the provider with the host's resolver, which may listen on the host's loopback
/// interface, and then sends the update from the namespace that `enter` moves this thread into. The
/// provider must see the uplink's address, and the host may use another route, such as a VPN.
pub fn send_update(
    settings: &Settings,
    update: Update,
    token: &str,
    enter: impl FnOnce() -> io::Result<()>,
) -> Result<Receipt, Failure> {
    let roots = hepto_http::trusted_roots(None).map_err(Failure::io)?;
    let client = Client::resolve(settings)?;
    enter().map_err(Failure::io)?;
    let result = client.update(update, token, &roots, REQUEST_TIMEOUT);
    // A problem is logged only when its code appears, so a later reason would be missing.
    if let Err(failure @ (Failure::Rejected(_) | Failure::Refused(_) | Failure::Unexpected(_))) =
        &result
    {
        let cause = failure.cause();
        tracing::info!(name = %settings.name, %cause, "an update of the DNS name has failed");
    }
    result
}

/// Returns the sorted addresses of a name. `None` stands for both a missing record and an
/// unreachable resolver, which the standard library does not distinguish.
pub fn lookup(name: &str) -> Option<BTreeSet<IpAddr>> {
    let addresses = (&*absolute(name), 0).to_socket_addrs().ok()?;
    Some(addresses.map(|address| address.ip()).collect())
}

/// Keeps only the messages that cannot contain the URL or a part of the response.
fn convert_error(error: ureq::Error) -> Failure {
    match error {
        ureq::Error::Timeout(_) | ureq::Error::BodyStalled => Failure::Timeout,
        ureq::Error::Io(error) => Failure::io(error),
        ureq::Error::Rustls(error) => Failure::io(error),
        ureq::Error::ConnectionFailed => Failure::io("connection failed"),
        ureq::Error::HostNotFound => Failure::io("the provider has no IPv4 address"),
        _ => invalid_request(),
    }
}

fn invalid_request() -> Failure {
    Failure::io("invalid HTTP request or response")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::thread;

    use hepto_base::Seconds;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};
    use ureq::tls::Certificate;

    use super::*;
    use crate::address::{Ipv4, Target};
    use crate::provider::Provider;

    const TOKEN: &str = "s3cret-t0ken";
    const LONG: Duration = Duration::from_secs(60);

    /// Starts a server that sends `response` and then keeps the connection open. Returns the
    /// settings and the roots for it.
    fn serve(response: &'static str) -> (Settings, RootCerts) {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut settings = Settings::example(Provider::Url);
        settings.url = format!("https://{}/{{token}}", listener.local_addr().unwrap());
        thread::spawn(move || -> io::Result<u64> {
            let connection = ServerConnection::new(Arc::new(config)).unwrap();
            let mut stream = StreamOwned::new(connection, listener.accept()?.0);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            stream.write_all(response.as_bytes())?;
            io::copy(&mut stream, &mut io::sink())
        });
        let root = Certificate::from_der(identity.cert.der()).to_owned();
        (settings, [root].into())
    }

    fn update(
        (settings, roots): (Settings, RootCerts),
        timeout: Duration,
    ) -> Result<Receipt, Failure> {
        let target = Target {
            ipv4: Some(Ipv4::Source),
            ipv6: None,
        };
        let update = Update {
            target,
            removes_family: false,
        };
        Client::resolve(&settings)?.update(update, TOKEN, &roots, timeout)
    }

    #[test]
    fn body_and_retry_after_are_read() {
        let good = serve("HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\ngood 192.0.2.1");
        assert_eq!(
            update(good, LONG),
            Ok(Receipt::Address([192, 0, 2, 1].into()))
        );
        let limited = serve("HTTP/1.1 429 X\r\nRetry-After: 77\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(
            update(limited, LONG),
            Err(Failure::RateLimited(Some(Seconds(77))))
        );
    }

    #[test]
    fn refusal_has_its_reason_without_the_token() {
        let server = serve("HTTP/1.1 403 X\r\nContent-Length: 25\r\n\r\n/s3cret-t0ken has expired");
        let expected = Failure::Refused("HTTP 403: [redacted] has expired".into());
        assert_eq!(update(server, LONG), Err(expected));
    }

    #[test]
    fn hanging_provider_hits_the_timeout() {
        for response in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ngo"] {
            let result = update(serve(response), Duration::from_secs(1));
            assert_eq!(result, Err(Failure::Timeout), "{response}");
        }
    }

    #[test]
    fn redirect_is_not_followed() {
        let server = serve("HTTP/1.1 302 X\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(update(server, LONG), Err(Failure::unexpected(302, "")));
    }

    #[test]
    fn untrusted_certificate_fails_without_showing_the_token() {
        let (settings, _) = serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ngood");
        let failure = format!("{:?}", update((settings, RootCerts::WebPki), LONG));
        assert!(failure.contains("certificate"), "{failure}");
        assert!(!failure.contains(TOKEN), "{failure}");
    }
}
