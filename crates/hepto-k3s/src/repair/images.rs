//! Damage in containerd's directory. Its databases, blobs and layers refer to each other, and a
//! pull reuses whatever they list, so they can only be reset together.

use std::fs::{self, File, FileType};
use std::io;
use std::path::{Path, PathBuf};

use hepto_base::{Timestamp, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic, log, text};

use super::files::{entries, has_digest, remove_tree};
use crate::bolt::Database;
use crate::paths::DATA_DIR;
use crate::{Error, config_files, protobuf};

/// containerd's directory, relative to k3s's data directory.
const ROOT: &str = "agent/containerd";
/// Each plugin has a directory with this prefix in it.
const PLUGIN_PREFIX: &str = "io.containerd.";
const METADATA: &str = "io.containerd.metadata.v1.bolt";
const CONTENT: &str = "io.containerd.content.v1.content";
/// Prefix of the directories with what a reset has kept.
const ASIDE_PREFIX: &str = "before-";
/// If the owner has created this file, k3s skips the archives that it lists.
const IMPORT_CACHE: &str = "agent/images/.cache.json";
/// Marker file in the node directory: a reset is requested or unfinished.
const RESET_MARKER: &str = "reset-images";
/// Blobs up to this size, which include manifests and configs, are hashed.
const MAX_HASHED_BYTES: u64 = 64 << 10;
/// An upper bound of the space that file systems count for an inode without data.
const INODE_BYTES: u64 = 16 << 10;

/// Makes the node in `<storage>/<node>` discard its containers and images at its next restart.
///
/// # Errors
/// Fails if the request cannot be written.
pub fn request_image_reset(directory: &Path) -> Result<(), Error> {
    let marker = directory.join(RESET_MARKER);
    atomic_file::write(&marker, 0o644, b"").map_err(|error| Error::file("write", &marker, error))
}

/// Resets containerd if it is damaged, or on request. No container may be running.
pub fn run(directory: &Path, data: &Path) -> Result<(), Error> {
    let root = data.join(ROOT);
    let marker = directory.join(RESET_MARKER);
    let inside = Path::new(DATA_DIR).join(ROOT);
    let reason = if marker.exists() {
        text!(k3s_images_reset_requested)
    } else if let Some(file) = find_damage(&root) {
        request_image_reset(directory)?;
        let path = inside.join(file.strip_prefix(&root).unwrap_or(&file));
        text!(k3s_images_damaged, path = path.display())
    } else {
        return Ok(());
    };
    let aside = format!("{ASIDE_PREFIX}{}", Timestamp::now());
    reset(&root, &root.join(&aside))?;
    let cache = data.join(IMPORT_CACHE);
    if cache.exists() {
        atomic_file::write(&cache, 0o644, b"")
            .map_err(|error| Error::file("write", &cache, error))?;
    }
    let aside = inside.join(aside);
    log!(
        WARN,
        diagnostic!(W_K3S_IMAGES_RESET::log, reason, directory = aside.display())
    );
    config_files::remove(&marker)
}

/// Reports what a reset has kept, because no garbage collection removes it.
pub fn leftovers(data: &Path) -> Option<Diagnostic> {
    let directories = entries(&data.join(ROOT), FileType::is_dir);
    let mut names = directories
        .iter()
        .filter_map(|path| path.file_name()?.to_str());
    let name = names.find(|name| name.starts_with(ASIDE_PREFIX))?;
    let directory = format!("{DATA_DIR}/{ROOT}/{name}");
    Some(diagnostic!(W_K3S_IMAGES_RESET::status, directory))
}

/// Keeps the blobs and their names in `aside`, because they may be an image's only copy.
fn reset(root: &Path, aside: &Path) -> Result<(), Error> {
    for plugin in entries(root, FileType::is_dir) {
        let name = plugin.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(PLUGIN_PREFIX) && name != METADATA && name != CONTENT {
            remove_tree(&plugin)?;
        }
    }
    let move_aside = || -> io::Result<()> {
        fs::create_dir_all(aside)?;
        for name in [METADATA, CONTENT] {
            if root.join(name).exists() {
                fs::rename(root.join(name), aside.join(name))?;
            }
        }
        // The marker may be on another file system.
        Ok(rustix::fs::syncfs(File::open(root)?)?)
    };
    move_aside().map_err(|error| Error::file("write", aside, error))
}

/// Returns the first path that is missing or damaged.
fn find_damage(root: &Path) -> Option<PathBuf> {
    let path = root.join(METADATA).join("meta.db");
    let blobs = root.join(CONTENT).join("blobs/sha256");
    let Some(metadata) = Database::open_verified(&path) else {
        return (path.exists() || blobs.exists()).then_some(path);
    };
    for blob in metadata.list(&["v1", "k8s.io", "content", "blob"]) {
        if let Some(digest) = String::from_utf8_lossy(&blob.key).strip_prefix("sha256:") {
            let file = blobs.join(digest);
            let is_large = fs::metadata(&file).is_ok_and(|file| file.len() > MAX_HASHED_BYTES);
            if !is_large && !has_digest(&file, digest) {
                return Some(file);
            }
        }
    }
    ["overlayfs", "fuse-overlayfs", "native"]
        .into_iter()
        .find_map(|name| {
            let snapshotter = root.join(format!("{PLUGIN_PREFIX}snapshotter.v1.{name}"));
            let is_used = !metadata
                .list(&["v1", "k8s.io", "snapshots", name])
                .is_empty();
            let path = snapshotter.join("metadata.db");
            match Database::open_verified(&path) {
                Some(database) => find_lost_layer(&database, &snapshotter),
                None => (is_used || path.exists()).then_some(path),
            }
        })
}

