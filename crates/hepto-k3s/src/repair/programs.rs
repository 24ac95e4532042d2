//! Damaged programs in `data/<digest>`. k3s verifies them only while it unpacks them, before they
//! reach the disk.

use std::fs::{self, FileType};
use std::path::Path;

use super::files::{entries, has_digest, is_damaged_text, log_damage, remove_tree, rename};
use crate::Error;
use crate::prune_unpacked::is_digest;

/// Removes the damaged versions, which k3s then unpacks again. Hashing takes seconds, so without
/// `hash_all` only missing and emptied programs are found.
pub fn run(data: &Path, hash_all: bool) -> Result<(), Error> {
    for version in entries(&data.join("data"), FileType::is_dir) {
        // k3s may be unpacking into a directory with another name now.
        let is_unpacked = is_digest(&version.file_name().unwrap_or_default().to_string_lossy());
        if is_unpacked && !is_intact(&version.join("bin"), hash_all) {
            log_damage(&version);
            let trash = version.with_extension("damaged");
            remove_tree(&trash)?;
            rename(&version, ".damaged")?;
            remove_tree(&trash)?;
        }
    }
    Ok(())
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
    use hepto_tests::Damage;

    use super::*;
    use crate::acquire::Digest;
    use crate::repair::files::directory_with;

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
