//! Restores a master's objects and settings from a snapshot, without any of its credentials.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use hepto_config::secret_file::SystemRandom;
use hepto_config::{Config, former_keys, master_state};
use hepto_diagnostic::Diagnostic;
use hepto_mesh::core::Saved;
use hepto_mesh::identity::Identity;
use rand_core::Rng;
use zeroize::Zeroizing;

use super::{
    Survivors, extract, lock_existing, staging_path, supersede, swap_into_place, write_error,
};
use crate::archive::Contents;

/// What replaces a snapshot's credentials, besides the keys in the config.
pub struct NewKeys {
    /// The master's identity.
    pub identity: Identity,
    /// Its peer store.
    pub peer_store: Saved,
}

impl NewKeys {
    /// Creates the storage of the config's node from a verified snapshot of any master, with one
    /// rename. Returns the new path of the previous storage, which `lock` locks, if there was any.
    pub fn restore<L>(
        &self,
        config: &Config,
        file: &Path,
        mut contents: Contents,
        keys: &[hepto_age::Identity],
        lock: impl FnOnce(&Path) -> Result<L, Diagnostic>,
    ) -> Result<Option<PathBuf>, Diagnostic> {
        let directory = config.node_directory();
        let _lock = lock_existing(&directory, true, lock)?;
        let staging = staging_path(config)?;
        contents.peer_store = Zeroizing::new(self.peer_store.encode());
        // No other machine has run with the new identity.
        contents.metadata.generation = None;
        let result = extract(file, keys, &staging, &contents)
            .and_then(|()| self.replace_credentials(config, &staging, &contents))
            .and_then(|()| swap_into_place(&staging, &directory));
        if result.is_err() {
            // The first error is the one to report.
            let _ = fs::remove_dir_all(&staging);
        }
        result
    }

    fn replace_credentials(
        &self,
        config: &Config,
        staging: &Path,
        contents: &Contents,
    ) -> Result<(), Diagnostic> {
        let mut secrets_key = Zeroizing::new([0; 32]);
        SystemRandom.fill_bytes(&mut secrets_key[..]);
        hepto_k3s::new_keys::reset_server(staging, &secrets_key)?;
        self.identity.create(&staging.join("identity"))?;
        let former = Zeroizing::new(format!(
            "{}\n{}",
            *contents.cluster_key,
            *former_keys::read(staging)
        ));
        let survivors = Survivors {
            peer_store: None,
            reachable: 1,
        };
        let write = || -> std::io::Result<()> {
            atomic_file::remove(&staging.join(master_state::FILE))?;
            former_keys::write(staging, &former)?;
            supersede(config, staging, contents, &survivors)?;
            Ok(rustix::fs::syncfs(File::open(staging)?)?)
        };
        write().map_err(|error| write_error(staging, &error))
    }
}