/// Finds a layer that had data when it was committed, and has none now. A power failure leaves this
/// behind if containerd did not sync.
fn find_lost_layer(database: &Database, snapshotter: &Path) -> Option<PathBuf> {
    database
        .list(&["v1", "snapshots"])
        .iter()
        .find_map(|snapshot| {
            let number = |key| protobuf::integer(&database.get_in(&snapshot.value, key)?);
            let layer = snapshotter
                .join("snapshots")
                .join(number("id")?.to_string());
            // Only committed snapshots have these. They are zigzag-encoded.
            let bytes = number("size")? / 2;
            let inodes = number("inodes")? / 2;
            let had_data = bytes > inodes.saturating_mul(INODE_BYTES);
            (!layer.exists() || had_data && !has_data(&layer).unwrap_or(true)).then_some(layer)
        })
}

/// Stops at the first file with data, so an intact layer costs only a few reads.
fn has_data(layer: &Path) -> io::Result<bool> {
    let mut pending = vec![layer.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_file() && metadata.len() > 0 {
                return Ok(true);
            }
            if metadata.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use hepto_tests::BoltValue::{self, Bucket, Bytes};
    use hepto_tests::{Damage, write_bolt_database};

    use super::*;
    use crate::acquire::Digest;
    use crate::repair::files::directory_with;

    const META_DB: &str = "io.containerd.metadata.v1.bolt/meta.db";
    const LAYER_DB: &str = "io.containerd.snapshotter.v1.overlayfs/metadata.db";
    const PROGRAM: &str = "io.containerd.snapshotter.v1.overlayfs/snapshots/7/fs/program";

    fn digest() -> Digest {
        Digest::of(&b"manifest"[..]).unwrap()
    }

    fn blob() -> String {
        format!("{CONTENT}/blobs/sha256/{}", digest())
    }

    fn nested<'a>(path: &[&'a str], entries: Vec<(&'a str, BoltValue<'a>)>) -> BoltValue<'a> {
        path.iter()
            .rfold(Bucket(entries), |inner, key| Bucket(vec![(*key, inner)]))
    }

    fn data_with_one_image() -> tempfile::TempDir {
        let data = directory_with(&[
            (&format!("{ROOT}/{}", blob()), "manifest"),
            (&format!("{ROOT}/{PROGRAM}"), "ELF"),
            (IMPORT_CACHE, "{}"),
        ]);
        let root = data.path().join(ROOT);
        let key = format!("sha256:{}", digest());
        let namespace = vec![
            ("content", nested(&["blob", &key], Vec::new())),
            ("snapshots", nested(&["overlayfs", "layer"], Vec::new())),
        ];
        write_bolt_database(
            &root.join(META_DB),
            &[("v1", nested(&["k8s.io"], namespace))],
        );
        let layer = vec![
            ("id", Bytes(vec![7])),
            ("inodes", Bytes(vec![4])),
            ("size", Bytes(vec![0x80, 0x80, 0x40])),
        ];
        write_bolt_database(
            &root.join(LAYER_DB),
            &[("v1", nested(&["snapshots", "layer"], layer))],
        );
        data
    }

    #[test]
    fn damaged_database_blob_or_layer_causes_a_reset() {
        let blob = blob();
        let files = [META_DB, LAYER_DB, &blob].into_iter();
        let cases = files.flat_map(|file| Damage::ALL.map(|damage| (file, damage)));
        for (file, damage) in cases.chain([(PROGRAM, Damage::Empty), (PROGRAM, Damage::Missing)]) {
            let data = data_with_one_image();
            let root = data.path().join(ROOT);
            assert_eq!(find_damage(&root), None);
            damage.apply(&root.join(file));
            run(data.path(), data.path()).unwrap();
            assert!(!root.join(METADATA).exists(), "{file} {damage:?}");
            assert_eq!(find_damage(&root), None);
        }
    }

    #[test]
    fn requested_reset_happens_once_and_keeps_the_blobs() {
        let data = data_with_one_image();
        request_image_reset(data.path()).unwrap();
        run(data.path(), data.path()).unwrap();
        let left = entries(&data.path().join(ROOT), FileType::is_dir);
        assert!(matches!(&left[..], [aside] if aside.join(blob()).exists()));
        assert_eq!(fs::read(data.path().join(IMPORT_CACHE)).unwrap(), b"");
        assert!(!data.path().join(RESET_MARKER).exists());
    }
}
