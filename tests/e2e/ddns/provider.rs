//! A dynamic DNS provider in the lab: the endpoints of OVH, deSEC and Cloudflare, and a DNS server. Like
//! OVH, it has no IPv6 address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_base::sync::lock;
use hepto_tests::{
    Cloudflare, DesecLimits, HttpRequest, Lab, enter, self_signed_tls, serve_http, write_response,
};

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
    /// If set, it gets all requests.
    pub cloudflare: Option<Cloudflare>,
    /// If set, every request gets this body with HTTP status 200, and changes nothing.
    pub error_text: Option<&'static str>,
    /// The number of requests with wrong credentials.
    pub rejected: usize,
    /// Whether to accept connections and never respond.
    pub hangs: bool,
    /// The number of requests that got no response.
    pub hanging: usize,
}

impl State {
    /// The address of [`NAME`].
    pub fn record(&self) -> Option<Ipv4Addr> {
        self.records.get(NAME).copied()
    }

    /// Returns the status, further header lines and the body. Names get the source address.
    fn respond(&mut self, request: &HttpRequest, source: Ipv4Addr) -> (u16, String, String) {
        let plain = |status, body: &str| (status, String::new(), body.to_owned());
        if let Some(text) = self.error_text {
            return plain(200, text);
        }
        if let Some(cloudflare) = &mut self.cloudflare {
            let (status, body) = cloudflare.respond(request, source.into());
            let address = cloudflare
                .contents(NAME)
                .first()
                .and_then(|text| text.parse().ok());
            self.records
                .extend(address.map(|address: Ipv4Addr| (NAME.into(), address)));
            return plain(status, &body);
        }
        let target = request.target.as_str();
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
        if request.headers.get("authorization") != Some(&credentials) {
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
        let (tls, certificate) = self_signed_tls(HOST);
        let state = Arc::new(Mutex::new(State::default()));

        let zone = state.clone();
        serve_names(space, &ADDRESS.to_string(), move |name| match name {
            HOST => Some(ADDRESS),
            _ => lock(&zone).records.get(name).copied(),
        });
        let listener = enter(space, || TcpListener::bind((ADDRESS, 443)));
        let shared = state.clone();
        serve_http(listener, Some(tls), move |request, client, stream| {
            if lock(&shared).hangs {
                lock(&shared).hanging += 1;
                loop {
                    thread::park();
                }
            }
            let IpAddr::V4(source) = client.ip() else {
                unreachable!("the listener is IPv4");
            };
            let (status, headers, body) = lock(&shared).respond(&request, source);
            write_response(stream, status, &headers, &body)
        });
        Provider {
            state,
            certificate: lab.secret("provider.pem", &certificate),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
