//! The cluster keys that `master takeover --new-keys` has replaced, one on each line.
//!
//! Masters need them to read older backups. They give no access to the mesh or the API.

use std::path::Path;
use std::{fs, io};

use hepto_base::atomic_file;
use zeroize::Zeroizing;

use crate::master_state::MasterState;

/// Relative to `<storage>/<node>`. Snapshots include its directory.
pub const FILE: &str = "etc-rancher/former-cluster-keys";

/// Returns the keys in a node directory, or those that a promoted master has received.
pub fn read(directory: &Path) -> Zeroizing<String> {
    let granted = || {
        Some(
            MasterState::read(directory)
                .ok()?
                .grant?
                .former_keys
                .clone(),
        )
    };
    let text = fs::read_to_string(directory.join(FILE))
        .ok()
        .or_else(granted);
    Zeroizing::new(text.unwrap_or_default())
}

/// Replaces the keys in a node directory.
pub fn write(directory: &Path, keys: &str) -> io::Result<()> {
    let path = directory.join(FILE);
    fs::create_dir_all(atomic_file::folder(&path))?;
    atomic_file::write(&path, 0o600, keys.as_bytes())
}
