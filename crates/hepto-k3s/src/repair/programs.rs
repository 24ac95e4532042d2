//! Damaged programs in `data/<digest>`. k3s verifies them only while it unpacks them, before they
//! reach the disk.

use std::fs::{self, FileType};
use std::path::Path;

use super::files::{entries, has_digest, is_damaged_text, log_damage, remove_tree, rename};
use crate::Error;
use crate::prune_unpacked::is_digest;

/// Removes the damaged versions, which k3s then unpacks again. Hashing takes seconds, so except
/// at boot only missing and emptied programs are found.
pub fn run(data: &Path, is_boot: bool) -> Result<(), Error> {
    for version in entries(&data.join("data"), FileType::is_dir) {
        // k3s may be unpacking into a directory with another name now.
        let is_unpacked = is_digest(&version.file_name().unwrap_or_default().to_string_lossy());
        let bin = version.join("bin");
        let lacks_links = is_boot && !has_cni_links(data, &version);
        if is_unpacked && (lacks_links || !is_intact(&bin, is_boot)) {
            log_damage(&version);
            let trash = version.with_extension("damaged");
            remove_tree(&trash)?;
            rename(&version, ".damaged")?;
            remove_tree(&trash)?;
        }
    }
    Ok(())
}

/// k3s links the CNI plugins into `data/cni` only right after it has unpacked the `current` version.
/// Releases before October 2024 have no such directory, and are unpacked again at each boot.
fn has_cni_links(data: &Path, version: &Path) -> bool {
    let current = fs::read_link(data.join("data/current")).unwrap_or_default();
    if current.file_name() != version.file_name() {
        return true;
    }
    let links = entries(&version.join("bin"), FileType::is_symlink);
    links
        .iter()
        .filter(|link| fs::read_link(link).is_ok_and(|target| target == Path::new("cni")))
        .filter_map(|plugin| plugin.file_name())
        .all(|name| data.join("data/cni").join(name).symlink_metadata().is_ok())
}

fn is_intact(bin: &Path, hash_all: bool) -> bool {
    let Ok(checksums) = fs::read_to_string(bin.join(".sha256sums")) else {
        return bin.join("k3s").exists();
    };
    let has_program = |line: &str| {
        line.split_once(' ').is_some_and(|(digest, name)| {
            let file = bin.join(name.trim());
            let has_content = fs::metadata(&file).is_ok_and(|file| file.len() > 0);
            has_content && !hash_all || has_digest(&file, digest)
        })
    };
    let links = fs::read_to_string(bin.join(".links")).unwrap_or_default();
    let mut links = links
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    !is_damaged_text(checksums.as_bytes())
        && checksums.lines().all(has_program)
        && links.all(|name| bin.join(name).is_symlink())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use hepto_tests::Damage;

    use super::*;
    use crate::acquire::Digest;
    use crate::repair::files::directory_with;

    #[test]
    fn current_version_without_its_cni_links_is_unpacked_again() {
        let version = format!("data/{}", Digest::of(&b"version"[..]).unwrap());
        let data = directory_with(&[
            (&format!("{version}/bin/k3s"), "ELF"),
            ("data/cni/bridge", "ELF"),
        ]);
        let version = data.path().join(version);
        symlink("cni", version.join("bin/bridge")).unwrap();
        symlink(&version, data.path().join("data/current")).unwrap();
        run(data.path(), true).unwrap();
        assert!(version.exists());
        fs::remove_file(data.path().join("data/cni/bridge")).unwrap();
        run(data.path(), true).unwrap();
        assert!(!version.exists());
    }

    #[test]
    fn version_with_a_damaged_file_is_unpacked_again() {
        let digest = |content: &str| Digest::of(content.as_bytes()).unwrap();
        let bin = format!("data/{}/bin", digest("version"));
        let checksums = format!("{}  runc\n{}  empty\n", digest("ELF"), digest(""));
        for damage in Damage::ALL {
            for name in ["runc", ".sha256sums"] {
                let data = directory_with(&[
                    (&format!("{bin}/runc"), "ELF"),
                    (&format!("{bin}/empty"), ""),
                    (&format!("{bin}/.sha256sums"), &checksums),
                    ("data/0a-tmp/bin/.sha256sums", ""),
                ]);
                let versions_after_repair = || {
                    run(data.path(), true).unwrap();
                    entries(&data.path().join("data"), FileType::is_dir).len()
                };
                assert_eq!(versions_after_repair(), 2);
                damage.apply(&data.path().join(&bin).join(name));
                assert_eq!(versions_after_repair(), 1, "{name} {damage:?}");
            }
        }
    }
}
