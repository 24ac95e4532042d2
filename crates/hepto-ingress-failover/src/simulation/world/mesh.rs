//! What each node learns from the mesh, and how late.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Ipv4, Network};

use super::World;
use crate::{Inputs, Member};

/// Time until the mesh notices that a peer is gone.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Time until peers have observed a new address, and until an observation expires.
const OBSERVATION_DELAY: Duration = Duration::from_secs(15);
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(40);

impl World {
    pub(super) fn update_mesh(&mut self, index: usize) {
        let home = self.home(index);
        let mut is_observed = false;
        for other in 0..self.nodes.len() {
            if other != index && self.is_connected(index, other) {
                is_observed |= self.home(other) != home;
                let ipv4 = self.nodes[other]
                    .reported
                    .map(|(address, _)| IpAddr::V4(address));
                let addresses = ipv4
                    .into_iter()
                    .chain(self.internet.ipv6(other).map(IpAddr::V6));
                self.nodes[index]
                    .contacts
                    .insert(other, (self.now, addresses.collect()));
            }
        }
        let address = self.internet.ipv4(home);
        let now = self.now;
        let has_upnp = self.internet.homes[home].has_upnp;
        let reported = &mut self.nodes[index].reported;
        reported.take_if(|(_, at)| now >= *at + OBSERVATION_TIMEOUT);
        let is_noticed =
            reported.is_none_or(|(old, at)| old == address || now >= at + OBSERVATION_DELAY);
        if (has_upnp || is_observed) && is_noticed {
            *reported = Some((address, now));
        }
    }

    pub(super) fn inputs(&self, index: usize) -> Inputs {
        let member = |(&other, (at, addresses)): (&usize, &(Timestamp, Vec<IpAddr>))| {
            let is_live = self.now < *at + LIVENESS_TIMEOUT;
            Member {
                name: self.nodes[other].mesh_name(),
                is_live,
                home: Some(self.home(other)).filter(|home| is_live && *home != self.home(index)),
                addresses: addresses.clone(),
            }
        };
        let members: Vec<Member> = self.nodes[index].contacts.iter().map(member).collect();
        Inputs {
            network: Network {
                ipv4: Some(Ipv4::Source),
                ipv6: self.internet.ipv6(index).into_iter().collect(),
                reported: self.nodes[index]
                    .reported
                    .iter()
                    .map(|(address, _)| *address)
                    .collect(),
                has_remote_peer: members.iter().any(|member| member.home.is_some()),
            },
            is_behind_cgnat: self.internet.homes[self.home(index)].is_behind_cgnat,
            members,
            node_name: self.nodes[index]
                .own_name
                .as_ref()
                .map(|(_, client)| client.usage(self.now)),
        }
    }
}
