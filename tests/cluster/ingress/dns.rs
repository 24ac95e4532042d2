//! The lab's DNS: Knot as the authoritative server, a dyndns2 front end for it, and Unbound as the
//! caching resolver.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_tests::{DNS_ROOTS, DesecLimits, Namespaces, ensure};

use super::https::Request;
use crate::check::retry_or_panic;
use crate::process::{Daemon, output};

/// The token that the provider accepts at first.
pub const DNS_TOKEN: &str = "LabDnsToken0123456789abcdefg";
/// TTL of all records.
pub const TTL: Duration = Duration::from_secs(60);
/// For how long deSEC lets resolvers cache that a record does not exist.
pub const DESEC_NEGATIVE_TTL: Duration = Duration::from_secs(300);

/// An update that the provider accepted.
#[derive(Debug, Clone)]
pub struct Update {
    pub time: Instant,
    pub name: String,
    pub addresses: Vec<IpAddr>,
}

pub struct Dns {
    space: Arc<Namespaces>,
    server: IpAddr,
    token: Mutex<&'static str>,
    updates: Mutex<Vec<Update>>,
    limits: Mutex<DesecLimits>,
    _daemons: [Daemon; 2],
}

impl Dns {
    /// Starts Knot on `server` with a root zone that holds every name, and Unbound on
    /// [`DNS_ROOTS`], which the lab's machines use as their resolver.
    pub fn start(
        space: Arc<Namespaces>,
        server: IpAddr,
        directory: &Path,
        negative_ttl: Duration,
    ) -> Dns {
        let path = directory.display();
        let ttl = TTL.as_secs();
        let negative_ttl = negative_ttl.as_secs();
        let zone = format!(
            "$TTL {ttl}\n. {negative_ttl} SOA ns.test. admin.test. 1 3600 600 86400 {negative_ttl}\n\
             . NS ns.test.\nns.test. A {server}\n"
        );
        fs::write(directory.join("root.zone"), zone).expect("write the zone");
        let config = format!(
            "server:\n  listen: {server}@53\n  rundir: {path}\n\
             database:\n  storage: {path}\n\
             acl:\n  - id: front\n    address: {server}\n    action: update\n\
             zone:\n  - domain: .\n    file: {path}/root.zone\n    acl: front\n"
        );
        let file = directory.join("knot.conf");
        let knot = Daemon::start(&space, Command::new("knotd").arg("-c"), &file, &config);
        let query = |server: &str| {
            let mut kdig = Command::new("kdig");
            let response = output(&space, kdig.args(["+short", server, "ns.test"]), "")?;
            ensure(!response.is_empty(), knot.log())
        };
        retry_or_panic("Knot responds", || query(&format!("@{server}")));
        let [ipv4, ipv6] = DNS_ROOTS;
        let config = format!(
            "server:\n  interface: {ipv4}\n  interface: {ipv6}\n\
             access-control: 0.0.0.0/0 allow\n  access-control: ::/0 allow\n\
             username: \"\"\n  chroot: \"\"\n  pidfile: \"\"\n  use-syslog: no\n\
             module-config: iterator\n  local-zone: test. nodefault\n\
             stub-zone:\n  name: .\n  stub-addr: {server}\n"
        );
        let file = directory.join("unbound.conf");
        let mut command = Command::new(copy_unbound(directory));
        let unbound = Daemon::start(&space, command.arg("-dc"), &file, &config);
        retry_or_panic("Unbound responds", || {
            query(&format!("@{ipv4}")).map_err(|error| error + &unbound.log())
        });
        Dns {
            space,
            server,
            token: Mutex::new(DNS_TOKEN),
            updates: Mutex::default(),
            limits: Mutex::default(),
            _daemons: [knot, unbound],
        }
    }

    /// Revokes the provider's token, and accepts this one instead.
    pub fn replace_token(&self, token: &'static str) {
        *self.token.lock().expect("no thread panicked") = token;
    }

    /// Replaces the records of one type.
    pub fn set(&self, name: &str, kind: &str, values: &[&str]) {
        let records = values.iter().map(|value| format!("{kind} {value}"));
        self.replace(name, &[kind], records);
    }

