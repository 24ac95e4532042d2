//! Cluster reset: one master continues alone after the quorum is lost for good.

use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_k3s::lifecycle::Event;
use hepto_k3s::{State, cluster_reset, ha};
use hepto_mesh::record::Datastore;

use super::super::core::OtherMaster;
use super::Workload;

impl Workload {
    /// Requests a cluster reset from this master's data. When the other masters return, they move
    /// their own data aside and join.
    ///
    /// # Errors
    /// `E-RECOVER-ROLE` on a node that is not a master with etcd data. `E-RECOVER-PAUSED` while k3s
    /// is paused or disabled. `E-RECOVER-REACHED` if another master serves.
    /// The command has already checked the voters that do not.
    pub fn recover(&mut self, config: &Config, others: &[OtherMaster]) -> Result<(), Diagnostic> {
        let directory = config.node_directory();
        if !config.is_master() || !ha::has_etcd(&directory) {
            return Err(diagnostic!(E_RECOVER_ROLE));
        }
        if matches!(
            self.lifecycle.state(),
            State::Off | State::Pausing | State::Paused
        ) {
            return Err(diagnostic!(E_RECOVER_PAUSED));
        }
        let reachable = others
            .iter()
            .filter(|other| other.is_live && other.datastore == Datastore::Serving);
        let reachable: Vec<&str> = reachable.map(|other| other.name.as_str()).collect();
        if !reachable.is_empty() {
            let masters = reachable.join(", ");
            return Err(diagnostic!(E_RECOVER_REACHED, masters));
        }
        let reset_times = others.iter().map(|other| other.reset_at);
        let latest = reset_times.fold(self.reset_at(), Timestamp::max);
        let reset_at = Timestamp::now().max(latest + Duration::from_secs(1));
        cluster_reset::request(&directory, reset_at)?;
        log!(WARN, diagnostic!(W_K3S_RECOVERS));
        self.lifecycle.handle(Instant::now(), Event::ResetRequested);
        Ok(())
    }
}
