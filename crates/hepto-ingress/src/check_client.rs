//! Performs the checks: blocking requests for the check route and for the sites, from the calling
//! thread's network namespace.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use hepto_http::client;
use hepto_ingress_failover::CheckResult;
use ureq::Agent;

use crate::model::setup::{check_path, parse_check_response};

/// Limit for one request, from connecting to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit for all requests of [`serves_a_site`], which must end before the next round.
const SITES_TIMEOUT: Duration = Duration::from_secs(8);
/// A controller without retries may pick a replica in an offline home.
const SITE_ATTEMPTS: usize = 3;
const MAX_HEADER_BYTES: usize = 16 * 1024;
const MAX_BODY_BYTES: u64 = 512;

/// Requests the check route on port 80, and then on port 443. A public address must not be checked
/// from the node's namespace, where kube-proxy redirects it into the cluster.
pub fn check(address: IpAddr, check_id: &str) -> CheckResult {
    let is_own = |body: &str| parse_check_response(check_id, body).is_some();
    let path = check_path(check_id);
    let request = |scheme, port| {
        let server = SocketAddr::new(address, port);
        request(scheme, server, &path, is_own, REQUEST_TIMEOUT)
    };
    match request("http", 80) {
        CheckResult::Reachable => request("https", 443),
        failure => failure,
    }
}

/// Returns false if there are `hosts`, and the controller at `address` responds with a server error
/// for each. Returns `None` if one gets no response and no other works.
pub fn serves_a_site(address: IpAddr, hosts: &[String]) -> Option<bool> {
    let url = format!("https://{}/", SocketAddr::new(address, 443));
    request_sites(&url, hosts, SITES_TIMEOUT)
}

fn request_sites(url: &str, hosts: &[String], timeout: Duration) -> Option<bool> {
    let deadline = Instant::now() + timeout;
    // Concurrently, so that a site that hangs does not hide one that works.
    let results = thread::scope(|scope| {
        let start = |host| {
            let work = move || request_site(url, host, deadline);
            thread::Builder::new().spawn_scoped(scope, work).ok()
        };
        let threads: Vec<_> = hosts.iter().map(String::as_str).map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread?.join().ok()?)
            .collect::<Vec<_>>()
    });
    if results.is_empty() || results.contains(&Some(true)) {
        return Some(true);
    }
    (!results.contains(&None)).then_some(false)
}

fn request_site(url: &str, host: &str, deadline: Instant) -> Option<bool> {
    for _ in 0..SITE_ATTEMPTS {
        let agent = agent(deadline.saturating_duration_since(Instant::now()));
        let response = agent.get(url).header("Host", host).call().ok()?;
        if !response.status().is_server_error() {
            return Some(true);
        }
    }
    Some(false)
}

fn request(
    scheme: &str,
    server: SocketAddr,
    path: &str,
    is_own: impl Fn(&str) -> bool,
    timeout: Duration,
) -> CheckResult {
    let port = server.port();
    match get(&format!("{scheme}://{server}{path}"), timeout) {
        Ok((200, body)) if is_own(&body) => CheckResult::Reachable,
        Ok(_) => CheckResult::OtherDevice(port),
        Err(ureq::Error::Io(error)) => match error.kind() {
            ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable => {
                CheckResult::Inconclusive
            }
            // The server does not speak TLS, or closed the connection without a response.
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => CheckResult::OtherDevice(port),
            _ => CheckResult::Closed(port),
        },
        Err(ureq::Error::Timeout(_) | ureq::Error::BodyStalled | ureq::Error::ConnectionFailed) => {
            CheckResult::Closed(port)
        }
        Err(_) => CheckResult::OtherDevice(port),
    }
}

/// Returns the status and the start of the body.
fn get(url: &str, timeout: Duration) -> Result<(u16, String), ureq::Error> {
    let mut response = agent(timeout).get(url).call()?;
    let body = client::read_text(response.body_mut(), MAX_BODY_BYTES)?;
    Ok((response.status().as_u16(), body))
}

