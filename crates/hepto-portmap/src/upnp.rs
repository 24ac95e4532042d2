//! UPnP Internet Gateway Device: IPv4 port forwards (WANIPConnection) and IPv6 firewall pinholes
//! (WANIPv6FirewallControl).
//!
//! A router is discovered with SSDP, describes its services over HTTP, and is controlled with SOAP.
//! Only port and path are taken from the URLs that it supplies, so requests always go to the router
//! and never to another machine.

mod actions;
pub mod description;
mod entry;
pub mod http;
pub mod search;
pub mod soap;
mod xml;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use crate::core::Request;
use crate::mapping::{MapResult, Mapping, Route};
use crate::port::Port;
use crate::timers::{LEASE, MAX_RENEWAL_INTERVAL};
use crate::udp::Shutdown;
use actions::{ServiceClient, refusal};
use description::{Description, Service};
pub use entry::DESCRIPTION_PREFIX;
use entry::Entry;
pub use search::SEARCH_PORT;
use search::Search;
use soap::Failure;

/// Time for which a failed search is reused for the IPv6 routes, which are handled after IPv4.
const FAILED_SEARCH_TTL: Duration = Duration::from_secs(20);

/// The UPnP client and its discovery cache.
#[derive(Default)]
pub struct Upnp {
    /// Identifies the node in the router's mapping table.
    name: String,
    /// The most recently discovered router. Discovery is repeated if it does not respond.
    discovered: Option<(IpAddr, Description)>,
    /// The last search and the time it finished, as long as it has found no service.
    pending: Option<(Search, Instant)>,
    /// The last search received a response after its timeout.
    has_late_response: bool,
    /// The service that holds each port forward, and its renewal deadline. Until then the forward
    /// is only checked.
    active: BTreeMap<Port, (Service, Instant)>,
}

#[allow(clippy::disallowed_methods)]
impl Upnp {
    /// `name` is shown in the router's mapping table: letters, digits, dots and hyphens.
    pub fn new(name: String) -> Self {
        Upnp {
            name,
            ..Upnp::default()
        }
    }

    /// Returns the socket that becomes readable when a timed-out search receives a response.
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

    /// Creates or renews a mapping. `ipv4` is the route used for discovery.
    pub fn map(
        &mut self,
        request: &Request,
        ipv4: Option<&Route>,
        shutdown: &Shutdown,
    ) -> MapResult {
        let route = &request.route;
        let Some(ipv4) = ipv4 else {
            return MapResult::Unsupported;
        };
        let mut result = MapResult::Unsupported;
        if let Some(cached) = self.cached(ipv4) {
            result = self.request(request, &cached, shutdown);
            let has_no_service = route.own.is_ipv6() && cached.firewall.is_none();
            if matches!(result, MapResult::Mapped { .. }) || has_no_service {
                return result;
            }
        }
        // A router that restarted may serve at another port or path.
        let cached = self.cached(ipv4);
        match self.discover(route, ipv4, shutdown) {
            Some(found) if Some(&found) != cached.as_ref() => {
                self.request(request, &found, shutdown)
            }
            _ => result,
        }
    }

    fn request(
        &mut self,
        request: &Request,
        description: &Description,
        shutdown: &Shutdown,
    ) -> MapResult {
        let route = &request.route;
        let port = request.port;
        let external = request.external_port;
        let client = |service| ServiceClient {
            route,
            service,
            cancel: Some(shutdown),
        };
        let IpAddr::V4(own) = route.own else {
            return match description
                .firewall
                .as_ref()
                .map(|service| client(service).add_pinhole(port))
            {
                Some(Ok(_)) => MapResult::Mapped {
                    external: SocketAddr::new(route.own, port.number),
                    lease: LEASE,
                },
                Some(Err(failure)) => refusal(failure),
                None => MapResult::Unsupported,
            };
        };
        // A router may list connections that it does not use, and accept mappings for them.
        let mut clients: Vec<ServiceClient<'_>> = description.forwards.iter().map(client).collect();
        if clients.len() > 1 {
            clients.sort_by_cached_key(ServiceClient::rank);
        }
        let mut first_failure = MapResult::Unsupported;
        for client in clients {
            let is_fresh = |(service, renew_at): &(Service, Instant)| {
                service == client.service && Instant::now() < *renew_at
            };
            let is_fresh = self.active.get(&port).is_some_and(is_fresh);
            match client.forward(own, port, external, &self.name, is_fresh) {
                (result @ MapResult::Mapped { lease, .. }, renewed) => {
                    if renewed {
                        let renew_at = Instant::now() + (lease / 4).min(MAX_RENEWAL_INTERVAL);
                        self.active.insert(port, (client.service.clone(), renew_at));
                    }
                    return result;
                }
                (result @ MapResult::Unconfirmed(_), _) => {
                    self.active
                        .insert(port, (client.service.clone(), Instant::now()));
                    return result;
                }
                // The other connections are not in use, so a mapping there would lead nowhere.
                (result @ MapResult::Unavailable(_), _) => return result,
                (result, _) if first_failure == MapResult::Unsupported => first_failure = result,
                _ => {}
            }
        }
        first_failure
    }

