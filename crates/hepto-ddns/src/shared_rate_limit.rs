//! What clients that share a provider's rate limit report to each other.

use std::time::Duration;

use hepto_base::Seconds;
use serde::{Deserialize, Serialize};

/// A client's use of a rate limit. Times are relative, because each client has its own clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The zone if the limit is per zone, and otherwise the provider's host name.
    pub bucket: String,
    /// The age of each request that still counts against a zone's limit.
    pub request_ages: Vec<Seconds>,
    /// What remains of a delay that the provider has demanded.
    pub retry_after: Seconds,
}

impl Usage {
    /// The same usage after `elapsed`.
    pub fn after(&self, elapsed: Duration) -> Usage {
        let ages = self.request_ages.iter();
        Usage {
            bucket: self.bucket.clone(),
            request_ages: ages.map(|age| age.saturating_add(elapsed.into())).collect(),
            retry_after: self.retry_after.duration().saturating_sub(elapsed).into(),
        }
    }

    /// Adds the usage of another client.
    pub fn merge(&mut self, other: &Usage) {
        self.request_ages.extend(&other.request_ages);
        self.retry_after = self.retry_after.max(other.retry_after);
    }

    /// Whether this delays no other client.
    pub fn is_idle(&self) -> bool {
        self.request_ages.is_empty() && self.retry_after == Seconds(0)
    }
}
