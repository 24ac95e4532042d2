//! Background tasks that run once the node is ready.

use hepto_diagnostic::{diagnostic, log, text};

use crate::lifecycle::Lifecycle;
use crate::{Join, Supervisor, config_files, datastore_guard, ha, prune_unpacked};

impl Supervisor {
    /// Starts the tasks that follow each transition to READY.
    pub(super) fn on_ready(&mut self, lifecycle: &Lifecycle) {
        if let Err(error) = datastore_guard::record_ready(&self.settings.directory) {
            log!(WARN, error.diagnostic());
        }
        if let Err(error) = config_files::copy_creation_marker(&self.settings.directory) {
            log!(WARN, error.diagnostic());
        }
        self.record_good(lifecycle.running());
        if self.settings.arguments.is_ha()
            && self.role == self.settings.arguments.role
            && let Err(error) = ha::record_bootstrap(&self.settings.directory, &Join::Implicit)
        {
            let message = text!(k3s_bootstrap_not_recorded);
            log!(WARN, error.diagnostic().with_message(message), %error);
        }
        self.prune();
    }

    /// Removes the unpacked files of old versions in the background.
    fn prune(&self) {
        let directory = self.settings.directory.clone();
        tokio::task::spawn_blocking(move || match prune_unpacked::prune(&directory) {
            Ok(removed) if removed.is_empty() => {}
            Ok(removed) => {
                tracing::info!(gone = ?removed, "removed the files unpacked by earlier versions of k3s")
            }
            Err(error) => log!(WARN, diagnostic!(W_K3S_TIDY), %error),
        });
    }
}
