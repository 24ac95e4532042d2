//! The requests between nodes.

use hepto_rpc::{Request, access};
use serde::{Deserialize, Serialize};

use crate::list::{Entry, GrantId};

/// Merges entries into a node's list. One of the two nodes must be a master.
#[derive(Serialize, Deserialize)]
pub struct Exchange {
    /// The sender's list.
    pub entries: Vec<Entry>,
    /// The grant that `admin add` has just created. Only its own master takes note of it.
    pub issued: Option<GrantId>,
}

/// The response to an [`Exchange`].
#[derive(Serialize, Deserialize)]
pub struct Merged {
    /// The node's list afterwards.
    pub entries: Vec<Entry>,
    /// Whether that list is on its disk.
    pub is_stored: bool,
}

impl Request for Exchange {
    const RULE: access::Rule = access::ADMIN_EXCHANGE;
    type Response = Merged;
}

/// A gateway forwards a connection from this grant's tunnel. The master responds whether its k3s is
/// ready, and the administrator's TLS stream follows.
#[derive(Serialize, Deserialize)]
pub(crate) struct Forward(pub GrantId);

impl Request for Forward {
    const RULE: access::Rule = access::ADMIN_FORWARD;
    type Response = bool;
}
