//! Passes the volumes of a replaced master to a new node on its machine. The master cannot upload
//! its last writes itself, because its successor has its identity.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use hepto_config::Config;
use hepto_control::state::{MOVED_MARKER, has_started_k3s};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_sandbox::disk::BULK_RECORD;
use hepto_volume::directory_identity::create_private_directory;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::state_file::{self, Stored, state_directory};

/// Where a node directory has its volumes, without and with `limits.disk`. With the record, the next
/// start fetches those on the bulk disk.
const VOLUME_PATHS: [&str; 3] = ["rancher/storage", "disk.img", BULK_RECORD];

/// Gives a new agent the volumes of a replaced master of its cluster in the same storage.
pub fn inherit_volumes(config: &Config) -> Result<(), Diagnostic> {
    if config.k3s.is_none() || config.is_master() || has_started_k3s(&config.node_directory()) {
        return Ok(());
    }
    for master in config.cluster.masters.iter() {
        let old = config.node.storage.join(master.as_str());
        let cluster = fs::read_to_string(old.join("cluster")).unwrap_or_default();
        if old.join(MOVED_MARKER).exists()
            && cluster.trim() == config.cluster.name.as_str()
            && let Err(error) = move_volumes(&old, &config.node_directory())
        {
            return Err(diagnostic!(E_TAKEOVER_VOLUMES, path = old.display(), error));
        }
    }
    Ok(())
}

/// Moves the volumes between two node directories, if `from` has volume state. It never overwrites
/// a volume, and can be repeated after a crash. Neither node may be running.
fn move_volumes(from: &Path, to: &Path) -> io::Result<()> {
    let old = state_file::of(from);
    let Some(stored) = old.read().map_err(io::Error::other)? else {
        return Ok(());
    };
    create_private_directory(&to.join("rancher"))?;
    create_private_directory(&state_directory(to))?;
    for path in VOLUME_PATHS {
        match renameat_with(
            CWD,
            from.join(path),
            CWD,
            to.join(path),
            RenameFlags::NOREPLACE,
        ) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    let node = stored.node.into_inherited();
    state_file::of(to).save(&Stored {
        node,
        ..Stored::default()
    })?;
    tracing::info!(from = %from.display(), "moved a replaced master's volumes to this node");
    old.remove()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn move_never_overwrites_and_resumes_after_a_failure() {
        let storage = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| storage.path().join(name));
        for directory in [&old.join("rancher/storage/a"), &state_directory(&old), &new] {
            fs::create_dir_all(directory).unwrap();
        }
        state_file::of(&old).save(&Stored::default()).unwrap();
        fs::write(old.join(BULK_RECORD), "/mnt/large/acides.old").unwrap();
        let image = new.join("disk.img");
        fs::write(old.join("disk.img"), "old").unwrap();
        fs::write(&image, "new").unwrap();
        assert!(move_volumes(&old, &new).is_err());
        assert_eq!(fs::read(&image).unwrap(), b"new");
        fs::remove_file(&image).unwrap();
        for _ in 0..2 {
            move_volumes(&old, &new).unwrap();
            assert_eq!(fs::read(&image).unwrap(), b"old");
            assert!(new.join(BULK_RECORD).exists());
            assert!(new.join("rancher/storage/a").is_dir());
            assert_eq!(
                [&old, &new].map(|node| state_file::of(node).path().exists()),
                [false, true]
            );
        }
    }
}