fn agent(timeout: Duration) -> Agent {
    // The URLs have no host name, so they get the controller's self-signed certificate.
    let config = client::unverified()
        .max_response_header_size(MAX_HEADER_BYTES)
        .input_buffer_size(2 * MAX_HEADER_BYTES)
        .output_buffer_size(MAX_HEADER_BYTES)
        .timeout_global(Some(timeout));
    config.build().new_agent()
}

#[cfg(test)]
mod tests {
    use std::io::{self, BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::sync::Arc;

    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;

    const OWN: &str = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nown";
    const LONG: Duration = Duration::from_secs(60);

    /// Sends `response` once the client has sent something, and keeps the connection open.
    fn respond(mut stream: impl Read + Write, response: &str) -> io::Result<u64> {
        stream.read_exact(&mut [0])?;
        stream.write_all(response.as_bytes())?;
        io::copy(&mut stream, &mut io::sink())
    }

    fn serve(uses_tls: bool, response: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (stream, _) = listener.accept()?;
            if !uses_tls {
                return respond(stream, response);
            }
            let identity = rcgen::generate_simple_self_signed(["other.example".into()]).unwrap();
            let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            let config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![identity.cert.der().clone()], key.into());
            let connection = ServerConnection::new(Arc::new(config.unwrap())).unwrap();
            respond(StreamOwned::new(connection, stream), response)
        });
        server
    }

    fn result(scheme: &str, server: SocketAddr, timeout: Duration) -> CheckResult {
        request(scheme, server, "/check", |body| body == "own", timeout)
    }

    #[test]
    fn own_response_is_reachable_with_any_certificate() {
        for scheme in ["http", "https"] {
            let server = serve(scheme == "https", OWN);
            assert_eq!(result(scheme, server, LONG), CheckResult::Reachable);
        }
    }

    #[test]
    fn any_other_response_is_another_device() {
        for (scheme, response) in [
            ("http", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nlogin"),
            ("http", "HTTP/1.1 404 X\r\nContent-Length: 3\r\n\r\nown"),
            (
                "http",
                "HTTP/1.1 302 X\r\nLocation: /a\r\nContent-Length: 0\r\n\r\n",
            ),
            ("http", "SSH-2.0-dropbear\r\n\r\n"),
            ("https", OWN),
        ] {
            let server = serve(false, response);
            let expected = CheckResult::OtherDevice(server.port());
            assert_eq!(result(scheme, server, LONG), expected, "{response}");
        }
    }

    /// Serves hosts whose names are the status of their response, and returns the URL.
    fn serve_sites() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let status = head.iter().find_map(|line| line.strip_prefix("host: "));
                let status = status.unwrap();
                // The client may disconnect after an invalid status.
                write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").ok();
            }
        });
        url
    }

    #[test]
    fn sites_fail_only_if_each_has_a_server_error() {
        let url = serve_sites();
        for (hosts, expected) in [
            (["502", "503"], Some(false)),
            (["500", "504"], Some(false)),
            (["502", "200"], Some(true)),
            (["401", "502"], Some(true)),
            (["502", "404"], Some(true)),
            (["invalid", "200"], Some(true)),
            (["invalid", "502"], None),
        ] {
            let result = request_sites(&url, &hosts.map(String::from), LONG);
            assert_eq!(result, expected, "{hosts:?}");
        }
        assert_eq!(request_sites(&url, &[], LONG), Some(true));
    }

    #[test]
    fn slow_site_has_no_result() {
        let url = format!("http://{}/", serve(false, ""));
        let timeout = Duration::from_secs(1);
        assert_eq!(request_sites(&url, &["slow".into()], timeout), None);
    }

    #[test]
    fn unresponsive_server_is_closed() {
        let server = serve(false, "");
        let expected = CheckResult::Closed(server.port());
        assert_eq!(result("http", server, Duration::from_secs(1)), expected);
    }
}
