//! Requests to a server that responds like Traefik 3.7.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use hepto_cluster_status::SiteFailure::{self, *};
use hepto_cluster_status::SiteRequest;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::model::setup::Settings;
use crate::site_client::{Controller, Outcome, SiteClient};

const HOST: &str = "blog.test";
const TIMEOUT: Duration = Duration::from_secs(60);
const UNROUTED: &str = "404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\n\
    X-Content-Type-Options: nosniff\r\nDate: Mon, 04 Jan 2027 13:10:07 GMT\r\nContent-Length: 19";
const FROM_GO_APPLICATION: &str = "404 Not Found\r\nContent-Length: 19\r\n\
    Content-Type: text/plain; charset=utf-8\r\nDate: Mon, 04 Jan 2027 13:10:07 GMT\r\n\
    X-Content-Type-Options: nosniff";

#[derive(Clone, Copy, PartialEq)]
enum Certificate {
    Valid,
    OtherName,
    Expired,
    SelfSigned,
}

struct Server {
    controller: Controller,
    settings: Settings,
    /// The first line of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

/// Returns the server's configuration, and its CA.
fn tls(kind: Certificate) -> (Arc<ServerConfig>, String) {
    let [authority_key, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "CA");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = authority.self_signed(&authority_key).unwrap().pem();
    let name = match kind {
        Certificate::OtherName => "other.test",
        _ => HOST,
    };
    let mut leaf = CertificateParams::new([name.to_owned()]).unwrap();
    if kind == Certificate::Expired {
        leaf.not_after = date_time_ymd(2001, 1, 1);
    }
    let certificate = match kind {
        Certificate::SelfSigned => leaf.self_signed(&key),
        _ => leaf.signed_by(&key, &Issuer::new(authority, &authority_key)),
    };
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.unwrap().der().clone()], key.into());
    (Arc::new(config.unwrap()), root)
}

/// Sends the headers but never a body. An empty response makes the request hang.
fn respond(mut stream: impl Read + Write, responses: [&str; 2], log: &Mutex<Vec<String>>) {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(request) = head.first() else {
        return;
    };
    assert!(head.contains(&format!("host: {HOST}")), "{head:?}");
    log.lock().unwrap().push(request.replace(" HTTP/1.1", ""));
    let response = responses[usize::from(request.starts_with("GET"))];
    if !response.is_empty() {
        write!(stream, "HTTP/1.1 {response}\r\n\r\n").unwrap();
    }
    drop(stream.read(&mut [0]));
}

impl Server {
    /// `responses` are those to HEAD and to GET.
    fn start(certificate: Certificate, responses: [&'static str; 2]) -> Server {
        let (config, root) = tls(certificate);
        let requests = Arc::new(Mutex::default());
        let [http, https] = [None, Some(config)].map(|config| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let log = requests.clone();
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    match config.clone().map(ServerConnection::new) {
                        Some(tls) => {
                            respond(StreamOwned::new(tls.unwrap(), stream), responses, &log)
                        }
                        None => respond(stream, responses, &log),
                    }
                }
            });
            address
        });
        let mut settings = Settings::default();
        settings.acme.ca = Some(root);
        Server {
            controller: Controller { http, https },
            settings,
            requests,
        }
    }

    fn check(&self, timeout: Duration) -> Outcome {
        let site = SiteRequest {
            host: HOST.into(),
            path: "app?x=1".into(),
            plain: true,
            ..SiteRequest::default()
        };
        let client = SiteClient::new(self.controller, &self.settings, timeout);
        client.unwrap().check(&site)
    }

    fn failure(&self) -> Option<SiteFailure> {
        self.check(TIMEOUT).failure
    }
}

#[test]
fn login_redirect_and_own_404_are_up_after_one_head_request() {
    for response in [
        "200 OK\r\nContent-Length: 1000000",
        "302 Found\r\nLocation: /login\r\nContent-Length: 0",
        "401 Unauthorized\r\nContent-Length: 17",
        "403 Forbidden\r\nContent-Length: 9",
        FROM_GO_APPLICATION,
    ] {
        let server = Server::start(Certificate::Valid, [response; 2]);
        assert_eq!(server.failure(), None, "{response}");
        assert_eq!(*server.requests.lock().unwrap(), ["HEAD /app?x=1"]);
    }
}

#[test]
fn each_failure_has_its_cause() {
    for (certificate, response, expected) in [
        (Certificate::Valid, "503 X", ServerError { status: 503 }),
        (Certificate::Valid, "invalid", NoResponse),
        (Certificate::Valid, UNROUTED, NotAccepted),
        (Certificate::OtherName, "200 OK", CertificateName),
        (Certificate::Expired, "200 OK", CertificateDates),
        (Certificate::SelfSigned, "200 OK", CertificateUntrusted),
        (Certificate::SelfSigned, UNROUTED, NotAccepted),
    ] {
        let server = Server::start(certificate, [response; 2]);
        assert_eq!(server.failure(), Some(expected), "{response}");
    }
    let hanging = Server::start(Certificate::Valid, [""; 2]);
    assert_eq!(hanging.check(Duration::from_secs(1)).failure, Some(Timeout));
}

#[test]
fn get_decides_if_head_is_not_supported() {
    for head in ["405 X", "501 X"] {
        let working = Server::start(Certificate::Valid, [head, "200 OK\r\nContent-Length: 99"]);
        let outcome = working.check(TIMEOUT);
        assert!(outcome.failure.is_none() && outcome.needs_get);
        let broken = Server::start(Certificate::Valid, [head, "500 X"]);
        assert_eq!(broken.failure(), Some(ServerError { status: 500 }));
    }
}

#[test]
fn only_another_controller_serves_a_site_without_tls() {
    let mut server = Server::start(Certificate::SelfSigned, ["200 OK"; 2]);
    assert_eq!(server.failure(), Some(CertificateUntrusted));
    server.settings.existing_controller = Some("IngressClass nginx".into());
    assert_eq!(server.failure(), None);
}
