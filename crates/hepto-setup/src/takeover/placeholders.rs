//! Keeps the pods of a restored master from starting on empty directories.
//!
//! The kubelet refuses a `local` PersistentVolume without its directory, which is k3s's default. For
//! a `hostPath` one it creates the directory, before any controller could stop the pod.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use hepto_k3s::{datastore, etcd_snapshot, ha};
use hepto_sandbox::disk::{BULK_DIR, VOLUMES};

/// In protobuf, this tag of `HostPathVolumeSource.type` follows the path.
const TYPE_TAG: u8 = 0x12;
const TYPE_VALUE: &[u8] = b"\x11DirectoryOrCreate";

/// Puts a file in the place of each such directory, as a fence does. A restore replaces it.
/// `directory` is `<storage>/<node>`, before the first start.
pub fn block_lost_directories(directory: &Path) -> io::Result<()> {
    let volumes = hepto_sandbox::host_path(directory, Path::new(VOLUMES)).unwrap_or_default();
    let objects: Box<dyn BufRead> = match File::open(etcd_snapshot::restore_path(directory)) {
        // Unlike SQLite, etcd stores each value contiguously.
        Ok(snapshot) => Box::new(BufReader::new(snapshot)),
        // k3s has restored the snapshot, so this is not the first start.
        Err(_) if ha::has_etcd(directory) => return Ok(()),
        Err(_) => {
            let rows = datastore::persistent_volumes(&datastore::path(directory));
            Box::new(io::Cursor::new(rows.map_err(io::Error::other)?))
        }
    };
    let prefix = format!("{VOLUMES}/");
    let bulk_prefix = format!("{BULK_DIR}/");
    let mut previous = Vec::new();
    for part in objects.split(TYPE_TAG) {
        let part = part?;
        if part.starts_with(TYPE_VALUE)
            && let Some((_, relative)) = String::from_utf8_lossy(&previous).rsplit_once(&prefix)
            && let name = relative.strip_prefix(&bulk_prefix).unwrap_or(relative)
            && name.starts_with("pvc-")
            && !name.contains(['/', '\0'])
            && let path = volumes.join(relative)
            && path.try_exists().is_ok_and(|exists| !exists)
        {
            fs::create_dir_all(path.parent().unwrap_or(&volumes))?;
            File::create(path)?.sync_all()?;
        }
        previous = part;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_host_path_volumes_get_a_placeholder() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = hepto_sandbox::host_path(directory.path(), Path::new(VOLUMES)).unwrap();
        let database = volumes.with_file_name("server/db");
        fs::create_dir_all(&database).unwrap();
        fs::create_dir_all(volumes.join("pvc-2_blog_kept")).unwrap();
        let host_paths = [
            "/pvc-1_blog_db",
            "/pvc-2_blog_kept",
            "/pvc-2_blog_kept/../x",
            "/bulk/pvc-4_blog_files",
            "/bulk",
            "",
        ]
        .map(|name| format!("\n\x2b{VOLUMES}{name}\x12\x11DirectoryOrCreate"));
        let local = format!("\n\x2e{VOLUMES}/pvc-3_blog_local\x12\x00");
        fs::write(database.join("restored-etcd"), local + &host_paths.concat()).unwrap();
        for _ in 0..2 {
            block_lost_directories(directory.path()).unwrap();
        }
        assert!(volumes.join("pvc-1_blog_db").is_file());
        assert!(volumes.join("pvc-2_blog_kept").is_dir());
        assert!(volumes.join("bulk/pvc-4_blog_files").is_file());
        assert_eq!(fs::read_dir(volumes).unwrap().count(), 3);
    }
}
