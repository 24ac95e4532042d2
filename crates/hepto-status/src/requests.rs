//! The control requests that return a node's reports.

use std::net::IpAddr;

use hepto_base::name::NodeName;
use hepto_cluster_status::ClusterStatus;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::connect;
use hepto_control::{Client, Request, unexpected_response};
use serde::{Deserialize, Serialize};

use crate::report::{PeerStatus, Status};

/// A request for a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StatusRequest {
    /// Returns the status report.
    Status,
    /// Like `Status`, and updates the summary that other nodes receive.
    Summarize,
    /// Queries all nodes.
    ClusterStatus,
    /// Lists the peers.
    Peers,
}

/// The response to a [`StatusRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StatusResponse {
    /// Response to `Status` and `Summarize`.
    Status(Box<Status>),
    /// Response to `ClusterStatus`.
    ClusterStatus(Box<ClusterStatus>),
    /// Response to `Peers`.
    Peers(Vec<PeerStatus>),
}

impl Request for StatusRequest {
    type Response = StatusResponse;
}

/// Extends [`Client`] with the requests for reports.
pub trait StatusClient {
    /// Requests the status report.
    fn status(&mut self) -> anyhow::Result<Status>;

    /// Requests the status of the whole cluster.
    fn cluster_status(&mut self) -> anyhow::Result<ClusterStatus>;

    /// Requests the list of peers.
    fn peers(&mut self) -> anyhow::Result<Vec<PeerStatus>>;
}

impl StatusClient for Client {
    fn status(&mut self) -> anyhow::Result<Status> {
        match self.request(StatusRequest::Status)? {
            StatusResponse::Status(status) => Ok(*status),
            response => Err(unexpected_response(response)),
        }
    }

    fn cluster_status(&mut self) -> anyhow::Result<ClusterStatus> {
        match self.request(StatusRequest::ClusterStatus)? {
            StatusResponse::ClusterStatus(status) => Ok(*status),
            response => Err(unexpected_response(response)),
        }
    }

    fn peers(&mut self) -> anyhow::Result<Vec<PeerStatus>> {
        match self.request(StatusRequest::Peers)? {
            StatusResponse::Peers(peers) => Ok(peers),
            response => Err(unexpected_response(response)),
        }
    }
}

/// Connects to the node and requests its status.
pub fn query_status(run: &RunDirectory) -> anyhow::Result<Status> {
    connect(run)?.status()
}

/// Returns the overlay addresses of all members, starting with the node's own.
pub fn query_members(run: &RunDirectory) -> anyhow::Result<Vec<(NodeName, Vec<IpAddr>)>> {
    let mut client = connect(run)?;
    let mut members = vec![(run.node.parse()?, client.status()?.mesh.addresses)];
    for peer in client.peers()? {
        members.push((peer.name.parse()?, peer.addresses));
    }
    Ok(members)
}