    /// Deletes a mapping. Returns whether the router responded. One that is not `confirmed` may
    /// belong to another machine by now, so its owner is checked first. So is that of a fixed port,
    /// for which other machines compete after the router restarts.
    pub fn unmap(
        &mut self,
        mapping: &Mapping,
        confirmed: bool,
        ipv4: Option<&Route>,
        shutdown: &Shutdown,
    ) -> bool {
        let route = &mapping.route;
        let port = mapping.internal();
        let description = ipv4.and_then(|ipv4| {
            self.cached(ipv4)
                .or_else(|| self.discover(route, ipv4, shutdown))
        });
        let Some(description) = description else {
            return false;
        };
        let mut services = match route.own {
            IpAddr::V4(_) => description.forwards,
            IpAddr::V6(_) => description.firewall.into_iter().collect(),
        };
        services.sort_by_key(|service| {
            self.active
                .get(&port)
                .is_none_or(|(active, _)| active != service)
        });
        let mut responded = false;
        for service in &services {
            let client = ServiceClient {
                route,
                service,
                cancel: None,
            };
            let external = mapping.external.port();
            let is_foreign = |entry: Entry| {
                !entry.is_for(route.own, port.number, &self.name)
                    || (port.is_fixed() && entry.is_manual())
            };
            let deleted = match route.own {
                IpAddr::V4(_)
                    if (!confirmed || port.is_fixed())
                        && client
                            .entry(port, external)
                            .ok()
                            .flatten()
                            .is_some_and(is_foreign) =>
                {
                    Ok(())
                }
                IpAddr::V4(_) => client.remove(port, external),
                IpAddr::V6(_) => client.delete_pinhole(port),
            };
            responded |= deleted != Err(Failure::NoResponse);
            if deleted.is_ok() {
                break;
            }
        }
        responded
    }

    fn cached(&self, ipv4: &Route) -> Option<Description> {
        let discovered = self
            .discovered
            .as_ref()
            .filter(|(router, _)| *router == ipv4.router);
        discovered.map(|(_, description)| description.clone())
    }

    /// Searches for the router and reads its descriptions.
    fn discover(
        &mut self,
        route: &Route,
        ipv4: &Route,
        shutdown: &Shutdown,
    ) -> Option<Description> {
        self.receive_late_response();
        let has_late_response = std::mem::take(&mut self.has_late_response);
        let pending = self
            .pending
            .take()
            .filter(|(search, _)| search.router == ipv4.router);
        let search = match pending {
            Some((search, _)) if has_late_response => search,
            Some((_, finished_at))
                if route.own.is_ipv6() && finished_at.elapsed() < FAILED_SEARCH_TTL =>
            {
                self.pending = pending;
                return None;
            }
            _ => {
                // The new search needs the same port.
                drop(pending);
                Search::run(ipv4, shutdown).ok()?
            }
        };
        let mut description = Description::default();
        for (port, path) in &search.locations {
            if let Ok(text) = http::get(ipv4, *port, path, shutdown) {
                description.add(&text, *port, path);
            }
        }
        if description == Description::default() {
            self.pending = Some((search, Instant::now()));
            return None;
        }
        self.discovered = Some((ipv4.router, description.clone()));
        Some(description)
    }
}
