//! The blocking work of checks and DNS updates, and its threads. They start in the host's network
//! namespace.

use std::fmt::Display;
use std::net::{IpAddr, ToSocketAddrs};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hepto_base::host_name::absolute;
use hepto_ddns::{Client, Failure, REQUEST_TIMEOUT, Receipt, Record, Settings, Update};
use hepto_ingress_failover::{CheckResult, Lookup, http};
use hepto_kube::ingress::{check_path, parse_check_response};
use hepto_net::Netns;
use hepto_portmap::is_public;

use crate::node::ddns::network::{public_ipv4, public_ipv6};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);

/// Running threads that return a `T`, each with a key.
pub(super) struct Tasks<K, T>(Vec<(K, Option<JoinHandle<T>>)>);

impl<K, T> Default for Tasks<K, T> {
    fn default() -> Self {
        Tasks(Vec::new())
    }
}

impl<K, T: Send + 'static> Tasks<K, T> {
    pub fn spawn(&mut self, key: K, work: impl FnOnce() -> T + Send + 'static) {
        let builder = thread::Builder::new().name("hepto-ingress".into());
        self.0.push((key, builder.spawn(work).ok()));
    }

    /// The result is `None` if the thread did not start, or panicked.
    pub fn take_finished(&mut self) -> Vec<(K, Option<T>)> {
        let tasks = &mut self.0;
        let finished =
            tasks.extract_if(.., |(_, it)| it.as_ref().is_none_or(|it| it.is_finished()));
        (finished.map(|(key, thread)| (key, thread.and_then(|it| it.join().ok())))).collect()
    }
}

/// Checks a public address. This must not run in the node's namespace, where kube-proxy redirects
/// the ingress nodes' addresses into the cluster.
pub(super) fn check(address: IpAddr, check_id: &str) -> CheckResult {
    let is_own = |body: &str| parse_check_response(check_id, body).is_some();
    http::check(address, &check_path(check_id), is_own)
}

/// Checks this node's controller on an overlay address.
pub(super) fn check_local(address: IpAddr, check_id: &str, netns: &Netns) -> CheckResult {
    match netns.enter() {
        Ok(()) => check(address, check_id),
        Err(_) => CheckResult::Inconclusive,
    }
}

/// Requests the sites from this node's controller on an overlay address.
pub(super) fn serves_a_site(address: IpAddr, hosts: &[String], netns: &Netns) -> Option<bool> {
    netns.enter().ok()?;
    http::serves_a_site(address, hosts)
}

/// Resolves the provider with the host's resolver, which does not depend on the cluster, and then
/// enters the node's namespace: the provider must see the uplink's address.
fn connect<'a>(settings: &'a Settings, netns: &Netns) -> Result<Client<'a>, Failure> {
    let client = Client::resolve(settings)?;
    netns.enter().map_err(failure)?;
    Ok(client)
}

pub(super) fn check_provider(settings: &Settings, netns: &Netns) -> bool {
    connect(settings, netns).is_ok_and(|client| client.can_connect(CONNECT_TIMEOUT))
}

pub(super) fn is_ipv4_only(settings: &Settings) -> bool {
    Client::resolve(settings).is_ok_and(|client| client.is_ipv4_only())
}

pub(super) fn update(
    settings: &Settings,
    update: Update,
    token: &str,
    netns: &Netns,
) -> Result<Receipt, Failure> {
    let roots = hepto_k3s::acquire::roots(None).map_err(failure)?;
    connect(settings, netns)?.update(update, token, &roots, REQUEST_TIMEOUT)
}

pub(super) fn failure(error: impl Display) -> Failure {
    Failure::Io(error.to_string())
}

/// Resolves a name with the host's resolver.
pub(super) fn lookup(name: &str, provider: Option<&Settings>) -> Lookup {
    match (&*absolute(name), 0).to_socket_addrs() {
        Ok(addresses) => to_lookup(addresses.map(|it| it.ip()).collect()),
        // The standard library does not distinguish a missing record from an unreachable resolver.
        Err(_) if provider.is_some_and(|it| Client::resolve(it).is_ok()) => {
            Lookup::Found(Record::default())
        }
        Err(_) => Lookup::Failed,
    }
}

fn to_lookup(mut addresses: Vec<IpAddr>) -> Lookup {
    if !addresses.iter().all(|it| is_public(*it)) {
        return Lookup::Hidden;
    }
    addresses.sort_unstable();
    addresses.dedup();
    Lookup::Found(Record {
        ipv4: public_ipv4(&addresses).collect(),
        ipv6: public_ipv6(&addresses).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_sorted_and_private_addresses_are_never_checked() {
        let lookup =
            |text: &str| to_lookup(text.split(' ').map(|it| it.parse().unwrap()).collect());
        let record = Record {
            ipv4: vec![[192, 0, 2, 1].into(), [192, 0, 2, 2].into()],
            ipv6: vec!["2001:db8::1".parse().unwrap()],
        };
        let found = lookup("192.0.2.2 2001:db8::1 192.0.2.1 192.0.2.2");
        assert_eq!(found, Lookup::Found(record));
        assert_eq!(lookup("192.168.1.2 2001:db8::1"), Lookup::Hidden);
    }
}
