//! Programs that take precedence over the ones bundled with k3s.
//!
//! k3s puts `data/cni` first in the `PATH` of kubelet and containerd, before its own `bin` and
//! `bin/aux` (`stageAndRun` in its cmd/k3s). It leaves unknown files in that directory alone, also
//! on an upgrade.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use hepto_diagnostic::{diagnostic, log};
use hepto_sandbox as sandbox;

use crate::Error;
use crate::paths::{DATA_DIR, host_path};

/// Relative to k3s's data directory.
const DIRECTORY: &str = "data/cni";
/// `prefer-bundled-bin` is meant for iptables, but also selects BusyBox's versions of these. Its
/// `mount` runs no helper such as `mount.nfs`, and its `modprobe` reads no module that is
/// compressed with zstd.
const HOST_PROGRAMS: [&str; 2] = ["mount", "modprobe"];
/// The program that mounts a container's root file system.
const SHIM: &str = "containerd-shim-runc-v2";
/// The start of a wrapper that we may replace.
const WRAPPER_HEADER: &str = "#!/bin/sh\n# Written by hepto-node";

/// Updates the overrides in a node's directory. Files that somebody else put there are kept. A
/// failure, such as a full disk, is only logged: k3s runs without them.
pub(crate) fn prepare(directory: &Path) {
    let overrides = host_path(directory, DATA_DIR).join(DIRECTORY);
    let wraps_shim = sandbox::disk::reserves_by_group(directory);
    if let Err(error) = update(&overrides, wraps_shim, sandbox::find_program) {
        log!(WARN, diagnostic!(W_K3S_PATH), %error);
    }
}

fn update(
    overrides: &Path,
    wraps_shim: bool,
    find_on_host: impl Fn(&str) -> Option<PathBuf>,
) -> Result<(), Error> {
    fs::create_dir_all(overrides).map_err(|error| Error::file("create", overrides, error))?;
    for name in HOST_PROGRAMS {
        update_link(&overrides.join(name), find_on_host(name))?;
    }
    let setpriv = if wraps_shim {
        find_on_host("setpriv")
    } else {
        None
    };
    update_wrapper(&overrides.join(SHIM), setpriv)
}

/// Without a `target` the bundled program is used.
fn update_link(link: &Path, target: Option<PathBuf>) -> Result<(), Error> {
    let current = match fs::read_link(link) {
        // Not a symbolic link, so not ours.
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(()),
        current => current.ok(),
    };
    if current == target {
        return Ok(());
    }
    atomic_file::remove(link)
        .and_then(|()| target.map_or(Ok(()), |target| symlink(target, link)))
        .map_err(|error| Error::file("link", link, error))
}

/// overlayfs writes with the credentials of the process that mounted it. So the shim must not be in
/// the group that may use the disk's reserved blocks, or every container could.
fn update_wrapper(path: &Path, setpriv: Option<PathBuf>) -> Result<(), Error> {
    if fs::read(path).is_ok_and(|content| !content.starts_with(WRAPPER_HEADER.as_bytes())) {
        return Ok(());
    }
    let updated = match setpriv {
        Some(setpriv) => {
            // Without the first entry of PATH, which is this directory, the name resolves to the
            // real shim.
            let script = format!(
                "{WRAPPER_HEADER}: keeps containers out of the disk space that is reserved for k3s.\n\
                 export PATH=\"${{PATH#*:}}\"\nexec {} --clear-groups {SHIM} \"$@\"\n",
                setpriv.display()
            );
            atomic_file::write(path, 0o755, script.as_bytes())
        }
        None => atomic_file::remove(path),
    };
    updated.map_err(|error| Error::file("write", path, error))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn links_follow_the_host() {
        let overrides = tempfile::tempdir().unwrap();
        let link = |name: &str| fs::read_link(overrides.path().join(name)).ok();
        update(overrides.path(), false, |name| {
            Some(Path::new("/bin").join(name))
        })
        .unwrap();
        assert_eq!(link("mount"), Some("/bin/mount".into()));
        assert_eq!(link("modprobe"), Some("/bin/modprobe".into()));
        let other_host = |name: &str| (name == "mount").then(|| "/usr/bin/mount".into());
        update(overrides.path(), false, other_host).unwrap();
        assert_eq!(link("mount"), Some("/usr/bin/mount".into()));
        assert_eq!(link("modprobe"), None);
    }

    #[test]
    fn foreign_files_are_kept() {
        let overrides = tempfile::tempdir().unwrap();
        let paths = ["mount", SHIM].map(|name| overrides.path().join(name));
        for path in &paths {
            fs::write(path, "theirs").unwrap();
        }
        for wraps_shim in [true, false] {
            update(overrides.path(), wraps_shim, |_| Some("/bin/true".into())).unwrap();
            for path in &paths {
                assert_eq!(fs::read_to_string(path).unwrap(), "theirs");
            }
        }
    }

    #[test]
    fn as_root_wrapper_runs_the_next_shim_without_groups() {
        let root = tempfile::tempdir().unwrap();
        let overrides = root.path().join("cni");
        let bundled = root.path().join("bin");
        fs::create_dir(&bundled).unwrap();
        symlink(sandbox::find_program("grep").unwrap(), bundled.join(SHIM)).unwrap();
        update(&overrides, true, sandbox::find_program).unwrap();
        let output = Command::new(sandbox::find_program("setpriv").unwrap())
            .args(["--groups=7", "/bin/sh"])
            .arg(overrides.join(SHIM))
            .args(["^Groups:", "/proc/self/status"])
            .env(
                "PATH",
                std::env::join_paths([&overrides, &bundled]).unwrap(),
            )
            .output()
            .unwrap();
        let groups = String::from_utf8_lossy(&output.stdout);
        assert_eq!(groups.trim(), "Groups:", "{output:?}");

        update(&overrides, false, sandbox::find_program).unwrap();
        assert!(!overrides.join(SHIM).exists());
    }
}
