//! The lifecycle of a node's network.

mod changes;
mod converge;
mod nat;
mod observe;
mod retry;
mod ruleset;
mod uplink_usage;

use std::io;
use std::net::IpAddr;

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use ipnet::IpNet;
use tokio::task::JoinHandle;

use crate::apply::{Context, apply};
use crate::bandwidth::Rates;
use crate::bridge;
use crate::error::Error;
use crate::firewall::{Ruleset, Tools};
use crate::host_offload::{self, HostOffload};
use crate::namespace::{self, Netns};
use crate::nat::{Host, Monitor, link_name};
use crate::netlink::{self, Netlink};
use crate::plan::{Step, host_end, plan};
use crate::settings::{Settings, UplinkKind};
use crate::stable_address;
use crate::state::{Desired, HostLink, Observed, Parent, Tuning};
use crate::sysctl::{self, FailureLog};
use crate::teardown;
use crate::watch::{self, Event, Watch};
use changes::Checked;
pub use nat::NatState;
use retry::Retry;

/// A node's network. Runs on the main thread's runtime, in the host's namespace. Dropping it
/// without [`Network::close`] leaves everything in place for the next run to adopt.
pub struct Network {
    settings: Settings,
    host: Netlink,
    node: Netlink,
    netns: Netns,
    tools: Tools,
    ruleset: Option<Ruleset>,
    watch: Watch,
    sysctl_failures: FailureLog,
    offload: HostOffload,
    /// Whether the kernel has IPv6, which can be disabled at boot.
    ipv6: bool,
    /// The name of the host's end of the host link, even if the host link is disabled.
    host_end: String,
    /// The last observed host link.
    host_link: Option<HostLink>,
    /// The name of the host's end of a NAT uplink, also in other modes.
    nat_link: String,
    nat: Host,
    /// None in other modes.
    nat_monitor: Option<Monitor>,
    /// The host interface that carries, or will carry, the uplink.
    parent: Option<Parent>,
    /// The MAC address of the last known parent.
    parent_mac: Option<[u8; 6]>,
    /// See [`Network::same_mac_link`].
    same_mac_link: Option<String>,
    /// Duplicate addresses are retried once after startup and whenever the parent comes up.
    retry_duplicates: bool,
    /// The steps that the last convergence could not apply, so that they are not reported as drift
    /// repeatedly.
    unapplied_steps: Vec<Step>,
    /// The errors of the last convergence.
    diagnostics: Vec<Diagnostic>,
    retry: Retry,
    /// The last observed state.
    uplink: UplinkState,
    /// The last observed default routers of the uplink.
    routers: Vec<IpAddr>,
    /// See [`Network::is_local`].
    local_networks: Vec<IpNet>,
    /// See [`Network::set_automatic_limit`].
    automatic: Rates,
    /// The check that is running in the background.
    check: Option<JoinHandle<Checked>>,
    events: std::collections::VecDeque<Event>,
}

/// The result of a successful convergence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Converged {
    /// The uplink's state.
    pub uplink: UplinkState,
    /// The steps that were applied; empty if nothing had changed.
    pub steps: Vec<Step>,
}

/// The availability of the uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UplinkState {
    /// The host's interface is missing; [`Event::Parent`] reports when it appears.
    WaitingForParent,
    /// The parent exists, but the uplink could not be created; see [`Network::diagnostics`].
    Refused,
    /// The uplink exists.
    Up {
        /// Its index in the node's namespace.
        ifindex: u32,
        /// Whether its parent is up and has a carrier.
        parent_up: bool,
    },
}

impl Network {
    /// Creates or adopts the namespace and sets up its marker, sysctls, `lo` and firewall. Does not
    /// need the uplink's parent. On failure a new namespace is removed, and an adopted one is kept.
    pub async fn open(settings: Settings) -> Result<Network, Error> {
        let host = stable_address::addresses_of(&Netlink::here()?).await?;
        first_error(stable_address::host_conflicts(
            &settings.uplink.addresses,
            &host,
        ))?;
        let (mut network, created) = Network::enter(settings)?;
        match network.setup_namespace().await {
            Ok(()) => Ok(network),
            Err(error) => {
                if created {
                    remove_namespace(&network.settings.namespace);
                }
                Err(error)
            }
        }
    }

