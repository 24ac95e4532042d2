//! Fixtures of the unit tests.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;

use crate::Authority;
use crate::list::{Entry, Grant, GrantId, Record, Scope, token_digest};

pub const NOW: Timestamp = Timestamp(1_800_000_000);
pub const YEAR: Duration = Duration::from_hours(365 * 24);

pub fn name(text: &str) -> NodeName {
    text.parse().expect("a node name")
}

pub fn authority() -> Authority {
    Authority::new("acides", "key")
}

pub fn grant(id: GrantId, scope: Scope) -> Grant {
    Grant {
        id,
        name: "alice".into(),
        scope,
        public_key: [7; 32],
        token_digest: token_digest("secret"),
        gateways: vec![name("venus")],
        added_by: "root@mars".into(),
        added_at: NOW,
        expires_at: NOW + YEAR,
    }
}

pub fn grant_entry(id: GrantId) -> Entry {
    Entry::new(&Record::Grant(grant(id, Scope::Cluster)), &authority())
}

pub fn removal_entry(id: GrantId) -> Entry {
    Entry::new(&Record::Removal(id), &authority())
}
