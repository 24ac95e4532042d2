//! Maps node names to overlay addresses and back.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hepto_base::name::NodeName;
use hepto_config::VOLUME_PORT;

use crate::clock;
use crate::message::{CallError, Request, Response, Transport};
use crate::wire::remote::Route;
use crate::wire::{self, client};

/// The members of the cluster. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Directory(Arc<Mutex<Vec<(String, IpAddr)>>>);

impl Directory {
    /// Replaces the members. The first entry is this node.
    pub fn set(&self, entries: &[(NodeName, Vec<IpAddr>)]) {
        let members = entries.iter().filter_map(|(name, addresses)| {
            let address = addresses.iter().find(|address| address.is_ipv6());
            Some((name.to_string(), *address.or(addresses.first())?))
        });
        *self.members() = members.collect();
    }

    fn members(&self) -> MutexGuard<'_, Vec<(String, IpAddr)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the address that this node listens on.
    pub(super) fn local_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.members().first()?.1, VOLUME_PORT))
    }

    /// Identifies a peer. The tunnel lets a peer send only from its own derived addresses, so the
    /// source address authenticates it.
    pub(super) fn name_of(&self, source: IpAddr) -> Option<String> {
        let members = self.members();
        let member = members.iter().find(|(_, address)| *address == source);
        member.map(|(name, _)| name.clone())
    }

    pub(super) fn route(&self, node: &str) -> Result<Route, String> {
        let members = self.members();
        let target = members.iter().find(|(name, _)| name == node);
        let route = members.first().zip(target).map(|(local, target)| Route {
            source: local.1,
            address: SocketAddr::new(target.1, VOLUME_PORT),
        });
        route.ok_or_else(|| format!("{node} is not a known member of the cluster"))
    }
}

impl Transport for Directory {
    async fn call(&self, node: &str, request: &Request) -> Result<Response, CallError> {
        let route = self.route(node).map_err(CallError::Failed)?;
        let (mut request, sent) = (request.clone(), clock::local().boot);
        if let Request::Sync(poll) = &mut request {
            poll.time = Some(clock::master_time());
        }
        let response = client::call(route.address, &request).await;
        if let Ok(Response::Report(report)) = &response
            && let Some(time) = report.time
        {
            clock::record(node, time, sent);
        }
        response.map_err(|error| match error {
            wire::Error::Refused => CallError::Refused,
            error => CallError::Failed(error.to_string()),
        })
    }
}