    /// Like [`Network::open`], for a node that has run before. Setup errors are not fatal:
    /// [`Network::converge`] applies what it can, and [`Network::diagnostics`] reports the rest.
    pub async fn resume(settings: Settings) -> Result<Network, Error> {
        let (mut network, _) = Network::enter(settings)?;
        // An error here recurs in `converge`, which reports it. No external link is created without
        // the firewall.
        let _ = network.setup_namespace().await;
        Ok(network)
    }

    /// Opens the namespace, and returns whether it was newly created.
    fn enter(mut settings: Settings) -> Result<(Network, bool), Error> {
        let host = Netlink::here()?;
        // Clean up after crashed runs, which may have used another interface.
        let tuned = settings
            .uplink
            .tune
            .then_some(settings.uplink.parent.as_str());
        for error in host_offload::restore_unused(tuned) {
            log!(WARN, diagnostic!(W_NET_TUNE::not_restored), %error);
        }
        let tools = Tools::find();
        let opened = namespace::open(&settings.namespace, &settings.marker)?;
        settings.filter_bridges = settings.filter_bridges && bridge::load(&opened.netns);
        let name = settings.namespace.clone();
        match Network::attach(settings, host, opened.netns, tools) {
            Ok(network) => Ok((network, opened.created)),
            Err(error) => {
                if opened.created {
                    remove_namespace(&name);
                }
                Err(error)
            }
        }
    }

    fn attach(
        settings: Settings,
        host: Netlink,
        netns: Netns,
        tools: Tools,
    ) -> Result<Network, Error> {
        let failed = |error| {
            Error::namespace(
                format!("opening sockets in the namespace {}", settings.namespace),
                error,
            )
        };
        let host_end = host_end(&settings.marker);
        let nat_link = link_name(&settings.marker);
        let is_nat = settings.uplink.kind == UplinkKind::Nat;
        let watched_host_end = if is_nat {
            Some(nat_link.as_str())
        } else {
            settings.host_link.then_some(host_end.as_str())
        };
        // Subscribe before the first observation, so that no change is missed.
        let sockets = netns.run(|| Ok((netlink::Socket::open()?, watch::Sockets::open()?)));
        let (socket, subscriptions) = sockets
            .and_then(|opened: io::Result<_>| opened)
            .map_err(failed)?;
        Ok(Network {
            host,
            node: Netlink::attach(socket).map_err(failed)?,
            netns,
            ruleset: None,
            watch: Watch::new(
                subscriptions,
                settings.uplink.addresses.iter().map(IpNet::addr).collect(),
                &settings.overlay.link,
                watched_host_end,
                tools.has_nft(),
                settings.lan_filter.is_some(),
            )
            .map_err(failed)?,
            sysctl_failures: FailureLog::default(),
            offload: HostOffload::new(settings.uplink.tune),
            ipv6: sysctl::has_ipv6(),
            host_link: None,
            parent: None,
            parent_mac: None,
            same_mac_link: None,
            host_end,
            nat_link,
            nat: Host::default(),
            nat_monitor: is_nat.then(Monitor::new),
            retry_duplicates: true,
            unapplied_steps: Vec::new(),
            diagnostics: Vec::new(),
            retry: Retry::default(),
            uplink: UplinkState::WaitingForParent,
            routers: Vec::new(),
            local_networks: Vec::new(),
            automatic: Rates::default(),
            check: None,
            events: std::collections::VecDeque::new(),
            tools,
            settings,
        })
    }

    /// Applies the namespace-wide state, without the uplink.
    async fn setup_namespace(&mut self) -> Result<(), Error> {
        self.ruleset = self.desired_ruleset().await?;
        let desired = Desired {
            uplink: None,
            ..self.desired()
        };
        let observed = self.observe(&desired).await?;
        self.report_missing(&desired, &observed);
        let steps = plan(&desired, &observed);
        first_error(self.apply(&steps).await)
    }

    /// Returns a handle to the node's namespace.
    pub fn netns(&self) -> Netns {
        self.netns.clone()
    }

