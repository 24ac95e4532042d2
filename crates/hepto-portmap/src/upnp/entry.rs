//! An entry in the router's mapping table, and who it belongs to.

use std::net::IpAddr;

use crate::mapping::Conflict;

/// Starts the description of every node's entries. The node's `cluster.node` name follows.
pub const DESCRIPTION_PREFIX: &str = "hepto-node ";

/// Two DNS labels and a dot.
const MAX_NAME_BYTES: usize = 127;

pub struct Entry {
    /// An address, or on some routers a host name.
    pub client: String,
    pub port: Option<u16>,
    pub description: String,
    /// Seconds; 0 for no expiry.
    pub lease: Option<u32>,
}

impl Entry {
    pub fn is_for(&self, own: IpAddr, port: u16, name: &str) -> bool {
        let is_client = self
            .client
            .parse()
            .map_or(self.description == name, |client: IpAddr| client == own);
        is_client && self.port == Some(port)
    }

    /// Whether a person made it in the router's settings: it never expires, and has a description
    /// that no node writes.
    pub fn is_manual(&self) -> bool {
        let is_foreign =
            !self.description.is_empty() && !self.description.starts_with(DESCRIPTION_PREFIX);
        is_foreign && self.lease == Some(0)
    }

    /// Names the entry's owner. Any device can write a description, so only a plausible node name
    /// is passed on to the log and the status.
    pub fn conflict(&self) -> Conflict {
        let is_name = |name: &&str| {
            let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
            (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_valid)
        };
        let node = self.description.strip_prefix(DESCRIPTION_PREFIX);
        match (node.filter(is_name), self.client.parse()) {
            (Some(name), _) => Conflict::Node(name.to_owned()),
            (None, Ok(address)) => Conflict::Device(address),
            (None, Err(_)) => Conflict::Unspecified,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_names_only_a_plausible_node() {
        let conflict = |client: &str, description: &str| {
            let entry = Entry {
                client: client.into(),
                port: Some(80),
                description: description.into(),
                lease: None,
            };
            entry.conflict()
        };
        let node = conflict("192.168.1.9", "hepto-node acides.happy");
        assert_eq!(node, Conflict::Node("acides.happy".into()));
        for description in ["NAS", "hepto-node ", "hepto-node \x1b[2J"] {
            let device = Conflict::Device([192, 168, 1, 9].into());
            assert_eq!(conflict("192.168.1.9", description), device);
        }
        assert_eq!(conflict("nas.lan", "NAS"), Conflict::Unspecified);
    }
}
