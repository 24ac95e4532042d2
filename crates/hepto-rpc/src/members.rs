//! Maps node names to overlay addresses and back.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use hepto_base::name::NodeName;
use hepto_base::sync::lock;

use crate::{Error, Route};

/// The members of the cluster. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Members(Arc<Mutex<Vec<(NodeName, IpAddr)>>>);

impl Members {
    /// Replaces the members. The first entry is this node.
    pub fn set(&self, entries: &[(NodeName, Vec<IpAddr>)]) {
        let members = entries.iter().filter_map(|(name, addresses)| {
            let address = addresses.iter().find(|address| address.is_ipv6());
            Some((name.clone(), *address.or(addresses.first())?))
        });
        *lock(&self.0) = members.collect();
    }

    /// Returns this node's address; `None` before the first member list.
    pub fn local_address(&self) -> Option<IpAddr> {
        Some(lock(&self.0).first()?.1)
    }

    /// Returns the names of the other nodes, sorted.
    pub fn peers(&self) -> Vec<NodeName> {
        let mut names: Vec<_> = lock(&self.0)
            .iter()
            .skip(1)
            .map(|peer| peer.0.clone())
            .collect();
        names.sort();
        names
    }

    pub(crate) fn name_of(&self, source: IpAddr) -> Option<NodeName> {
        let members = lock(&self.0);
        let member = members.iter().find(|(_, address)| *address == source);
        member.map(|(name, _)| name.clone())
    }

    /// Returns the route to a node, which may be this one.
    pub fn route(&self, node: &str) -> Result<Route, Error> {
        let members = lock(&self.0);
        let target = members.iter().find(|(name, _)| name.as_str() == node);
        let target = target.ok_or_else(|| Error::UnknownNode(node.into()))?.1;
        let source = members[0].1;
        Ok(Route { source, target })
    }
}
