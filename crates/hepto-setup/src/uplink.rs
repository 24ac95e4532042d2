//! Choosing the node's uplink: interface, mode, addresses and gateways.
//!
//! An address is picked automatically only where that cannot take it from somebody else: IPv4 in
//! a private network after an ARP probe, and IPv6 with 64 random bits. Elsewhere the node shares
//! the machine's addresses, unless the owner names one.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use hepto_config::{Gateway, Mode};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_net::{Connection, DefaultRoute, stable_address};
use hepto_portmap::is_public;
use ipnet::{IpNet, Ipv4Net};
use toml::Value;

use crate::free_address::free_address;
use crate::local_nodes::LocalNodes;
use crate::options::{Address, Options};

/// The longest IPv6 prefix in which a derived address is sure not to collide.
const MAX_IPV6_PREFIX: u8 = 64;

/// The machine that the node will run on.
pub struct Machine<'a> {
    /// Interfaces with a default route, the preferred one first.
    pub connections: &'a [Connection],
    pub local_nodes: &'a LocalNodes,
    /// Cluster and node name, from which the node's addresses are derived.
    pub names: [&'a str; 2],
    /// The cluster has IPv6 addresses only. The node then tries SLAAC even if the machine has no
    /// IPv6 itself: VPN clients switch it off.
    pub needs_ipv6: bool,
    /// Returns those addresses for which no device answers ARP on an interface.
    pub probe_unused: &'a dyn Fn(&[Ipv4Addr], &str) -> Vec<Ipv4Addr>,
}

/// The node's address and gateway in one IP family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FamilyConfig {
    /// Never [`Address::Bare`] if setup chose it.
    pub address: Address,
    /// `None` with SLAAC, and where no router is known.
    pub gateway: Option<Gateway>,
}

/// The reason why the node gets no address of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NatReason {
    /// The machine's network is not a private LAN, so other addresses may be other customers'.
    NotPrivate,
    NoFreeAddress,
    /// Preflight found that a second address does not work here.
    SecondAddressFailed,
}

/// The uplink keys of `[network]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    pub interface: String,
    pub mode: Mode,
    /// `None` in NAT mode, and where the network lacks this family.
    pub ipv4: Option<FamilyConfig>,
    pub ipv6: Option<FamilyConfig>,
    /// Set if setup chose NAT mode by itself.
    pub nat_reason: Option<NatReason>,
    /// The owner chose neither mode, address nor gateway, so setup may revise them.
    pub is_detected: bool,
    /// The owner did not choose the mode.
    pub is_mode_detected: bool,
    /// The owner did not choose the IPv6 address.
    pub is_ipv6_detected: bool,
}

impl Uplink {
    /// Reads a config's `[network]` section, with the first address of each family.
    pub fn from_config(network: &Value) -> Option<Uplink> {
        let list = |key| {
            network
                .get(key)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };
        let gateway = |value: &Value| {
            let via = value.get("via").unwrap_or(value).as_str()?.parse().ok()?;
            let onlink = value.get("onlink").and_then(Value::as_bool) == Some(true);
            Some(Gateway { via, onlink })
        };
        let family = |ipv4: bool| {
            let mut addresses = list("addresses").filter_map(|value| value.as_str()?.parse().ok());
            let mut gateways = list("gateways").filter_map(gateway);
            Some(FamilyConfig {
                address: addresses.find(|address: &Address| address.is_ipv4() == ipv4)?,
                gateway: gateways.find(|gateway| gateway.via.is_ipv4() == ipv4),
            })
        };
        Some(Uplink {
            interface: network.get("interface")?.as_str()?.to_owned(),
            mode: Mode::of(network),
            ipv4: family(true),
            ipv6: family(false),
            nat_reason: None,
            is_detected: false,
            is_mode_detected: network.get("mode").is_none(),
            is_ipv6_detected: false,
        })
    }

