//! Watches the parent, the uplink and its addresses, the overlay routes and the firewall for
//! external changes. Only an iptables firewall is polled. Notifications can be lost, so they only
//! trigger a new observation.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::{Instant, sleep_until};

use crate::firewall::TABLES;
use crate::netlink::{Group, Notification, Subscription, SubscriptionSocket};
use crate::settings::{HOST_LINK, UPLINK};
use crate::state::{Observed, ObservedLink, Parent, ParentStatus, is_link_local};

/// Duplicate address detection takes 1.1 to 1.5 s; an address that is still tentative after this is
/// reported.
const DAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Poll interval for a firewall that may send no notifications.
const FIREWALL_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// A change that the node did not cause itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The host's interface changed; converge.
    Parent(ParentChange),
    /// The uplink was deleted, directly or with its parent; converge.
    UplinkGone,
    /// All usable addresses of the uplink except link-local ones. In NAT mode these are the host's.
    Addresses(Vec<IpAddr>),
    /// An address is still tentative 3 s after it was added, usually because the parent has no
    /// carrier.
    AddressPending(IpAddr),
    /// Another machine has this address. It stays unused until the parent comes back or the node
    /// restarts.
    DuplicateAddress(IpAddr),
    /// All routes over the overlay that have a gateway.
    PodRoutes(Vec<PodRoute>),
    /// The firewall, or a part of it, was removed; converge at once.
    FirewallGone,
    /// Another program changed the host's firewall or sysctls under a NAT uplink; converge.
    HostFirewall,
    /// Links, addresses or routes differ from the desired state; converge.
    Drift,
    /// The host's or the node's addresses changed, so the host link, the firewall or the node's
    /// preferred address must follow; converge.
    Renumbered,
    /// A node address was added to or removed from the host; converge.
    HostAddress(IpAddr),
    /// The overlay link was deleted or replaced; the tunnel must be recreated.
    OverlayGone,
    /// The last convergence did not reach the desired state, and a retry is due.
    RetryDue,
}

/// A change of the host's interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParentChange {
    /// It appeared, or was replaced by another one with the same name.
    Appeared,
    /// It was removed.
    Gone,
    /// It is up and has a carrier.
    Up,
    /// It was set down or lost its carrier. The uplink stays up meanwhile.
    Down,
    /// Its MTU changed to this value, in bytes.
    Mtu(u32),
    /// Its name changed.
    Renamed,
}

/// A route over the overlay to the pods of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRoute {
    /// The node's pod prefix.
    pub destination: IpNet,
    /// The node's overlay address.
    pub gateway: IpAddr,
}

/// The reason why the watcher woke up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    /// Links, addresses or routes may have changed.
    Links,
    /// The firewall may have changed.
    Firewall,
    /// The host's side of a NAT uplink is due for a check.
    Nat { nft_changed: bool },
    /// A node address was added to or removed from the host.
    HostAddress(IpAddr),
}

/// The properties of the parent whose changes are reported.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KnownParent {
    index: u32,
    name: String,
    /// It is only used until the configured interface appears.
    former: bool,
    up: bool,
    mtu: u32,
}

impl KnownParent {
    fn of(parent: &Parent) -> KnownParent {
        let link = &parent.link;
        KnownParent {
            index: link.index,
            name: parent.name.clone(),
            former: parent.status == ParentStatus::Former,
            up: link.up && link.carrier,
            mtu: link.mtu,
        }
    }
}

/// An address that is still tentative.
#[derive(Debug, Clone, Copy)]
struct Tentative {
    deadline: Instant,
    reported: bool,
}

/// The subscriptions, and the last reported state.
#[derive(Debug)]
pub(crate) struct Watch {
    host: Subscription,
    node: Subscription,
    /// None where the kernel has no nftables.
    nftables: Option<Subscription>,
    /// The node's static addresses.
    own: Vec<IpAddr>,
    overlay_name: String,
    /// The name of the host's end of the veth pair, if there is to be one.
    host_end_name: Option<String>,
    /// Whether the uplink is a NAT uplink, which depends on all of the host's links and routes.
    is_nat: bool,
    /// Whether the firewall depends on all of the host's addresses.
    has_lan_filter: bool,
    parent: Option<KnownParent>,
    uplink: Option<u32>,
    overlay: Option<u32>,
    host_end: Option<u32>,
    host_link: Option<u32>,
    addresses: Vec<IpAddr>,
    duplicates: Vec<IpAddr>,
    waiting: BTreeMap<IpAddr, Tentative>,
    routes: Vec<PodRoute>,
    /// The node addresses that were added to or removed from the host.
    changed_on_host: BTreeSet<IpAddr>,
    links_stale: bool,
    firewall_stale: bool,
    /// The time of the next firewall poll; `None` if every change is notified.
    firewall_due: Option<Instant>,
}

/// The sockets of a watcher, opened in the node's namespace.
pub(crate) struct Sockets {
    node: SubscriptionSocket,
    nftables: Option<SubscriptionSocket>,
}

