//! Reads and changes etcd's member list, through the JSON gateway of the local member.
//!
//! The gateway responds only once that member votes and has had a quorum.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use kube::Client;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::client::{self, Https, Route, within};
use crate::{Credentials, Error};

/// Without a quorum, etcd would respond only after its own, longer timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member, as the gateway or etcd's database encodes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct EtcdMember {
    /// It changes with each join.
    #[serde(alias = "ID", deserialize_with = "integer")]
    pub id: u64,
    /// `<node>-<8 digits>`; empty before the member's first start.
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    /// A learner receives the data, but does not vote.
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

impl EtcdMember {
    /// Returns the node's name, or `None` before the member's first start.
    pub fn node(&self) -> Option<&str> {
        Some(self.name.rsplit_once('-')?.0)
    }

    /// Returns the node's address in the overlay.
    pub fn address(&self) -> Option<IpAddr> {
        let authority = self.peer_urls.first()?.strip_prefix("https://")?;
        Some(authority.parse::<SocketAddr>().ok()?.ip())
    }
}

/// The gateway writes 64-bit integers as strings.
fn integer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    number.ok_or_else(|| D::Error::custom("not an unsigned integer"))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberListResponse {
    members: Vec<EtcdMember>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StatusResponse {
    #[serde(deserialize_with = "integer")]
    leader: u64,
}

/// A client for the local member.
#[derive(Clone)]
pub struct EtcdClient(pub(crate) Client);

impl EtcdClient {
    /// Opens no connection yet. Call it inside a runtime in the node's network namespace.
    pub fn new(gateway: SocketAddr, credentials: Credentials) -> EtcdClient {
        let route = Route::Fixed(vec![gateway]);
        EtcdClient(client::new(Https::new(credentials), route))
    }

    /// Returns the current members. It fails without a quorum.
    pub async fn members(&self) -> Result<Vec<EtcdMember>, Error> {
        let body = json!({ "linearizable": true });
        let response: MemberListResponse = self
            .call("cluster/member/list", &body, READ_TIMEOUT)
            .await?;
        Ok(response.members)
    }

    /// Returns the ID of the leader, or 0 if there is none.
    pub async fn leader(&self) -> Result<u64, Error> {
        let response: StatusResponse = self
            .call("maintenance/status", &json!({}), READ_TIMEOUT)
            .await?;
        Ok(response.leader)
    }

    /// Gives a learner its vote. etcd refuses until that has nearly caught up, but does not check
    /// that it is still online.
    pub async fn promote(&self, id: u64) -> Result<(), Error> {
        self.change("cluster/member/promote", "ID", id).await
    }

    /// Removes a member. etcd refuses if the others would have no quorum.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        self.change("cluster/member/remove", "ID", id).await
    }

    /// Makes this voter the leader. Only the leader accepts the request.
    pub async fn transfer_leadership(&self, id: u64) -> Result<(), Error> {
        self.change("maintenance/transfer-leadership", "targetID", id)
            .await
    }

    async fn change(&self, method: &str, field: &str, id: u64) -> Result<(), Error> {
        let body = json!({ field: id.to_string() });
        self.call::<IgnoredAny>(method, &body, WRITE_TIMEOUT)
            .await?;
        Ok(())
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<T, Error> {
        let request = Request::post(format!("/v3/{method}"))
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_string().into_bytes());
        let request = request.map_err(kube::Error::HttpError)?;
        within(timeout, self.0.request(request)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_and_database_encode_the_same_member() {
        let id = 16_027_372_034_234_170_115_u64;
        let urls = ["https://[fd00::7]:2380"];
        let encodings = [
            json!({ "ID": id.to_string(), "name": "big-venus-1a2b3c4d", "peerURLs": urls }),
            json!({ "id": id, "name": "big-venus-1a2b3c4d", "peerURLs": urls }),
        ];
        for json in encodings {
            let member: EtcdMember = serde_json::from_value(json).unwrap();
            assert_eq!(member.id, id);
            assert_eq!(member.node(), Some("big-venus"));
            assert_eq!(member.address(), "fd00::7".parse().ok());
            assert!(!member.is_learner);
        }
    }

    #[test]
    fn unstarted_member_has_only_an_address() {
        let json = json!({ "ID": "3", "peerURLs": ["https://10.98.0.1:2380"], "isLearner": true });
        let member: EtcdMember = serde_json::from_value(json).unwrap();
        assert_eq!(member.node(), None);
        assert_eq!(member.address(), "10.98.0.1".parse().ok());
        assert!(member.is_learner);
    }
}
