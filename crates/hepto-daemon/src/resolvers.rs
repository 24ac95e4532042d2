//! The node's DNS resolvers: the configured ones, or else the host's, which change whenever the
//! home gets a new router.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_config::{Config, Mode};
use hepto_diagnostic::{Diagnostic, log, text};
use hepto_k3s as k3s;
use hepto_net::Interface;
use hepto_sandbox as sandbox;
use hepto_status::format::join;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The host's files are polled, because their writers may replace, relink or briefly remove them.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maintains all copies of the node's resolv.conf.
pub(super) struct Resolvers {
    text: String,
    /// Set while the host's resolvers are unusable.
    problem: Option<Diagnostic>,
    /// The resolv.conf that k3s passes to pods, if k3s is enabled.
    pods_file: Option<PathBuf>,
    timer: Interval,
}

impl Resolvers {
    /// Reads the host's current resolvers. If there are none, a node that has run before keeps its
    /// previous ones.
    ///
    /// # Errors
    /// `E-DNS-NONE` at the first start with k3s. Pods need DNS, but a mesh-only node does not.
    pub fn new(config: &Config, has_run: bool) -> Result<Self, Diagnostic> {
        let pods_file = config.k3s.as_ref();
        let pods_file = pods_file.map(|_| k3s::config_files::resolv_conf(&config.node_directory()));
        let mut timer = interval(POLL_INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut resolvers = Resolvers {
            text: String::new(),
            problem: None,
            pods_file,
            timer,
        };
        match resolv_conf(config) {
            Ok(text) => resolvers.text = text,
            Err(error) if resolvers.pods_file.is_some() && !has_run => return Err(error.into()),
            Err(error) => {
                let node_file = config.run_directory().join(sandbox::RESOLV_CONF);
                let files = [Some(&node_file), resolvers.pods_file.as_ref()];
                resolvers.text = files
                    .into_iter()
                    .flatten()
                    .find_map(read_previous)
                    .unwrap_or_default();
                resolvers.report_unavailable(error.diagnostic());
            }
        }
        Ok(resolvers)
    }

    /// Contents of the node's resolv.conf.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The reason why the host's resolvers are currently unusable.
    pub fn problem(&self) -> Option<&Diagnostic> {
        self.problem.as_ref()
    }

    /// Waits until [`Resolvers::reconcile`] is due. Cancel-safe.
    pub async fn due(&mut self) {
        self.timer.tick().await;
    }

    /// Applies changes of the host's resolvers, but never replaces a list with an empty one.
    pub fn reconcile(&mut self, config: &Config, run_directory: &Path) {
        match resolv_conf(config) {
            Err(error) => self.report_unavailable(error.diagnostic()),
            Ok(text) if text == self.text => self.problem = None,
            Ok(text) => self.apply(text, run_directory),
        }
    }

    fn apply(&mut self, text: String, run_directory: &Path) {
        match self.write(&text, run_directory) {
            Ok(()) => {
                let resolvers = nameserver_list(&text);
                tracing::info!(resolvers, "the node now uses the host's current resolvers");
                self.text = text;
                self.problem = None;
            }
            // Retried at the next poll.
            Err(error) => self.report(error),
        }
    }

    fn write(&self, text: &str, run_directory: &Path) -> Result<(), Diagnostic> {
        sandbox::write_resolv_conf(run_directory, text)?;
        if let Some(path) = self.pods_file.as_ref().filter(|path| path.exists()) {
            k3s::config_files::write_resolv_conf(path, text)?;
        }
        Ok(())
    }

    /// Reports that no resolver is available. The node keeps its previous ones.
    fn report_unavailable(&mut self, error: Diagnostic) {
        let message = error.message_text().clone();
        let resolvers = nameserver_list(&self.text);
        self.report(error.with_message(match resolvers.is_empty() {
            true => text!(dns_no_fallback, message),
            false => text!(dns_previous_resolvers, message, resolvers),
        }));
    }

    /// Logs the problem once and keeps it for `status`.
    fn report(&mut self, problem: Diagnostic) {
        if self.problem.as_ref() != Some(&problem) {
            log!(ERROR, problem);
            self.problem = Some(problem);
        }
    }
}

fn nameserver_list(text: &str) -> String {
    join(sandbox::nameservers(text))
}

/// Reads an earlier run's file, if it names a resolver.
fn read_previous(path: &PathBuf) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    (!sandbox::nameservers(&text).is_empty()).then_some(text)
}

/// Builds the node's resolv.conf from the configured resolvers, or else from those of the host that
/// the node can reach.
///
/// # Errors
/// If no resolver remains.
pub fn resolv_conf(config: &Config) -> Result<String, sandbox::Error> {
    let own = host_addresses(config, &hepto_net::interfaces().unwrap_or_default());
    let has_family_of = |address| has_family_of(config, address);
    sandbox::resolv_conf(&config.network.dns, &host_resolvers(), &own, has_family_of)
}

/// The host's resolvers that the node could reach only through a host link.
pub fn linkable_resolvers(config: &Config) -> Vec<IpAddr> {
    if !config.network.dns.is_empty() {
        return Vec::new();
    }
    let own = host_addresses(config, &hepto_net::interfaces().unwrap_or_default());
    let servers = sandbox::nameservers(&host_resolvers()).into_iter();
    servers
        .filter(|address| own.linkable.contains(&address.to_canonical()))
        .collect()
}

/// Reads the host's resolv.conf. If it names only loopback addresses, such as 127.0.0.53, this
/// reads the file with the upstream resolvers instead (systemd-resolved.service(8)).
fn host_resolvers() -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let has_remote_server = |text: &str| {
        let servers = sandbox::nameservers(text);
        servers.iter().any(|address| !address.is_loopback())
    };
    let host = read("/etc/resolv.conf");
    let upstream = read("/run/systemd/resolve/resolv.conf");
    match has_remote_server(&upstream) && !has_remote_server(&host) {
        true => upstream,
        false => host,
    }
}

/// Whether the node has a usable address of the same family as `address`.
fn has_family_of(config: &Config, address: IpAddr) -> bool {
    let is_v4 = address.to_canonical().is_ipv4();
    let own = config.network.local_addresses();
    // A host that is still waiting for DHCP is expected to get an IPv4 address.
    if own.is_empty() && config.network.mode == Mode::Nat {
        return is_v4;
    }
    let mut own = own.iter().map(|net| net.addr());
    own.any(|own| own.is_ipv4() == is_v4) || (config.network.auto && !is_v4)
}

/// The host's addresses that the node cannot reach. A host link makes those reachable that are on
/// the node's parent interface and of a family that the node has.
fn host_addresses(config: &Config, host: &[Interface]) -> sandbox::HostAddresses {
    let network = &config.network;
    let ipv6 = hepto_net::new_links_have_ipv6();
    let is_linkable = |&(interface, address): &(&Interface, IpAddr)| {
        interface.has_name(&network.interface)
            && has_family_of(config, address)
            && (address.is_ipv4() || ipv6)
    };
    let all = host.iter().flat_map(|interface| {
        let addresses = interface.addresses.iter();
        addresses.map(move |net| (interface, net.addr()))
    });
    let (linkable_addresses, other_addresses): (Vec<_>, Vec<_>) = all.partition(is_linkable);
    let addresses =
        |found: Vec<(&Interface, IpAddr)>| found.into_iter().map(|(_, address)| address).collect();
    sandbox::HostAddresses {
        unreachable: addresses(other_addresses),
        linkable: match network.host_link {
            true => Vec::new(),
            false => addresses(linkable_addresses),
        },
    }
}