impl Sockets {
    /// Opens them in the calling thread's namespace.
    pub fn open() -> io::Result<Sockets> {
        Ok(Sockets {
            node: SubscriptionSocket::open(Group::Everything)?,
            nftables: SubscriptionSocket::open(Group::Nftables).ok(),
        })
    }
}

impl Watch {
    /// Opens the host's subscription, so it must be called on the main thread.
    ///
    /// `own` are the node's addresses, which are watched for on the host. `host_end` names the
    /// host's end of the veth pair; without one, the host's other addresses and its routes are
    /// ignored. `has_nft` is whether firewall changes send notifications.
    pub fn new(
        sockets: Sockets,
        own: Vec<IpAddr>,
        overlay: &str,
        host_end: Option<&str>,
        has_nft: bool,
        has_lan_filter: bool,
    ) -> io::Result<Watch> {
        let group = match host_end {
            Some(_) => Group::Everything,
            None => Group::Addresses,
        };
        Ok(Watch {
            host: Subscription::attach(SubscriptionSocket::open(group)?)?,
            node: Subscription::attach(sockets.node)?,
            nftables: sockets.nftables.map(Subscription::attach).transpose()?,
            own,
            overlay_name: overlay.into(),
            host_end_name: host_end.map(str::to_owned),
            is_nat: false,
            has_lan_filter,
            parent: None,
            uplink: None,
            overlay: None,
            host_end: None,
            host_link: None,
            addresses: Vec::new(),
            duplicates: Vec::new(),
            waiting: BTreeMap::new(),
            routes: Vec::new(),
            changed_on_host: BTreeSet::new(),
            // The first observation reports the initial state.
            links_stale: true,
            firewall_stale: false,
            firewall_due: (!has_nft).then(|| Instant::now() + FIREWALL_POLL_INTERVAL),
        })
    }

    /// Waits until something needs to be observed. Cancel-safe: returns the same result until the
    /// matching `*_seen` method is called.
    pub async fn wake(&mut self) -> io::Result<Wake> {
        loop {
            if self.firewall_stale {
                return Ok(Wake::Firewall);
            }
            if let Some(address) = self.changed_on_host.first() {
                return Ok(Wake::HostAddress(*address));
            }
            if self.links_stale {
                return Ok(Wake::Links);
            }
            let deadline = self
                .waiting
                .values()
                .filter(|waiting| !waiting.reported)
                .map(|waiting| waiting.deadline)
                .min();
            tokio::select! {
                notifications = self.host.next() => self.handle_host_notifications(&notifications?),
                notifications = self.node.next() => self.handle_node_notifications(&notifications?),
                notifications = next(&mut self.nftables) => self.handle_nftables_notifications(&notifications?),
                () = expiry(deadline) => self.links_stale = true,
                () = expiry(self.firewall_due) => self.firewall_stale = true,
            }
        }
    }

    fn handle_host_notifications(&mut self, notifications: &[Notification]) {
        let parent = self.parent.as_ref().map(|parent| parent.index);
        let known = |index: u32| parent == Some(index) || self.host_end == Some(index);
        // The parent may appear under any of its names.
        let waiting = self.parent.as_ref().is_none_or(|parent| parent.former);
        let linked = self.host_end_name.is_some();
        self.links_stale |= self.is_nat && !notifications.is_empty();
        for notification in notifications {
            match notification {
                Notification::Address {
                    address: Some(address),
                    ..
                } if self.own.contains(address) => {
                    self.changed_on_host.insert(*address);
                }
                // Any address may have changed.
                Notification::Overrun => self.changed_on_host.extend(&self.own),
                _ => {}
            }
        }
        self.links_stale |= notifications.iter().any(|notification| match notification {
            Notification::Link { index, name } => {
                waiting
                    || known(*index)
                    || name
                        .as_ref()
                        .is_some_and(|name| Some(name) == self.host_end_name.as_ref())
            }
            Notification::Address { link, .. } => self.has_lan_filter || (linked && known(*link)),
            Notification::Route { link } => self.host_end == Some(*link),
            other => *other == Notification::Overrun,
        });
    }

    fn handle_node_notifications(&mut self, notifications: &[Notification]) {
        let ours = |index: u32| [self.uplink, self.overlay, self.host_link].contains(&Some(index));
        self.links_stale |= notifications.iter().any(|notification| match notification {
            Notification::Link { index, name } => {
                ours(*index)
                    || name.as_ref().is_some_and(|name| {
                        [UPLINK, HOST_LINK, &self.overlay_name].contains(&name.as_str())
                    })
            }
            Notification::Address { link, .. } | Notification::Route { link } => ours(*link),
            other => *other == Notification::Overrun,
        });
    }

    fn handle_nftables_notifications(&mut self, notifications: &[Notification]) {
        self.firewall_stale |= notifications.iter().any(|notification| match notification {
            Notification::Removed { table } => TABLES.contains(&table.as_str()),
            other => *other == Notification::Overrun,
        });
    }