    /// Replaces the A and AAAA records.
    pub fn set_addresses(&self, name: &str, addresses: &[IpAddr]) {
        let record = |address: &IpAddr| match address {
            IpAddr::V4(_) => format!("A {address}"),
            IpAddr::V6(_) => format!("AAAA {address}"),
        };
        self.replace(name, &["A", "AAAA"], addresses.iter().map(record));
    }

    /// Sends one atomic update (RFC 2136).
    fn replace(&self, name: &str, kinds: &[&str], records: impl Iterator<Item = String>) {
        let mut script = format!("server {}\nzone .\n", self.server);
        for kind in kinds {
            let _ = writeln!(script, "del {name}. {kind}");
        }
        for record in records {
            let _ = writeln!(script, "add {name}. {} {record}", TTL.as_secs());
        }
        script += "send\n";
        let result = output(&self.space, &mut Command::new("knsupdate"), &script);
        result.unwrap_or_else(|error| panic!("{script}: {error}"));
    }

    /// Returns the provider's updates of a name, oldest first.
    pub fn updates(&self, name: &str) -> Vec<Update> {
        let updates = self.updates.lock().expect("no thread panicked");
        let of_name = updates.iter().filter(|update| update.name == name);
        of_name.cloned().collect()
    }

    /// The provider's rate limits, and how the clients have treated them.
    fn limits(&self) -> MutexGuard<'_, DesecLimits> {
        self.limits.lock().expect("no thread panicked")
    }

    /// Waits until no past update counts against the rate limit.
    pub fn wait_for_rate_limit(&self) {
        let time = self.limits().time_until_idle();
        std::thread::sleep(time);
    }

    /// Returns the number of requests that came before the client's `Retry-After` had passed.
    pub fn early_requests(&self) -> usize {
        self.limits().early_requests
    }

    /// Handles a dyndns2 request, with deSEC's `myipv4` and `myipv6`: an empty parameter removes
    /// the record, and without one the client's address is used.
    pub fn handle_update(&self, request: &Request) -> (u16, String, Vec<u8>) {
        let accepted = *self.token.lock().expect("no thread panicked");
        if token(request).as_deref() != Some(accepted) {
            return (401, String::new(), b"badauth".into());
        }
        let Some(names) = request.parameter("hostname") else {
            return (404, String::new(), b"nohost".into());
        };
        if let Err(refusal) = self.limits().admit(names, request.client) {
            println!("DNS update from {}: {names} {refusal:?}", request.client);
            return (refusal.status, refusal.headers, Vec::new());
        }
        let address = |parameter: &str, is_ipv4: bool| {
            let is_of_family = |address: &IpAddr| address.is_ipv4() == is_ipv4;
            match request.parameter(parameter).or(request.parameter("myip")) {
                Some(list) => list.split(',').flat_map(str::parse).find(is_of_family),
                None => Some(request.client).filter(is_of_family),
            }
        };
        let addresses = [address("myipv4", true), address("myipv6", false)];
        let addresses: Vec<IpAddr> = addresses.into_iter().flatten().collect();
        let mut updates = self.updates.lock().expect("no thread panicked");
        for name in names.split(',') {
            self.set_addresses(name, &addresses);
            println!("DNS update from {}: {name} {addresses:?}", request.client);
            updates.push(Update {
                time: Instant::now(),
                name: name.to_owned(),
                addresses: addresses.clone(),
            });
        }
        (200, String::new(), b"good".into())
    }
}

/// Returns a copy of Unbound's binary. The package's AppArmor profile is attached to the installed
/// path, and allows no config in the test's directory.
fn copy_unbound(directory: &Path) -> PathBuf {
    let search_path = env::var_os("PATH").unwrap_or_default();
    let installed = env::split_paths(&search_path)
        .map(|dir| dir.join("unbound"))
        .find(|path| path.is_file())
        .expect("unbound is in the PATH; scripts/cluster.sh installs it");
    let copy = directory.join("unbound");
    fs::copy(installed, &copy).expect("copy unbound");
    copy
}

/// Extracts the token from deSEC's header, or the password from basic authentication.
fn token(request: &Request) -> Option<String> {
    match request.header("authorization")?.split_once(' ')? {
        ("Token", token) => Some(token.to_owned()),
        ("Basic", pair) => {
            let pair = String::from_utf8(STANDARD.decode(pair).ok()?).ok()?;
            Some(pair.split_once(':')?.1.to_owned())
        }
        _ => None,
    }
}