    /// Applies `options` to the `current` uplink, or to a detected one.
    ///
    /// # Errors
    /// `E-SETUP-ROUTER` without a default route, `E-SETUP-ADDRESS` if the chosen mode needs an
    /// address that setup cannot pick, `E-SETUP-MODE` for an address in NAT mode.
    pub fn resolve(
        options: &Options,
        current: Option<&Uplink>,
        machine: &Machine<'_>,
    ) -> Result<Uplink, Diagnostic> {
        let preferred = machine
            .connections
            .first()
            .map(|connection| &connection.interface.name);
        let interface = options
            .interface
            .as_ref()
            .or(current.map(|current| &current.interface))
            .or(preferred)
            .ok_or_else(|| diagnostic!(E_SETUP_ROUTER))?;
        let has_addressing = !options.addresses.is_empty() || !options.gateways.is_empty();
        if options.mode == Some(Mode::Nat) {
            if has_addressing {
                return Err(diagnostic!(E_SETUP_MODE).with_exit(Exit::Usage));
            }
            return Ok(Uplink::nat(interface, None));
        }
        let current = current.filter(|current| current.interface == *interface);
        let is_explicit = has_addressing || options.mode.is_some();
        if let Some(current) = current
            && !is_explicit
        {
            return Ok(current.clone());
        }
        let mut uplink = match current.filter(|current| current.mode != Mode::Nat) {
            Some(current) => current.clone(),
            None => match machine.detect(interface, options) {
                Ok(detected) => detected,
                Err(reason) if !is_explicit => return Ok(Uplink::nat(interface, Some(reason))),
                Err(_) if options.addresses.is_empty() => {
                    return Err(diagnostic!(E_SETUP_ADDRESS, interface));
                }
                Err(_) => machine.without_addresses(interface),
            },
        };
        uplink.apply(options, machine);
        uplink.is_detected &= !is_explicit;
        match uplink.families().count() {
            0 => Err(diagnostic!(E_SETUP_ROUTER)),
            _ => Ok(uplink),
        }
    }

    /// An uplink that shares the machine's addresses; without a `reason`, by the owner's choice.
    pub fn nat(interface: &str, reason: Option<NatReason>) -> Uplink {
        Uplink {
            interface: interface.to_owned(),
            mode: Mode::Nat,
            ipv4: None,
            ipv6: None,
            nat_reason: reason,
            is_detected: reason.is_some(),
            is_mode_detected: reason.is_some(),
            is_ipv6_detected: false,
        }
    }

    fn apply(&mut self, options: &Options, machine: &Machine<'_>) {
        if let Some(mode) = options.mode {
            self.mode = mode;
            self.is_mode_detected = false;
        }
        self.is_ipv6_detected &= options.addresses.iter().all(|address| address.is_ipv4());
        for (ipv4, family) in [(true, &mut self.ipv4), (false, &mut self.ipv6)] {
            let address = options
                .addresses
                .iter()
                .find(|address| address.is_ipv4() == ipv4);
            let router = options
                .gateways
                .iter()
                .find(|gateway| gateway.is_ipv4() == ipv4);
            if address.is_none() && router.is_none() {
                continue;
            }
            let route = machine.route(&self.interface, ipv4);
            let router = router
                .copied()
                .or(family.as_ref().and_then(|family| Some(family.gateway?.via)))
                .or(route.map(|route| route.router));
            let address = address.or(family.as_ref().map(|family| &family.address));
            *family = address.map(|address| FamilyConfig::new(*address, router, route));
        }
    }

    /// The configured families, IPv6 first as in the config.
    pub fn families(&self) -> impl Iterator<Item = &FamilyConfig> {
        self.ipv6.iter().chain(&self.ipv4)
    }

    /// The addresses at which the node can be reached from the Internet without a port forward.
    pub fn public_addresses(&self, machine: &Machine<'_>) -> Vec<IpAddr> {
        let address = |ipv4: bool| {
            let family = if ipv4 { &self.ipv4 } else { &self.ipv6 };
            let route = machine.route(&self.interface, ipv4);
            match (self.mode, family.as_ref().map(|family| family.address)) {
                (Mode::Nat, _) => Some(route?.address.addr()),
                (_, Some(Address::WithPrefix(net))) => Some(net.addr()),
                (_, Some(Address::Auto)) => Some(machine.ipv6_in(route?.network)?.addr()),
                _ => None,
            }
        };
        let addresses = [false, true].into_iter().filter_map(address);
        addresses.filter(|address| is_public(*address)).collect()
    }
}

impl fmt::Display for Uplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.mode.name(), self.interface)?;
        self.families()
            .try_for_each(|family| write!(f, ", {}", family.address))
    }
}

