//! An entry of the member list.

use serde_json::{Value, json};

/// A learner or a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: String,
    /// `None` before its first start.
    pub name: Option<String>,
    pub is_learner: bool,
}

impl Member {
    /// Derives the ID from the hexadecimal suffix of the member name.
    pub fn id(&self) -> u64 {
        let digits = self.name.as_ref().and_then(|name| name.rsplit_once('-'));
        let number = digits.and_then(|(_, digits)| u64::from_str_radix(digits, 16).ok());
        number.unwrap_or_default()
    }

    /// Returns the fields other than the ID. As in etcd, empty and false values are omitted.
    pub fn to_json(&self) -> Value {
        let mut json = json!({});
        if let Some(address) = self.address() {
            json["peerURLs"] = json!([format!("https://{address}:2380")]);
        }
        if let Some(name) = &self.name {
            json["name"] = name.as_str().into();
        }
        if self.is_learner {
            json["isLearner"] = true.into();
        }
        json
    }

    fn address(&self) -> Option<std::net::Ipv4Addr> {
        let hosts = std::fs::read_to_string("/etc/hosts").ok()?;
        hosts.lines().find_map(|line| {
            let mut words = line.split_whitespace();
            let address = words.next()?.parse().ok()?;
            words.any(|name| name == self.node).then_some(address)
        })
    }
}
