//! The requests between nodes.

use hepto_config::master_state::{Grant, MasterList};
use hepto_diagnostic::Diagnostic;
use hepto_rpc::{Request, access};
use serde::{Deserialize, Serialize};

use crate::survey::NodeState;

/// Offers the sender's lists. The response has the receiver's, from before it verifies them.
#[derive(Serialize, Deserialize)]
pub struct Exchange {
    pub lists: Vec<MasterList>,
}

impl Request for Exchange {
    const RULE: access::Rule = access::MASTERS_EXCHANGE;
    type Response = Exchange;
}

/// Queries a node's role.
#[derive(Serialize, Deserialize)]
pub struct QueryRole {}

impl Request for QueryRole {
    const RULE: access::Rule = access::MASTERS_QUERY;
    type Response = NodeState;
}

/// Delivers what a master needs.
#[derive(Serialize, Deserialize)]
pub struct Deliver {
    pub grant: Grant,
}

impl Request for Deliver {
    const RULE: access::Rule = access::MASTERS_GRANT;
    type Response = Result<(), Diagnostic>;
}
