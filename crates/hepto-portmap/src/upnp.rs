//! Internet Gateway Device of the UPnP forum: a port forward of IPv4 (WANIPConnection), a hole in the firewall of IPv6
//! (WANIPv6FirewallControl).
//!
//! A router is searched for by SSDP, says by HTTP what it can do, and does it by SOAP. Of all addresses that it names we take
//! port and path alone: what is asked is the router, and no other machine.

pub mod description;
pub mod http;
pub mod search;
pub mod soap;
mod xml;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use crate::core::{Answer, LEASE, Mapping, RENEWAL, Way, is_public};
use crate::pcp::seconds;
use crate::udp::Ending;
use description::{Description, Service};
pub use search::SEARCH_PORT;
use search::Search;
use soap::Failure;

/// Ports outside that are tried when other machines have the first ones.
const PORTS: u16 = 8;
/// How long a search in vain counts for the node's IPv6 addresses, which are asked for after that of IPv4.
const IN_VAIN: Duration = Duration::from_secs(20);

/// Errors after which a mapping is requested again without expiry. The standard's is 725; routers also report an invalid
/// argument (402, 600, 601) or a failed action (501).
const LEASE_ERRORS: [u16; 5] = [725, 402, 501, 600, 601];

/// The UPnP client, and what it has discovered.
pub struct Upnp {
    /// By which the owner recognises the node in the router's list.
    name: String,
    /// The router that was found last. It is searched for again when it does not respond.
    known: Option<(IpAddr, Description)>,
    /// The last search, for as long as it has found no service, and when it ended.
    pending: Option<(Search, Instant)>,
    /// The last search received a response after its timeout.
    has_late_response: bool,
    /// The service that has the port forward, and when its lease has to be renewed. Until then it is only checked.
    active: Option<(Service, Instant)>,
}

#[allow(clippy::disallowed_methods)]
impl Upnp {
    /// `name` is shown in the router's list: letters, digits, dots and hyphens.
    pub fn new(name: String) -> Self {
        Upnp {
            name,
            known: None,
            pending: None,
            has_late_response: false,
            active: None,
        }
    }

