//! Lets a node's storage take precedence over every other copy of it, as a restored one does.

use std::fs;

use hepto_base::atomic_file;
use hepto_config::Config;
use hepto_config::secret_file::SystemRandom;
use hepto_diagnostic::Diagnostic;
use hepto_k3s::datastore;
use hepto_mesh::core::Succession;
use rand_core::Rng;

use super::{PEER_STORE, RESTORED, restored_at, write_error};

/// Raises the generation of a stopped node above the one that it last published. Repeating this
/// before a start does not count as another restore.
pub fn raise_generation(config: &Config) -> Result<(), Diagnostic> {
    let directory = config.node_directory();
    let peer_store = fs::read(directory.join(PEER_STORE)).unwrap_or_default();
    let succession = Succession {
        cluster: &config.cluster.name,
        master: &config.node.name,
        snapshot: &peer_store,
        agent: None,
        known_generation: 0,
        reachable: 0,
        // Low, so that a takeover of which this storage does not know wins the tie.
        random: SystemRandom.next_u32() >> 12,
    };
    let generation = succession.prepare().1.max(restored_at(config)?);
    let path = directory.join(RESTORED);
    fs::create_dir_all(atomic_file::folder(&path))
        .and_then(|()| atomic_file::write(&path, 0o600, format!("{generation}\n").as_bytes()))
        .map_err(|error| write_error(&path, &error))?;
    // If this is an old copy, agents have seen later revisions. The start reports a defect.
    let database = datastore::path(&directory);
    if database.exists() && datastore::find_defect(&database).is_none() {
        datastore::bump_revision_for(&database, generation)?;
    }
    Ok(())
}