    /// Sets the overlay addresses, which take effect at the next [`Network::converge`].
    pub fn set_overlay_addresses(&mut self, addresses: Vec<IpNet>) {
        self.settings.overlay.addresses = addresses;
    }

    fn record_observation(&mut self, observed: &Observed) {
        self.uplink = uplink_state(observed);
        self.routers = observe::routers(observed);
        self.local_networks = uplink_usage::local_networks(observed);
        self.host_link = observe::host_link(observed);
        self.parent.clone_from(&observed.parent);
        self.same_mac_link.clone_from(&observed.same_mac_link);
        if let Some(parent) = &observed.parent {
            self.parent_mac = parent.link.mac;
        }
    }

    /// The last observed state of the uplink.
    pub fn uplink(&self) -> UplinkState {
        self.uplink
    }

    /// The last observed default routers of the uplink, the preferred ones first. In NAT mode these
    /// are the host's.
    pub fn routers(&self) -> &[IpAddr] {
        &self.routers
    }

    /// The offload state of the host's interface; `None` if `tune` is off or the interface is
    /// missing.
    pub fn tuning(&self) -> Option<Tuning> {
        self.offload.observe(&self.parent.as_ref()?.link)
    }

    /// The host interface that carries, or will carry, the uplink; `None` while it is missing.
    pub fn parent(&self) -> Option<&Parent> {
        self.parent.as_ref()
    }

    /// While the parent is missing, the name of an interface with its MAC address: it may have
    /// reappeared under another name.
    pub fn same_mac_link(&self) -> Option<&str> {
        self.same_mac_link.as_deref()
    }

    /// The last observed host link, if there is one.
    pub fn host_link(&self) -> Option<&HostLink> {
        self.host_link.as_ref()
    }

    /// Removes the links, the namespace and its bind mount. Attempts everything and returns all
    /// errors.
    pub async fn close(self) -> Vec<Error> {
        let Network {
            settings,
            node,
            netns,
            mut offload,
            nat_link,
            ..
        } = self;
        let mut errors = teardown::close(&settings.namespace, node, netns).await;
        errors.extend(teardown::remove_nat(nat_link).await);
        errors.extend(offload.release());
        errors
    }

    /// Why the last convergence did not reach the desired state; empty if it did.
    pub fn diagnostics(&self) -> &[Diagnostic] {
        &self.diagnostics
    }

    async fn apply(&mut self, steps: &[Step]) -> Vec<Error> {
        let mut context = Context {
            host: &self.host,
            node: &self.node,
            netns: &self.netns,
            tools: &self.tools,
            ruleset: self.ruleset.as_ref(),
            overlay: &self.settings.overlay.link,
            host_end: &self.host_end,
            nat_link: &self.nat_link,
            mesh_port: self.settings.bandwidth.mesh_port,
            sysctl_failures: &mut self.sysctl_failures,
            offload: &mut self.offload,
        };
        apply(&mut context, steps).await
    }

    fn report_missing(&mut self, desired: &Desired, observed: &Observed) {
        for (path, _) in &desired.sysctls {
            if !observed.sysctls.contains_key(path) {
                self.sysctl_failures
                    .report(path, &io::ErrorKind::NotFound.into());
            }
        }
    }
}

fn uplink_state(observed: &Observed) -> UplinkState {
    let parent = observed.parent.as_ref().map(|parent| &parent.link);
    match &observed.uplink {
        Some(uplink) => UplinkState::Up {
            ifindex: uplink.link.index,
            parent_up: parent.is_some_and(|link| link.up && link.carrier),
        },
        None if parent.is_some() => UplinkState::Refused,
        None => UplinkState::WaitingForParent,
    }
}

/// Removes the namespace after a failed start.
fn remove_namespace(name: &str) {
    for error in namespace::unpin(name) {
        log!(WARN, diagnostic!(W_NET_NAMESPACE, name), %error);
    }
}

/// Returns the first error and logs the others.
fn first_error(errors: Vec<Error>) -> Result<(), Error> {
    let mut errors = errors.into_iter();
    let Some(first) = errors.next() else {
        return Ok(());
    };
    for error in errors {
        log!(WARN, error.diagnostic());
    }
    Err(first)
}
