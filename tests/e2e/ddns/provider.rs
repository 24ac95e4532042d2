//! A dynamic DNS provider in the lab: the endpoints of OVH and deSEC, and a DNS server. Like
//! OVH, it has no IPv6 address.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_tests::{DesecLimits, Lab};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::dns::serve_names;

pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);
pub const HOST: &str = "update.provider.example";
pub const NAME: &str = "mars.provider.example";
pub const USERNAME: &str = "mars";
pub const TOKEN: &str = "correct-horse-battery-staple";

#[derive(Default)]
pub struct State {
    pub records: BTreeMap<String, Ipv4Addr>,
    pub limits: DesecLimits,
    /// If set, every request gets this body with HTTP status 200, and changes nothing.
    pub error_text: Option<&'static str>,
    /// The number of requests with wrong credentials.
    pub rejected: usize,
    /// Whether to accept connections and never respond.
    pub hangs: bool,
    pub hanging: Vec<TcpStream>,
}

impl State {
    /// The address of [`NAME`].
    pub fn record(&self) -> Option<Ipv4Addr> {
        self.records.get(NAME).copied()
    }

    /// Returns the status, further header lines and the body. Names get the source address.
    fn respond(&mut self, head: &[String], source: Ipv4Addr) -> (u16, String, String) {
        let plain = |status, body: &str| (status, String::new(), body.to_owned());
        if let Some(text) = self.error_text {
            return plain(200, text);
        }
        let target = head
            .first()
            .and_then(|line| line.split(' ').nth(1))
            .unwrap_or_default();
        let desec_names = target
            .strip_prefix("/?hostname=")
            .and_then(|rest| rest.strip_suffix("&myipv6="));
        let credentials = if desec_names.is_some() {
            format!("Token {TOKEN}")
        } else if target == format!("/nic/update?system=dyndns&hostname={NAME}") {
            format!("Basic {}", STANDARD.encode(format!("{USERNAME}:{TOKEN}")))
        } else {
            return plain(400, "badsys");
        };
        if !head.iter().any(|line| line.ends_with(&credentials)) {
            self.rejected += 1;
            return plain(401, "badauth");
        }
        let Some(names) = desec_names else {
            self.records.insert(NAME.into(), source);
            return plain(200, &format!("good {source}"));
        };
        let admission = self.limits.admit(names, source.into());
        println!("update of {names} from {source}: {admission:?}");
        if let Err(refusal) = admission {
            return (refusal.status, refusal.headers, String::new());
        }
        self.records
            .extend(names.split(',').map(|name| (name.into(), source)));
        plain(200, "good")
    }
}

pub struct Provider {
    state: Arc<Mutex<State>>,
    /// The certificate that clients must trust.
    pub certificate: PathBuf,
}

impl Provider {
    pub fn start(lab: &Lab) -> Provider {
        let space = lab.internet.space();
        let network = format!("{ADDRESS}/24").parse().expect("a network");
        space.address("lab0", &[network]).expect("an address");
        let identity = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a key");
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let crypto = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(crypto)
            .with_safe_default_protocol_versions()
            .expect("TLS versions")
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into());
        let config = Arc::new(config.expect("a TLS config"));
        let state = Arc::new(Mutex::new(State::default()));

        let zone = state.clone();
        serve_names(space, &ADDRESS.to_string(), move |name| match name {
            HOST => Some(ADDRESS),
            _ => zone.lock().expect("no panic").records.get(name).copied(),
        });
        let listener = space.run(|| TcpListener::bind((ADDRESS, 443)));
        let listener = listener.expect("the namespace").expect("a port");
        let shared = state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (config, state) = (config.clone(), shared.clone());
                thread::spawn(move || serve(stream, config, &state));
            }
        });
        Provider {
            state,
            certificate: lab.secret("provider.pem", &identity.cert.pem()),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }
}

/// Handles one request.
fn serve(stream: TcpStream, config: Arc<ServerConfig>, state: &Mutex<State>) -> io::Result<()> {
    let state = || state.lock().expect("no panic");
    if state().hangs {
        state().hanging.push(stream);
        return Ok(());
    }
    let IpAddr::V4(source) = stream.peer_addr()?.ip() else {
        unreachable!("the listener is IPv4");
    };
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(connection, stream);
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let (status, headers, body) = state().respond(&head, source);
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} -\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )?;
    stream.flush()
}