impl FamilyConfig {
    fn new(address: Address, router: Option<IpAddr>, route: Option<DefaultRoute>) -> FamilyConfig {
        let net = match address {
            Address::Auto => {
                let gateway = None;
                return FamilyConfig { address, gateway };
            }
            Address::WithPrefix(net) => net,
            Address::Bare(ip) => {
                let usual = if ip.is_ipv4() { 24 } else { 64 };
                let length = route.map_or(usual, |route| route.network.prefix_len());
                IpNet::new(ip, length).expect("the length is of the same family")
            }
        };
        let gateway = |via: IpAddr| {
            let is_link_local = matches!(via, IpAddr::V6(via) if via.is_unicast_link_local());
            let onlink = !is_link_local && !net.contains(&via);
            Gateway { via, onlink }
        };
        FamilyConfig {
            address: Address::WithPrefix(net),
            gateway: router.map(gateway),
        }
    }
}

impl Machine<'_> {
    /// The machine's default route of one family on an interface.
    pub fn route(&self, interface: &str, ipv4: bool) -> Option<DefaultRoute> {
        let mut connections = self.connections.iter();
        let connection = connections.find(|connection| connection.interface.has_name(interface))?;
        if ipv4 {
            connection.ipv4
        } else {
            connection.ipv6
        }
    }

    /// A static IPv6 address in the machine's prefix, if that is large enough to pick one safely.
    pub fn static_ipv6(&self, interface: &str) -> Option<FamilyConfig> {
        let route = self.route(interface, false)?;
        let address = Address::WithPrefix(self.ipv6_in(route.network)?);
        Some(FamilyConfig::new(address, Some(route.router), Some(route)))
    }

    fn ipv6_in(&self, network: IpNet) -> Option<IpNet> {
        let [cluster, node] = self.names;
        match network {
            IpNet::V6(network) if network.prefix_len() <= MAX_IPV6_PREFIX => {
                Some(stable_address::in_network(network, cluster, node).into())
            }
            _ => None,
        }
    }

    fn without_addresses(&self, interface: &str) -> Uplink {
        Uplink {
            interface: interface.to_owned(),
            mode: self.local_nodes.link_mode(interface).unwrap_or_default(),
            ipv4: None,
            ipv6: None,
            nat_reason: None,
            is_detected: true,
            is_mode_detected: true,
            is_ipv6_detected: true,
        }
    }

    /// Picks an address in each family that the machine has, and for which `options` names none.
    fn detect(&self, interface: &str, options: &Options) -> Result<Uplink, NatReason> {
        let mut uplink = self.without_addresses(interface);
        let ipv4 = self.route(interface, true);
        let mut is_private = true;
        if let Some(route) = ipv4
            && let IpNet::V4(network) = route.network
        {
            is_private = network.addr().is_private();
            if !options.addresses.iter().any(|address| address.is_ipv4()) {
                if !is_private {
                    return Err(NatReason::NotPrivate);
                }
                let address = self.free_ipv4(network, route.router, interface)?;
                let address = Address::WithPrefix(address.into());
                uplink.ipv4 = Some(FamilyConfig::new(address, Some(route.router), ipv4));
            }
        }
        let slaac = FamilyConfig::new(Address::Auto, None, None);
        let ipv6 = self.route(interface, false);
        uplink.ipv6 = match ipv6 {
            Some(route) if route.is_autoconfigured => Some(slaac),
            // A provider's prefix may be shared with other customers.
            Some(_) if is_private => self.static_ipv6(interface),
            Some(_) => None,
            None => (self.needs_ipv6 && ipv4.is_some()).then_some(slaac),
        };
        match (ipv4, ipv6, &uplink.ipv6) {
            (None, Some(_), None) => Err(NatReason::NotPrivate),
            _ => Ok(uplink),
        }
    }

    fn free_ipv4(
        &self,
        network: Ipv4Net,
        router: IpAddr,
        interface: &str,
    ) -> Result<Ipv4Net, NatReason> {
        let [cluster, node] = self.names;
        let mac = stable_address::mac_for(cluster, node);
        let seed = u32::from_be_bytes([0, 0, mac[4], mac[5]]);
        let own = self.connections.iter();
        let own = own.flat_map(|connection| &connection.interface.addresses);
        let taken: Vec<Ipv4Addr> = (own.map(IpNet::addr).chain([router]))
            .chain(self.local_nodes.addresses())
            .filter_map(|address| match address {
                IpAddr::V4(address) => Some(address),
                IpAddr::V6(_) => None,
            })
            .collect();
        let probe = |batch: &[Ipv4Addr]| (self.probe_unused)(batch, interface);
        let free = free_address(network, seed, &taken, probe).ok_or(NatReason::NoFreeAddress)?;
        Ok(Ipv4Net::new_assert(free, network.prefix_len()))
    }
}
