//! The blocking work of the dynamic DNS client.

use std::fmt::Display;
use std::net::{IpAddr, ToSocketAddrs};

use hepto_base::host_name::absolute;
use hepto_config::Ddns;
use hepto_ddns::{Action, Client, Failure, REQUEST_TIMEOUT, Receipt, Record, Update};
use hepto_net::Netns;
use hepto_portmap::is_public;

use super::network::{public_ipv4, public_ipv6};

/// The result of an [`Action`].
pub(super) enum TaskResult {
    Update(Result<Receipt, Failure>),
    Lookup {
        record: Option<Record>,
        is_provider_ipv4_only: bool,
    },
}

/// Performs an action. The calling thread may end up in the node's namespace.
pub(super) fn run(action: Action, config: &Ddns, netns: &Netns) -> TaskResult {
    match action {
        Action::Update(update) => TaskResult::Update(send(update, config, netns)),
        Action::Lookup => {
            let client = Client::resolve(&config.settings);
            TaskResult::Lookup {
                record: lookup(&config.settings.name, client.is_ok()),
                is_provider_ipv4_only: client.is_ok_and(|client| client.is_ipv4_only()),
            }
        }
    }
}

fn send(update: Update, config: &Ddns, netns: &Netns) -> Result<Receipt, Failure> {
    let (token, _) = config.read_token().map_err(|it| failure(it.message()))?;
    let roots = hepto_k3s::acquire::roots(None).map_err(failure)?;
    // The host's resolver may listen on the host's loopback interface.
    let client = Client::resolve(&config.settings)?;
    // The host may use another route than the node, such as a VPN.
    netns.enter().map_err(failure)?;
    client.update(update, &token, &roots, REQUEST_TIMEOUT)
}

fn failure(error: impl Display) -> Failure {
    Failure::Io(error.to_string())
}

/// Resolves the name. Returns `None` if the result says nothing about the public record.
fn lookup(name: &str, has_resolver: bool) -> Option<Record> {
    let Ok(addresses) = (&*absolute(name), 0).to_socket_addrs() else {
        // The standard library does not distinguish a missing record from an unreachable resolver.
        return has_resolver.then(Record::default);
    };
    let mut addresses: Vec<IpAddr> = addresses.map(|it| it.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    // A private address comes from `/etc/hosts` or split-horizon DNS.
    let is_overridden = addresses.iter().any(|it| it.is_ipv4() && !is_public(*it));
    (!is_overridden).then(|| Record {
        ipv4: public_ipv4(&addresses).collect(),
        ipv6: public_ipv6(&addresses).collect(),
    })
}
