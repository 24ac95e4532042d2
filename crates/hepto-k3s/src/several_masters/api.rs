//! The API of this master, or of another one while its own does not answer.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::member::{Listed, Member, Nodes};
use crate::administrator::{Body, Said, ask_at};
use crate::api_request;
use crate::api_target::Target;
use crate::argument::API_PORT;

/// Where nodes are.
pub const NODES: &str = "/api/v1/nodes";

/// The masters, as the config has them.
#[derive(Debug, Clone)]
pub struct Masters {
    /// This one.
    pub target: Target,
    /// Their names, with or without its own.
    pub names: Vec<String>,
    /// A file as `/etc/hosts`, with their addresses.
    pub hosts: PathBuf,
}

/// Whom to ask. All of it blocks, and is to be called inside the node's network.
#[derive(Debug, Clone)]
pub struct Api {
    masters: Masters,
    /// The other members, as they were last seen.
    others: Vec<Member>,
}

impl Api {
    /// Asks these masters.
    pub fn new(masters: Masters) -> Api {
        let others = masters.known();
        Api { masters, others }
    }

    /// Counts on the masters of the config from now on, where the mesh has them.
    pub fn begin_anew(&mut self) {
        self.others = self.masters.known();
    }

    /// This node's name.
    pub fn own(&self) -> &str {
        &self.masters.target.node
    }

    /// The other masters, as the cluster has them now.
    ///
    /// # Errors
    /// A sentence: no API server can be asked.
    pub fn others(&mut self) -> Result<&[Member], String> {
        let nodes: Nodes = match self.ask("GET", NODES, Body::None)? {
            Said::Object(nodes) => nodes,
            Said::Absent | Said::Conflict => Nodes::default(),
        };
        let mut members = nodes.members();
        members.retain(|member| member.name != self.own());
        self.others = members;
        Ok(&self.others)
    }

    /// Asks this master, and while it does not answer each other one.
    ///
    /// # Errors
    /// A sentence: none can be asked. It is this master's.
    pub fn ask<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Body<'_>,
    ) -> Result<Said<T>, String> {
        let credentials = self.masters.target.credentials();
        match ask_at(self.masters.target.api(), &credentials, method, path, body) {
            Err(why) => self.ask_others(method, path, body).map_err(|_| why),
            said => said,
        }
    }

    /// Asks the other masters alone, until one answers.
    ///
    /// # Errors
    /// A sentence: none can be asked.
    pub fn ask_others<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Body<'_>,
    ) -> Result<Said<T>, String> {
        let credentials = self.masters.target.credentials();
        let mut said = Err("no other master is known".to_owned());
        for address in self.others.iter().filter_map(address) {
            said = ask_at(address, &credentials, method, path, body);
            if said.is_ok() {
                break;
            }
        }
        said
    }

    /// Whether another master serves: it has a vote, and its API says that it is ready.
    pub fn serves(&self, member: &Member) -> bool {
        member.has_vote && address(member).is_some_and(|address| self.is_ready(address))
    }

    /// Who is about to be a master: etcd counts on it, and its node does not say so yet. Only this master's own k3s tells.
    pub fn joining(&self) -> Vec<String> {
        let Masters { target, .. } = &self.masters;
        let said = ask_at(
            target.api(),
            &target.credentials(),
            "GET",
            "/db/info",
            Body::None,
        );
        let Ok(Said::Object(listed)) = said else {
            return Vec::new();
        };
        let listed: Listed = listed;
        let others = self.others.iter().map(|other| other.name.as_str());
        let known: Vec<&str> = others.chain([self.own()]).collect();
        listed.beside(&known)
    }

    /// Whether this master's own API says that it is ready.
    pub fn serves_itself(&self) -> bool {
        self.is_ready(self.masters.target.api())
    }

    fn is_ready(&self, address: SocketAddr) -> bool {
        let credentials = self.masters.target.credentials();
        let answer = api_request::get(address, "/readyz", Some(&credentials));
        answer.is_ok_and(|answer| answer.status == 200)
    }
}

impl Masters {
    /// The API of each other one that the mesh has.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        let known = self.known().into_iter();
        known
            .filter_map(|member| Some((member.name.clone(), address(&member)?)))
            .collect()
    }

    /// The other ones, where the mesh has them.
    fn known(&self) -> Vec<Member> {
        let hosts = fs::read_to_string(&self.hosts).unwrap_or_default();
        let others = self.names.iter().filter(|name| **name != self.target.node);
        let member = |name: &String| Member {
            name: name.clone(),
            address: address_of(&hosts, name),
            has_vote: true,
        };
        others.map(member).collect()
    }
}

/// The first address of a name in a text as `/etc/hosts` has it.
fn address_of(hosts: &str, name: &str) -> Option<IpAddr> {
    let mut lines = hosts.lines().filter_map(|line| line.split_once(' '));
    let (address, _) = lines.find(|(_, names)| names.split(' ').any(|it| it == name))?;
    address.parse().ok()
}

fn address(member: &Member) -> Option<SocketAddr> {
    member.address.map(|ip| SocketAddr::new(ip, API_PORT))
}

/// What the API returns of an object that nobody reads.
pub type Unread = Value;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_first_address() {
        let hosts = "# hepto\n127.0.0.1 localhost\n10.98.0.2 marsh\n10.98.0.1 mars\nfd00::1 mars\n";
        assert_eq!(address_of(hosts, "mars"), "10.98.0.1".parse().ok());
        assert_eq!(address_of(hosts, "venus"), None);
    }
}
