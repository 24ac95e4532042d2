//! The actions of a router's services: port forwards and pinholes.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::description::Service;
use super::entry::Entry;
use super::soap::{self, Failure, Values};
use crate::mapping::{Conflict, MapResult, Route, is_public};
use crate::pcp::seconds;
use crate::port::Port;
use crate::port_range;
use crate::timers::LEASE;
use crate::udp::Shutdown;

/// Errors after which a mapping is requested again without expiry. The standard's is 725; routers
/// also report an invalid argument (402, 600, 601) or a failed action (501).
const LEASE_ERRORS: [u16; 5] = [725, 402, 501, 600, 601];

/// Calls the actions of one service.
#[derive(Clone, Copy)]
pub struct ServiceClient<'a> {
    pub route: &'a Route,
    pub service: &'a Service,
    /// If set, a shutdown aborts queries. Changes are always awaited, so that they can be undone.
    pub cancel: Option<&'a Shutdown>,
}

impl ServiceClient<'_> {
    fn call(&self, action: &str, arguments: &[(&str, &str)]) -> Result<Values, Failure> {
        let cancel = if action.starts_with("Get") {
            self.cancel
        } else {
            None
        };
        soap::call(self.route, self.service, action, arguments, cancel)
    }

    /// Calls an action whose arguments identify an entry.
    fn call_on_entry(&self, action: &str, port: Port, external: u16) -> Result<Values, Failure> {
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external.to_string()),
            ("NewProtocol", port.transport.name()),
        ];
        self.call(action, &arguments)
    }

    /// Returns the router's external address; unspecified if it reports none.
    fn external_address(&self) -> Result<Ipv4Addr, Failure> {
        let values = self.call("GetExternalIPAddress", &[])?;
        Ok(values
            .parse("NewExternalIPAddress")
            .unwrap_or(Ipv4Addr::UNSPECIFIED))
    }

    /// Sort key among several services: connected ones first, then those with a public address,
    /// then those with any.
    pub fn rank(&self) -> (bool, bool, bool) {
        let status = self.call("GetStatusInfo", &[]).ok();
        let status: Option<String> = status.and_then(|values| values.parse("NewConnectionStatus"));
        let is_down = status.is_some_and(|status| status != "Connected" && status != "Up");
        let address = self.external_address().unwrap_or(Ipv4Addr::UNSPECIFIED);
        (
            is_down,
            !is_public(address.into()),
            address.is_unspecified(),
        )
    }

    /// Forwards the first external port that is allowed and unused to `own`. An existing forward
    /// that `is_fresh` is only checked. A fixed port has only one candidate. Also returns whether
    /// the lease was renewed.
    pub fn forward(
        &self,
        own: Ipv4Addr,
        port: Port,
        preferred: u16,
        name: &str,
        is_fresh: bool,
    ) -> (MapResult, bool) {
        let address = match self.external_address() {
            Err(Failure::NoResponse) => return (MapResult::Unsupported, false),
            // A router that fails this query may still forward ports.
            address => address.ok(),
        };
        let mapped = |external, entry: Option<Entry>| {
            let lease = entry
                .and_then(|entry| entry.lease)
                .filter(|lease| *lease > 0);
            MapResult::Mapped {
                external: SocketAddr::new(
                    address.unwrap_or(Ipv4Addr::UNSPECIFIED).into(),
                    external,
                ),
                lease: lease.map_or(LEASE, |lease| Duration::from_secs(lease.into())),
            }
        };
        let refused = |failure| match address.filter(|address| !is_public((*address).into())) {
            // An explicit denial has its own cause.
            Some(address) if failure != Failure::Code(606) => {
                MapResult::NoPublicAddress((!address.is_unspecified()).then_some(address.into()))
            }
            _ if port.is_fixed() && matches!(failure, Failure::Code(718 | 729)) => {
                MapResult::Unavailable(Conflict::Unspecified)
            }
            _ => refusal(failure),
        };
        let blocks = match port.is_fixed() {
            true => vec![vec![preferred]],
            false => port_range::candidates(preferred),
        };
        let mut first_failure = None;
        for block in blocks {
            for external in block {
                let existing = match self.entry(port, external) {
                    Err(_) => return (MapResult::Unsupported, false),
                    // Old routers would overwrite another machine's entry.
                    Ok(Some(entry)) if !entry.is_for(own.into(), port.number, name) => {
                        if !port.is_fixed() {
                            continue;
                        }
                        // With this node's name, it is left from a previous address.
                        if entry.description != name {
                            return (MapResult::Unavailable(entry.conflict()), false);
                        }
                        let _ = self.remove(port, external);
                        None
                    }
                    // A renewal would turn the owner's rule into one that expires.
                    Ok(Some(entry)) if port.is_fixed() && entry.is_manual() => {
                        return (mapped(external, Some(entry)), false);
                    }
                    Ok(Some(entry)) if is_fresh => return (mapped(external, Some(entry)), false),
                    Ok(existing) => existing,
                };
                let add = || match self.add(own, port, external, name, LEASE) {
                    Err(Failure::Code(code)) if LEASE_ERRORS.contains(&code) => {
                        self.add(own, port, external, name, Duration::ZERO)
                    }
                    added => added,
                };
                let added = match add() {
                    // Some routers report a conflict with the client's own entry.
                    Err(Failure::Code(718)) if existing.is_some() => {
                        self.remove(port, external).and_then(|()| add())
                    }
                    added => added,
                };
                return match added {
                    // The router may have shortened the lease.
                    Ok(_) => (
                        mapped(external, self.entry(port, external).ok().flatten()),
                        true,
                    ),
                    Err(Failure::Code(718 | 729)) => continue,
                    Err(Failure::NoResponse) => (MapResult::Unconfirmed(external), false),
                    // No error code is specified for a port outside the subscriber's range.
                    Err(failure @ Failure::Code(_)) if existing.is_none() => {
                        first_failure.get_or_insert(failure);
                        break;
                    }
                    Err(failure) => (refused(failure), false),
                };
            }
        }
        (refused(first_failure.unwrap_or(Failure::Code(718))), false)
    }

    /// Returns the router's entry for an external port; `None` also if the router rejects the
    /// query.
    pub fn entry(&self, port: Port, external: u16) -> Result<Option<Entry>, Failure> {
        match self.call_on_entry("GetSpecificPortMappingEntry", port, external) {
            // Some routers report a missing entry with empty values.
            Ok(values) => Ok(values.parse("NewInternalClient").map(|client| Entry {
                client,
                port: values.parse("NewInternalPort"),
                description: values
                    .parse("NewPortMappingDescription")
                    .unwrap_or_default(),
                lease: values.parse("NewLeaseDuration"),
            })),
            Err(Failure::Code(_) | Failure::Status(_)) => Ok(None),
            Err(Failure::NoResponse) => Err(Failure::NoResponse),
        }
    }

    fn add(
        &self,
        own: Ipv4Addr,
        port: Port,
        external: u16,
        name: &str,
        lease: Duration,
    ) -> Result<Values, Failure> {
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external.to_string()),
            ("NewProtocol", port.transport.name()),
            ("NewInternalPort", &port.number.to_string()),
            ("NewInternalClient", &own.to_string()),
            ("NewEnabled", "1"),
            ("NewPortMappingDescription", name),
            ("NewLeaseDuration", &seconds(lease).to_string()),
        ];
        self.call("AddPortMapping", &arguments)
    }

    pub fn remove(&self, port: Port, external: u16) -> Result<(), Failure> {
        self.call_on_entry("DeletePortMapping", port, external)
            .map(drop)
    }

    /// Opens an IPv6 port to all sources, or extends the lease of an existing pinhole
    /// (WANIPv6FirewallControl:1 §2.5.3).
    pub fn add_pinhole(&self, port: Port) -> Result<Option<String>, Failure> {
        let arguments = [
            ("RemoteHost", ""),
            ("RemotePort", "0"),
            ("InternalClient", &self.route.own.to_string()),
            ("InternalPort", &port.number.to_string()),
            ("Protocol", &port.transport.number().to_string()),
            ("LeaseTime", &seconds(LEASE).to_string()),
        ];
        match self.call("AddPinhole", &arguments) {
            Ok(values) => Ok(values.parse::<u16>("UniqueID").map(|id| id.to_string())),
            // The firewall is disabled, so no pinhole is needed.
            Err(Failure::Code(702)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    pub fn delete_pinhole(&self, port: Port) -> Result<(), Failure> {
        match self.add_pinhole(port)? {
            Some(id) => self.call("DeletePinhole", &[("UniqueID", &id)]).map(drop),
            None => Ok(()),
        }
    }
}

/// Translates the error codes of both services.
pub fn refusal(failure: Failure) -> MapResult {
    MapResult::Refused(match failure {
        Failure::NoResponse => return MapResult::Unsupported,
        Failure::Code(606 | 703) | Failure::Status(401 | 403) => "it does not allow that".into(),
        Failure::Code(718 | 724 | 728 | 729) => "its ports are mapped to other machines".into(),
        Failure::Code(727) => "it can only forward all ports at once".into(),
        Failure::Code(code) => format!("it returned error {code}"),
        Failure::Status(status) => format!("it responds with HTTP status {status}"),
    })
}