    /// Becomes readable when a search that has timed out receives a response.
    pub fn search_socket(&self) -> Option<BorrowedFd<'_>> {
        self.pending
            .as_ref()
            .map(|(search, _)| search.socket.as_fd())
    }

    /// Reads that socket. Returns whether the router has responded.
    pub fn receive_late_response(&mut self) -> bool {
        let received = self
            .pending
            .as_mut()
            .is_some_and(|(search, _)| search.receive_late());
        self.has_late_response |= received;
        received
    }

    /// Requests a port, or renews its lease. `ipv4` is the path on which the router is searched for.
    pub fn open(
        &mut self,
        way: &Way,
        ipv4: Option<&Way>,
        port: u16,
        external: u16,
        ending: &Ending,
    ) -> Answer {
        let Some(ipv4) = ipv4 else {
            return Answer::Silent;
        };
        let mut answer = Answer::Silent;
        if let Some(cached) = self.cached(ipv4) {
            answer = self.request(way, &cached, port, external, ending);
            let has_no_service = way.own.is_ipv6() && cached.firewall.is_none();
            if matches!(answer, Answer::Open { .. }) || has_no_service {
                return answer;
            }
        }
        // A router that restarted may serve at another port or path.
        let cached = self.cached(ipv4);
        match self.discover(way, ipv4, ending) {
            Some(found) if Some(&found) != cached.as_ref() => {
                self.request(way, &found, port, external, ending)
            }
            _ => answer,
        }
    }

    fn request(
        &mut self,
        way: &Way,
        described: &Description,
        port: u16,
        external: u16,
        ending: &Ending,
    ) -> Answer {
        let caller = |service| Caller {
            way,
            service,
            cancel: Some(ending),
        };
        let IpAddr::V4(own) = way.own else {
            return match described
                .firewall
                .as_ref()
                .map(|it| caller(it).pinhole(port))
            {
                Some(Ok(_)) => Answer::Open {
                    external: SocketAddr::new(way.own, port),
                    lease: LEASE,
                },
                Some(Err(failure)) => refusal(failure),
                None => Answer::Silent,
            };
        };
        // A router may list connections that it does not use, and accept mappings for them.
        let mut callers: Vec<Caller<'_>> = described.forwards.iter().map(caller).collect();
        if callers.len() > 1 {
            callers.sort_by_cached_key(Caller::rank);
        }
        let mut first_failure = Answer::Silent;
        for caller in callers {
            let is_fresh = |(service, renew_at): &(Service, Instant)| {
                service == caller.service && Instant::now() < *renew_at
            };
            let is_fresh = self.active.as_ref().is_some_and(is_fresh);
            match caller.forward(own, port, external, &self.name, is_fresh) {
                (answer @ Answer::Open { lease, .. }, renewed) => {
                    if renewed {
                        let renew_at = Instant::now() + (lease / 4).min(RENEWAL);
                        self.active = Some((caller.service.clone(), renew_at));
                    }
                    return answer;
                }
                (answer @ Answer::Unconfirmed(_), _) => {
                    self.active = Some((caller.service.clone(), Instant::now()));
                    return answer;
                }
                (answer, _) if first_failure == Answer::Silent => first_failure = answer,
                _ => {}
            }
        }
        first_failure
    }

    /// Deletes a mapping. Returns whether the router has responded. One that is not `confirmed` may be another machine's by now, and
    /// is looked up first.
    pub fn close(
        &mut self,
        mapping: &Mapping,
        confirmed: bool,
        ipv4: Option<&Way>,
        ending: &Ending,
    ) -> bool {
        let way = &mapping.way;
        let described = ipv4.and_then(|ipv4| {
            self.cached(ipv4)
                .or_else(|| self.discover(way, ipv4, ending))
        });
        let Some(described) = described else {
            return false;
        };
        let mut services = match way.own {
            IpAddr::V4(_) => described.forwards,
            IpAddr::V6(_) => Vec::from_iter(described.firewall),
        };
        services.sort_by_key(|service| {
            self.active
                .as_ref()
                .is_none_or(|(active, _)| active != service)
        });
        let mut responded = false;
        for service in &services {
            let caller = Caller {
                way,
                service,
                cancel: None,
            };
            let external = mapping.external.port();
            let is_foreign = |entry: Entry| !entry.is_for(way.own, mapping.port, &self.name);
            let closed = match way.own {
                IpAddr::V4(_)
                    if !confirmed
                        && caller
                            .entry(external)
                            .ok()
                            .flatten()
                            .is_some_and(is_foreign) =>
                {
                    Ok(())
                }
                IpAddr::V4(_) => caller.remove(external),
                IpAddr::V6(_) => caller.fill(mapping.port),
            };
            responded |= closed != Err(Failure::Silent);
            if closed.is_ok() {
                break;
            }
        }
        responded
    }

    fn cached(&self, ipv4: &Way) -> Option<Description> {
        let known = self
            .known
            .as_ref()
            .filter(|(router, _)| *router == ipv4.router);
        known.map(|(_, described)| described.clone())
    }

    /// Searches for the router and reads its descriptions.
    fn discover(&mut self, way: &Way, ipv4: &Way, ending: &Ending) -> Option<Description> {
        self.receive_late_response();
        let has_late_response = std::mem::take(&mut self.has_late_response);
        let pending = self
            .pending
            .take()
            .filter(|(search, _)| search.router == ipv4.router);
        let search = match pending {
            Some((search, _)) if has_late_response => search,
            Some((_, ended)) if way.own.is_ipv6() && ended.elapsed() < IN_VAIN => {
                self.pending = pending;
                return None;
            }
            _ => {
                // The new search needs its port.
                drop(pending);
                Search::run(ipv4, ending).ok()?
            }
        };
        let mut described = Description::default();
        for (port, path) in &search.locations {
            if let Ok(text) = http::get(ipv4, *port, path, ending) {
                described.add(&text, *port, path);
            }
        }
        if described == Description::default() {
            self.pending = Some((search, Instant::now()));
            return None;
        }
        self.known = Some((ipv4.router, described.clone()));
        Some(described)
    }
}

/// Calls the actions of one service.
#[derive(Clone, Copy)]
struct Caller<'a> {
    way: &'a Way,
    service: &'a Service,
    /// With it, a stop of the node aborts queries. Changes are always awaited, so that they can be undone.
    cancel: Option<&'a Ending>,
}

/// An entry of a router's list.
struct Entry {
    /// An address, or on some routers a host name.
    client: String,
    port: Option<u16>,
    description: String,
    /// Seconds; 0 for no expiry.
    lease: Option<u32>,
}

impl Entry {
    fn is_for(&self, own: IpAddr, port: u16, name: &str) -> bool {
        let is_client = self
            .client
            .parse()
            .map_or(self.description == name, |client: IpAddr| client == own);
        is_client && self.port == Some(port)
    }
}

