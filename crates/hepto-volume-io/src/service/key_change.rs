//! Replaces the keys of this node's repositories after the cluster key has changed.

use std::io;

use hepto_config::Config;
use hepto_restic::Store;
use hepto_volume::core::node::Saved;
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::model::{Assignment, VolumeId};
use hepto_volume::system::now;

use super::error::{Error, Result};
use super::repositories;
use super::state_file::{self, Stored, state_directory};
use super::worker_runner::Runner;
use crate::worker::store::Operation;

/// Makes a stopped node request new keys for all its volumes when it starts.
pub fn expire_keys(config: &Config) -> io::Result<()> {
    let directory = config.node_directory();
    let file = state_file::of(&directory);
    let mut state = file
        .read()
        .map_err(io::Error::other)?
        .unwrap_or_else(|| Stored {
            node: Saved::after_loss(now().wall),
            ..Stored::default()
        });
    // The state also lists the repositories on a disk that is unplugged now.
    let store = Store::new(&config.backup.directory, 0);
    let names = store.volumes().unwrap_or_default();
    let stored = names.iter().filter_map(|name| {
        serde_json::from_value::<Assignment>(store.info(name).ok()?.metadata.extra).ok()
    });
    state.node.expire_keys(stored.collect());
    create_private_directory(&state_directory(&directory))?;
    file.save(&state)
}

/// Encrypts the volume's repository with new keys, if this node has one.
pub fn rekey(runner: &Runner<'_>, volume: VolumeId) -> Result<()> {
    let shared = runner.shared;
    let store = &shared.settings.store;
    if store.offered > 0 {
        repositories::require_readable(shared)?;
    }
    if !store.directory.join(volume.to_string()).exists() {
        return Ok(());
    }
    let change = shared.state().node.key_change(volume).cloned();
    let operation = Operation::Rekey(change.ok_or(Error::NoPassword)?);
    runner.store::<()>(operation, &mut || ())?;
    tracing::info!(%volume, "encrypted a backup repository with new keys");
    repositories::refresh(shared, volume);
    Ok(())
}