    /// Acknowledges a [`Wake::HostAddress`].
    pub fn host_address_seen(&mut self, address: IpAddr) {
        self.changed_on_host.remove(&address);
    }

    /// Acknowledges a [`Wake::Firewall`].
    pub fn firewall_seen(&mut self) {
        self.firewall_stale = false;
        self.firewall_due = self
            .firewall_due
            .map(|_| Instant::now() + FIREWALL_POLL_INTERVAL);
    }

    /// Records an observation and returns the events since the previous one.
    pub fn links_seen(&mut self, seen: &Observed, now: Instant) -> Vec<Event> {
        self.links_stale = false;
        let mut events: Vec<Event> = self
            .parent_seen(seen)
            .into_iter()
            .map(Event::Parent)
            .collect();
        let uplink = seen.uplink.as_ref().map(|uplink| uplink.link.index);
        if self.uplink.is_some() && self.uplink != uplink {
            events.push(Event::UplinkGone);
        }
        self.uplink = uplink;
        let index = |end: &Option<ObservedLink>| end.as_ref().map(|end| end.link.index);
        let overlay = index(&seen.overlay);
        if self.overlay.is_some() && self.overlay != overlay {
            events.push(Event::OverlayGone);
        }
        self.overlay = overlay;
        self.host_end = index(&seen.host_link.host);
        self.host_link = index(&seen.host_link.node);
        self.is_nat = seen.nat.is_some();
        let uplink = seen.uplink.as_ref();
        let translated = seen
            .nat
            .as_ref()
            .zip(uplink)
            .map(|(nat, uplink)| nat.translate(uplink));
        self.addresses_seen(translated.as_ref().or(uplink), now, &mut events);
        let mut routes: Vec<PodRoute> = seen.overlay.as_ref().map(pod_routes).unwrap_or_default();
        routes.sort_unstable();
        if routes != self.routes {
            self.routes.clone_from(&routes);
            events.push(Event::PodRoutes(routes));
        }
        events
    }

    fn parent_seen(&mut self, seen: &Observed) -> Vec<ParentChange> {
        let now = seen.parent.as_ref().map(KnownParent::of);
        let before = std::mem::replace(&mut self.parent, now.clone());
        let mut changes = Vec::new();
        match (before, now) {
            (None, Some(_)) => changes.push(ParentChange::Appeared),
            (Some(_), None) => changes.push(ParentChange::Gone),
            (Some(before), Some(now)) if before.index != now.index => {
                changes.extend([ParentChange::Gone, ParentChange::Appeared]);
            }
            (Some(before), Some(now)) => {
                if before.up != now.up {
                    changes.push(if now.up {
                        ParentChange::Up
                    } else {
                        ParentChange::Down
                    });
                }
                if before.mtu != now.mtu {
                    changes.push(ParentChange::Mtu(now.mtu));
                }
                if before.name != now.name {
                    changes.push(ParentChange::Renamed);
                }
            }
            (None, None) => {}
        }
        changes
    }

    fn addresses_seen(
        &mut self,
        uplink: Option<&ObservedLink>,
        now: Instant,
        events: &mut Vec<Event>,
    ) {
        let seen = uplink.map_or(&[][..], |uplink| &uplink.addresses);
        let usable: Vec<IpAddr> = seen
            .iter()
            .filter(|address| !address.tentative && !address.duplicate && !address.deprecated)
            .map(|address| address.net.addr())
            .filter(|address| !is_link_local(*address))
            .collect();
        if usable != self.addresses {
            self.addresses.clone_from(&usable);
            events.push(Event::Addresses(usable));
        }
        let duplicates: Vec<IpAddr> = seen
            .iter()
            .filter(|address| address.duplicate)
            .map(|address| address.net.addr())
            .collect();
        let new = duplicates
            .iter()
            .filter(|address| !self.duplicates.contains(address));
        events.extend(new.map(|address| Event::DuplicateAddress(*address)));
        self.duplicates = duplicates;
        // A duplicate is marked tentative, too.
        let tentative = seen
            .iter()
            .filter(|address| address.tentative && !address.duplicate);
        let tentative: Vec<IpAddr> = tentative.map(|address| address.net.addr()).collect();
        self.waiting
            .retain(|address, _| tentative.contains(address));
        for address in tentative {
            let waiting = self.waiting.entry(address).or_insert(Tentative {
                deadline: now + DAD_TIMEOUT,
                reported: false,
            });
            if !waiting.reported && waiting.deadline <= now {
                waiting.reported = true;
                events.push(Event::AddressPending(address));
            }
        }
    }
}

fn pod_routes(overlay: &ObservedLink) -> Vec<PodRoute> {
    let route = |route: &crate::state::Route| {
        Some(PodRoute {
            destination: route.destination,
            gateway: route.gateway?,
        })
    };
    overlay.routes.iter().filter_map(route).collect()
}

pub(crate) async fn next(subscription: &mut Option<Subscription>) -> io::Result<Vec<Notification>> {
    match subscription {
        Some(subscription) => subscription.next().await,
        None => std::future::pending().await,
    }
}

async fn expiry(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