impl Caller<'_> {
    fn call(&self, action: &str, arguments: &[(&str, &str)]) -> Result<soap::Values, Failure> {
        let cancel = self.cancel.filter(|_| action.starts_with("Get"));
        soap::call(self.way, self.service, action, arguments, cancel)
    }

    /// The router's external address; unspecified where it reports none.
    fn external_address(&self) -> Result<Ipv4Addr, Failure> {
        let values = self.call("GetExternalIPAddress", &[])?;
        Ok(values
            .parse("NewExternalIPAddress")
            .unwrap_or(Ipv4Addr::UNSPECIFIED))
    }

    /// Sort key among several services: connected ones first, then those with a public address, then those with any.
    fn rank(&self) -> (bool, bool, bool) {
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

    /// Forwards the first external port that no other machine has to `own`. An existing forward that `is_fresh` is only checked.
    /// Also returns whether the lease was renewed.
    fn forward(
        &self,
        own: Ipv4Addr,
        port: u16,
        wished: u16,
        name: &str,
        is_fresh: bool,
    ) -> (Answer, bool) {
        let address = match self.external_address() {
            Err(Failure::Silent) => return (Answer::Silent, false),
            // A router that fails this query may still forward ports.
            address => address.ok(),
        };
        let open = |external, entry: Option<Entry>| {
            let lease = entry
                .and_then(|entry| entry.lease)
                .filter(|lease| *lease > 0);
            Answer::Open {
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
                Answer::NoPublicAddress((!address.is_unspecified()).then_some(address.into()))
            }
            _ => refusal(failure),
        };
        for external in
            (0..PORTS).map(|more| wished.checked_add(more).unwrap_or_else(|| wished - more))
        {
            let existing = match self.entry(external) {
                Err(_) => return (Answer::Silent, false),
                // Old routers put a new entry in another machine's place.
                Ok(Some(entry)) if !entry.is_for(own.into(), port, name) => continue,
                Ok(Some(entry)) if is_fresh => return (open(external, Some(entry)), false),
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
                    self.remove(external).and_then(|()| add())
                }
                added => added,
            };
            return match added {
                // It may have shortened the lease.
                Ok(_) => (open(external, self.entry(external).ok().flatten()), true),
                Err(Failure::Code(718 | 729)) => continue,
                Err(Failure::Silent) => (Answer::Unconfirmed(external), false),
                Err(failure) => (refused(failure), false),
            };
        }
        (refused(Failure::Code(718)), false)
    }

    /// What the router's list has for a port outside; nothing, too, where it does not tell.
    fn entry(&self, external: u16) -> Result<Option<Entry>, Failure> {
        let external = external.to_string();
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external),
            ("NewProtocol", "UDP"),
        ];
        match self.call("GetSpecificPortMappingEntry", &arguments) {
            // Some routers report a missing entry by empty values.
            Ok(values) => Ok(values.parse("NewInternalClient").map(|client| Entry {
                client,
                port: values.parse("NewInternalPort"),
                description: values
                    .parse("NewPortMappingDescription")
                    .unwrap_or_default(),
                lease: values.parse("NewLeaseDuration"),
            })),
            Err(Failure::Code(_) | Failure::Status(_)) => Ok(None),
            Err(Failure::Silent) => Err(Failure::Silent),
        }
    }

    fn add(
        &self,
        own: Ipv4Addr,
        port: u16,
        external: u16,
        name: &str,
        lease: Duration,
    ) -> Result<soap::Values, Failure> {
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external.to_string()),
            ("NewProtocol", "UDP"),
            ("NewInternalPort", &port.to_string()),
            ("NewInternalClient", &own.to_string()),
            ("NewEnabled", "1"),
            ("NewPortMappingDescription", name),
            ("NewLeaseDuration", &seconds(lease).to_string()),
        ];
        self.call("AddPortMapping", &arguments)
    }

    fn remove(&self, external: u16) -> Result<(), Failure> {
        let external = external.to_string();
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external),
            ("NewProtocol", "UDP"),
        ];
        self.call("DeletePortMapping", &arguments).map(drop)
    }

    /// Lets everyone in to a port of IPv6. For one that is there already this lengthens the lease (WANIPv6FirewallControl:1 §2.5.3).
    fn pinhole(&self, port: u16) -> Result<Option<String>, Failure> {
        let arguments = [
            ("RemoteHost", ""),
            ("RemotePort", "0"),
            ("InternalClient", &self.way.own.to_string()),
            ("InternalPort", &port.to_string()),
            ("Protocol", "17"),
            ("LeaseTime", &seconds(LEASE).to_string()),
        ];
        match self.call("AddPinhole", &arguments) {
            Ok(values) => Ok(values.parse::<u16>("UniqueID").map(|id| id.to_string())),
            // The firewall is off: everyone is let in.
            Err(Failure::Code(702)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    fn fill(&self, port: u16) -> Result<(), Failure> {
        match self.pinhole(port)? {
            Some(id) => self.call("DeletePinhole", &[("UniqueID", &id)]).map(drop),
            None => Ok(()),
        }
    }
}

/// Explains a failure, by the error codes of both services.
fn refusal(failure: Failure) -> Answer {
    Answer::Refused(match failure {
        Failure::Silent => return Answer::Silent,
        Failure::Code(606 | 703) | Failure::Status(401 | 403) => "it does not allow that".into(),
        Failure::Code(718 | 724 | 728 | 729) => "other machines have its ports".into(),
        Failure::Code(727) => "it can only forward all ports at once".into(),
        Failure::Code(code) => format!("it says error {code}"),
        Failure::Status(status) => format!("it responds with HTTP status {status}"),
    })
}
