//! The dynamic DNS section of the status report.

use std::net::IpAddr;

use hepto_base::Seconds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::duration;

/// The DNS name that the node keeps pointing to its public addresses.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DdnsStatus {
    /// `ddns.name`.
    pub name: String,
    /// `ddns.provider`.
    pub provider: String,
    /// Whether a recent DNS lookup has returned the node's addresses, and no update is pending.
    pub up_to_date: bool,
    /// The published addresses. Behind NAT, the IPv4 address may appear only after a DNS lookup.
    pub addresses: Vec<IpAddr>,
    /// Seconds since the last successful update; `null` before the first.
    pub update_age_s: Option<Seconds>,
}

impl DdnsStatus {
    /// The line that `status` shows.
    pub(super) fn text(&self) -> String {
        let mut text = format!("{}: ", self.name);
        text += match (self.up_to_date, self.update_age_s) {
            (true, _) => "up to date",
            (false, Some(_)) => "may be out of date",
            (false, None) => "not updated yet",
        };
        for address in &self.addresses {
            text += &format!(", {address}");
        }
        if let Some(age) = self.update_age_s {
            text += &format!("; updated {} ago", duration(age));
        }
        text
    }
}
