//! Queries about the masters, with failover from this master to the others.

use std::net::SocketAddr;

use kube::Client;

use super::{EtcdClient, EtcdMember};
use crate::client::check_ready;
use crate::context::Context;

/// Reaches the configured masters and the etcd members, which differ while masters are replaced.
pub struct Masters {
    context: Context,
    etcd: EtcdClient,
    /// The other members, as last listed.
    others: Vec<Member>,
}

/// Another master.
#[derive(Debug, Clone)]
struct Member {
    name: String,
    /// Its API server on the overlay. A learner has none yet.
    api: Option<SocketAddr>,
}

impl Masters {
    /// Until etcd has responded, the configured masters count as its members.
    pub fn new(context: Context, etcd: EtcdClient) -> Masters {
        let others = context.state.read(|state| {
            let others = state.other_masters().map(|master| Member {
                name: master.name.to_string(),
                api: master.api,
            });
            others.collect()
        });
        Masters {
            context,
            etcd,
            others,
        }
    }

    /// Returns a client that tries this master, and then each of the others.
    pub fn any(&self) -> Client {
        let mut endpoints = vec![self.context.target.local_api];
        let members = self.others.iter().filter_map(|member| member.api);
        for endpoint in self.configured().into_iter().chain(members) {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        self.context.client_for(endpoints)
    }

    /// Reads etcd's members again. Returns whether this master serves: its etcd has a quorum, and
    /// its API server is ready.
    pub async fn refresh(&mut self) -> bool {
        let Ok(members) = self.etcd.members().await else {
            return false;
        };
        let own = Some(self.context.target.node.as_str());
        let others = members.iter().filter(|member| member.node() != own);
        self.others = others.map(|member| self.member(member)).collect();
        self.is_ready(self.context.target.local_api).await
    }

    /// Returns whether another member has this name.
    pub fn has_member(&self, name: &str) -> bool {
        self.others.iter().any(|member| member.name == name)
    }

    /// Returns the number of other members.
    pub fn other_count(&self) -> usize {
        self.others.len()
    }

    /// Returns the names of the other members that do not serve.
    pub async fn not_serving(&self) -> Vec<String> {
        let mut names = Vec::new();
        for member in &self.others {
            match member.api {
                Some(address) if self.is_ready(address).await => {}
                _ => names.push(member.name.clone()),
            }
        }
        names
    }

    /// All masters have their API server on the same port.
    fn member(&self, member: &EtcdMember) -> Member {
        let port = self.context.target.local_api.port();
        let address = if member.is_learner {
            None
        } else {
            member.address()
        };
        Member {
            name: member.node().unwrap_or("a new master").to_owned(),
            api: address.map(|address| SocketAddr::new(address, port)),
        }
    }

    async fn is_ready(&self, address: SocketAddr) -> bool {
        let client = self.context.client_for([address]);
        check_ready(&client).await.is_ok()
    }

    /// Returns the API servers of the other configured masters, the live ones first.
    fn configured(&self) -> Vec<SocketAddr> {
        self.context.state.read(|state| {
            let mut masters: Vec<_> = state.other_masters().collect();
            masters.sort_by_key(|master| !master.is_live);
            masters.iter().filter_map(|master| master.api).collect()
        })
    }
}
