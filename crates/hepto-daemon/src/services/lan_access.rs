//! Supplies the filter of `network.lan_access` with the resolvers and the router's public address.

use std::cell::RefCell;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hepto_base::StateFile;
use hepto_config::{Config, FirewallMode, LanAccess};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_net::LanFilter;
use hepto_portmap::is_public;
use hepto_service::{MeshReport, Service, View};
use serde::{Deserialize, Serialize};

const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The home's public IPv4 addresses, which [`LanMonitor`] keeps current.
pub type PublicAddresses = Rc<RefCell<Vec<IpAddr>>>;

/// Tracks the home's public addresses, and reports a LAN that is open to pods by omission.
pub struct LanMonitor {
    is_restricted: bool,
    hint: Option<Diagnostic>,
    public_addresses: PublicAddresses,
}

impl LanMonitor {
    /// Creates the service.
    pub fn new(config: &Config, public_addresses: PublicAddresses) -> Self {
        let access = &config.network.lan_access;
        let hint = match (access, config.network.firewall) {
            _ if config.k3s.is_none() => None,
            (LanAccess::Unset, FirewallMode::On) => Some(diagnostic!(W_NET_LAN_ACCESS::unset)),
            (LanAccess::Only(_), FirewallMode::None) => {
                Some(diagnostic!(W_NET_LAN_ACCESS::no_firewall))
            }
            _ => None,
        };
        LanMonitor {
            is_restricted: matches!(access, LanAccess::Only(_)),
            hint,
            public_addresses,
        }
    }
}

impl Service for LanMonitor {
    fn name(&self) -> &'static str {
        "lan-access"
    }

    fn report_interval(&self) -> Option<Duration> {
        self.is_restricted.then_some(REPORT_INTERVAL)
    }

    /// The endpoints are configured, mapped by the router, or observed by peers.
    fn on_report(&mut self, _: &View, mesh: &MeshReport) {
        let addresses = mesh
            .own
            .endpoints
            .iter()
            .map(|endpoint| endpoint.address.ip());
        *self.public_addresses.borrow_mut() = addresses
            .filter(|address| address.is_ipv4() && is_public(*address))
            .collect();
    }

    fn problems(&self, _: &View, _: &MeshReport) -> Vec<Diagnostic> {
        self.hint.iter().cloned().collect()
    }
}

/// Kept in the run directory, which outlives a reload or a crash as the pods do.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    resolvers: Vec<IpAddr>,
    public_addresses: Vec<IpAddr>,
}

fn state_file(run_directory: &Path) -> StateFile<Saved> {
    StateFile::new(run_directory.join("lan-access.json"))
}

/// Fills in the addresses that the previous process knew, and the current resolvers.
pub(crate) fn restore(filter: &mut LanFilter, run_directory: &Path, resolv_conf: &str) {
    let saved = state_file(run_directory).load_or_default();
    filter.resolvers = saved.resolvers;
    filter.public_addresses = saved.public_addresses;
    update(filter, run_directory, resolv_conf, &[]);
}

/// Takes the current addresses, and returns whether the filter has changed.
pub(crate) fn update(
    filter: &mut LanFilter,
    run_directory: &Path,
    resolv_conf: &str,
    public_addresses: &[IpAddr],
) -> bool {
    let mut is_changed = false;
    // Former resolvers remain, because a running pod keeps its resolv.conf.
    for resolver in hepto_sandbox::nameservers(resolv_conf) {
        if !filter.resolvers.contains(&resolver) {
            filter.resolvers.push(resolver);
            is_changed = true;
        }
    }
    // The router keeps its address while no peer is online to observe it.
    if public_addresses
        .iter()
        .any(|address| !filter.public_addresses.contains(address))
    {
        filter.public_addresses = public_addresses.to_vec();
        is_changed = true;
    }
    if is_changed {
        let saved = Saved {
            resolvers: filter.resolvers.clone(),
            public_addresses: filter.public_addresses.clone(),
        };
        if let Err(error) = state_file(run_directory).save(&saved) {
            tracing::info!(%error, "cannot save the LAN filter's addresses; a reload detects them again");
        }
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_address_is_kept_until_another_replaces_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let [old, new] = [1, 2].map(|host| IpAddr::from([203, 0, 113, host]));
        let mut filter = LanFilter::default();
        assert!(update(&mut filter, path, "", &[old]));
        assert!(!update(&mut filter, path, "", &[old]));
        assert!(!update(&mut filter, path, "", &[]));
        assert!(update(&mut filter, path, "", &[new]));
        let mut reloaded = LanFilter::default();
        restore(&mut reloaded, path, "");
        assert_eq!(reloaded.public_addresses, [new]);
    }
}
