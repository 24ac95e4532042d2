//! What clients that share a provider's rate limit report to each other.

use serde::{Deserialize, Serialize};

/// A client's use of a rate limit. Times are relative, because each client has its own clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The zone if the limit is per zone, and otherwise the provider's host name.
    pub bucket: String,
    /// Seconds since each request that still counts against a zone's limit.
    pub request_ages: Vec<u64>,
    /// Seconds that remain of a delay that the provider has demanded.
    pub retry_after: u64,
}

impl Usage {
    /// The same usage, `seconds` later.
    pub fn after(&self, seconds: u64) -> Usage {
        let ages = self.request_ages.iter();
        Usage {
            bucket: self.bucket.clone(),
            request_ages: ages.map(|age| age.saturating_add(seconds)).collect(),
            retry_after: self.retry_after.saturating_sub(seconds),
        }
    }

    /// Adds the usage of another client.
    pub fn merge(&mut self, other: &Usage) {
        self.request_ages.extend(&other.request_ages);
        self.retry_after = self.retry_after.max(other.retry_after);
    }

    /// Whether this delays no other client.
    pub fn is_idle(&self) -> bool {
        self.request_ages.is_empty() && self.retry_after == 0
    }
}
