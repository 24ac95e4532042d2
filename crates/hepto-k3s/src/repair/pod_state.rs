//! What the kubelet and the CNI plugins record about running pods. After a boot there are none, so
//! nothing is lost with these files.

use std::fs::FileType;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::files::{content_matches, entries, is_invalid_json, log_damage};
use crate::Error;
use crate::config_files::remove;

/// Removes the damaged checkpoints in the kubelet's directory. Most of them would make it exit.
pub fn repair_kubelet(kubelet: &Path) -> Result<(), Error> {
    let mut files = entries(kubelet, FileType::is_file);
    files.retain(|file| file.to_string_lossy().ends_with("_state"));
    files.push(kubelet.join("device-plugins/kubelet_internal_checkpoint"));
    for records in entries(&kubelet.join("image_manager"), FileType::is_dir) {
        files.extend(entries(&records, FileType::is_file));
    }
    remove_invalid(&files)
}

/// Removes damaged records, which would block the removal of their pods, and releases all pod
/// addresses: one whose record or container is lost would stay reserved. No pod may be running.
pub fn repair_cni(cni: &Path) -> Result<(), Error> {
    for records in ["flannel", "results"] {
        remove_invalid(&entries(&cni.join(records), FileType::is_file))?;
    }
    for file in entries(&cni.join("networks/cbr0"), FileType::is_file) {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if name.parse::<IpAddr>().is_ok() {
            remove(&file)?;
        }
    }
    Ok(())
}

fn remove_invalid(files: &[PathBuf]) -> Result<(), Error> {
    for file in files {
        if content_matches(file, is_invalid_json) {
            log_damage(file);
            remove(file)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::files::directory_with;

    #[test]
    fn only_damaged_records_and_reserved_addresses_are_removed() {
        for (name, content, is_kept) in [
            ("cpu_manager_state", "{}", true),
            ("cpu_manager_state", "", false),
            (
                "device-plugins/kubelet_internal_checkpoint",
                "{\"a\":\"\0\"}",
                false,
            ),
            ("image_manager/pulled/sha256-0a", "\0\0", false),
            ("pods/1/volumes/saved_state", "", true),
            ("flannel/0a", "{}", true),
            ("results/cbr0-0a-eth0", "{", false),
            ("networks/cbr0/10.42.0.7", "0a", false),
            ("networks/cbr0/fd00::7", "", false),
            ("networks/cbr0/last_reserved_ip.0", "10.42.0.7", true),
        ] {
            let directory = directory_with(&[(name, content)]);
            repair_kubelet(directory.path()).unwrap();
            repair_cni(directory.path()).unwrap();
            assert_eq!(directory.path().join(name).exists(), is_kept, "{name}");
        }
    }
}
