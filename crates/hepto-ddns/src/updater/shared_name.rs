//! Support for a name that several nodes take turns to update. The caller decides whose turn it is.

use hepto_base::Timestamp;

use super::Updater;
use crate::address::{Record, Update};
use crate::retry::Failure;

impl Updater {
    /// Forgets what was published, because another node has written `record` since. The next
    /// update is due as soon as the provider's limits permit.
    pub fn invalidate(&mut self, record: Option<Record>) {
        self.state.published = None;
        self.state.is_dirty = true;
        self.state.ipv4 = None;
        self.state.is_ipv4_confirmed = false;
        self.record = record;
        self.mismatch_since = None;
    }

    /// Sets whether to send periodic probes while no peer would report a change of the NAT's
    /// address. They are on by default.
    pub fn set_address_polling(&mut self, is_enabled: bool) {
        self.is_address_polling = is_enabled;
    }

    /// Takes part in an update that another name has started, if it suits this one. The caller
    /// then reports the result to both.
    pub fn join_update(&mut self, update: Update, now: Timestamp) -> bool {
        let joins = now >= self.blocked_until() && self.delayed_target(now) == update.target;
        if joins {
            self.start_attempt(now);
        }
        joins
    }

    /// The failure of the last update.
    pub fn failure(&self) -> Option<&Failure> {
        self.state.failure.as_ref()
    }
}
