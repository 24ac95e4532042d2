//! The blocking HTTPS client.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hepto_base::host_name::absolute;
use ureq::Agent;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};
// `ureq::unversioned` is exempt from semver: a ureq update may require changes here.
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use crate::address::Update;
use crate::failure::Failure;
use crate::request::{Request, exchange};
use crate::response::{Receipt, Response, parse_retry_after};
use crate::settings::Settings;

/// Limit for one request, from connecting to the end of the response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: u64 = 4096;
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
        let first = |ipv4: bool| self.servers.iter().find(|it| it.is_ipv4() == ipv4);
        let mut servers = first(true).into_iter().chain(first(false));
        servers.any(|server| TcpStream::connect_timeout(server, timeout / 2).is_ok())
    }

    /// Sends an update from the calling thread's network namespace.
    ///
    /// # Errors
    /// The first failure; later requests of the update are not sent.
    pub fn update(
        &self,
        update: Update,
        token: &str,
        roots: &RootCerts,
        timeout: Duration,
    ) -> Result<Receipt, Failure> {
        exchange(self.settings, token, update, |request| {
            self.send(request, roots, timeout).map_err(convert_error)
        })
    }

    fn send(
        &self,
        request: &Request,
        roots: &RootCerts,
        timeout: Duration,
    ) -> Result<Response, ureq::Error> {
        let tls = TlsConfig::builder()
            .provider(TlsProvider::Rustls)
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(roots.clone());
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .https_only(true)
            .http_status_as_error(false)
            // A redirect could pass the token on, and a proxy would hide the source address.
            .max_redirects(0)
            .proxy(None)
            .user_agent(concat!("hepto-node/", env!("CARGO_PKG_VERSION")))
            .accept_encoding("identity")
            .timeout_global(Some(timeout));
        let family = |ipv4: bool| {
            let servers = self.servers.iter().filter(move |it| it.is_ipv4() == ipv4);
            servers.take(MAX_ADDRESSES_PER_FAMILY).copied()
        };
        let ipv6 = family(false).filter(|_| !request.needs_ipv4);
        let resolver = StaticResolver(ipv6.chain(family(true)).collect());
        let agent = Agent::with_parts(config.build(), DefaultConnector::default(), resolver);
        let mut builder = agent.get(request.url.as_str());
        if let Some(authorization) = &request.authorization {
            builder = builder.header("authorization", authorization.as_str());
        }
        let mut response = builder.call()?;
        let retry_after = response.headers().get("retry-after");
        let retry_after =
            retry_after.and_then(|it| parse_retry_after(it.to_str().ok()?, SystemTime::now()));
        let mut body = Vec::new();
        let reader = response.body_mut().as_reader();
        reader.take(MAX_RESPONSE_BYTES).read_to_end(&mut body)?;
        Ok(Response {
            status: response.status().as_u16(),
            retry_after,
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}

/// Returns fixed addresses instead of querying DNS.
#[derive(Debug)]
struct StaticResolver(Vec<SocketAddr>);

impl Resolver for StaticResolver {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        if self.0.is_empty() {
            return Err(io::Error::other("the provider has no IPv4 address").into());
        }
        let mut addresses = self.empty();
        self.0.iter().for_each(|address| addresses.push(*address));
        Ok(addresses)
    }
}

/// Keeps only the messages that cannot contain the URL or a part of the response.
fn convert_error(error: ureq::Error) -> Failure {
    match error {
        ureq::Error::Timeout(_) | ureq::Error::BodyStalled => Failure::Timeout,
        ureq::Error::Io(error) => Failure::Io(error.to_string()),
        ureq::Error::Rustls(error) => Failure::Io(error.to_string()),
        ureq::Error::ConnectionFailed => Failure::Io("connection failed".to_owned()),
        _ => invalid_request(),
    }
}

fn invalid_request() -> Failure {
    Failure::Io("invalid HTTP request or response".to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::thread;

    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};
    use ureq::tls::Certificate;

    use super::*;
    use crate::address::{Ipv4, Target};
    use crate::settings::Provider;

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
        assert_eq!(update(limited, LONG), Err(Failure::RateLimited(Some(77))));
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
        assert_eq!(update(server, LONG), Err(Failure::Unexpected(302)));
    }

    #[test]
    fn untrusted_certificate_fails_without_showing_the_token() {
        let (settings, _) = serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ngood");
        let failure = format!("{:?}", update((settings, RootCerts::WebPki), LONG));
        assert!(failure.contains("certificate"), "{failure}");
        assert!(!failure.contains(TOKEN), "{failure}");
    }
}
