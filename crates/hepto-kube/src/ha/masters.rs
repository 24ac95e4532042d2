//! Queries about the masters, with failover from this master to the others.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, Client};

use super::member::{Member, MemberList, members};
use crate::Error;
use crate::client::{check_ready, get};
use crate::context::Context;

/// Reaches the configured masters and the etcd members, which differ while masters are replaced.
pub struct Masters {
    context: Context,
    /// The other members, as last listed.
    others: Vec<Member>,
}

impl Masters {
    pub fn new(context: Context) -> Masters {
        let others = Vec::new();
        Masters { context, others }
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

    /// Returns a client for the other configured masters.
    pub fn any_other(&self) -> Client {
        self.context.client_for(self.configured())
    }

    /// Lists the other etcd members from the cluster's Nodes.
    pub async fn list_others(&mut self) -> Result<Vec<Member>, Error> {
        let nodes = Api::<Node>::all(self.any());
        self.others = members(&nodes.list(&ListParams::default()).await?.items);
        self.others
            .retain(|other| other.name != self.context.target.node);
        Ok(self.others.clone())
    }

    /// Returns whether `member` is a voter and its API server is ready.
    pub async fn serves(&self, member: &Member) -> bool {
        match member.api {
            Some(address) if member.is_voter => self.is_ready(address).await,
            _ => false,
        }
    }

    /// Returns the names of the `members` that do not serve.
    pub async fn not_serving(&self, members: &[Member]) -> Vec<String> {
        let mut names = Vec::new();
        for member in members {
            if !self.serves(member).await {
                names.push(member.name.clone());
            }
        }
        names
    }

    /// Returns whether this master's API server is ready.
    pub async fn is_local_serving(&self) -> bool {
        self.is_ready(self.context.target.local_api).await
    }

    /// Returns the masters that are etcd members but whose Node does not show it yet. Only the
    /// local k3s provides this list.
    pub async fn joining(&self) -> Vec<String> {
        let target = &self.context.target;
        let local = self.context.client_for([target.local_api]);
        let Ok(list) = local.request::<MemberList>(get("/db/info")).await else {
            return Vec::new();
        };
        let others = self.others.iter().map(|other| other.name.as_str());
        let known: Vec<&str> = others.chain([target.node.as_str()]).collect();
        list.nodes_except(&known)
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
