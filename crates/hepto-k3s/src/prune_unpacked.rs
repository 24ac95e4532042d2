//! Prunes what k3s unpacks to `data/<digest>`, about 280 MB for every version that has run.
//!
//! k3s never removes these. Its links `current` and `previous` point to the last two unpacked
//! versions, and `cni/` to the plugins of the last. Link targets are kept, and so is any directory
//! from which a process runs: a pod's shim belongs to the version that started it. If too much is
//! removed, that k3s unpacks it again at its next start.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use crate::paths::{DATA_DIR, host_path};

/// Symlinks that k3s maintains.
const LINKS: [&str; 2] = ["current", "previous"];
/// k3s locks this file while it unpacks.
const LOCK: &str = ".lock";

/// Removes unused versions and returns their paths. Does nothing while k3s is unpacking.
///
/// # Errors
/// Fails on a disk error.
pub fn prune(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let data = host_path(directory, DATA_DIR).join("data");
    let Ok(lock) = File::open(data.join(LOCK)) else {
        return Ok(Vec::new());
    };
    let Ok(_unpacking) = Flock::lock(lock, FlockArg::LockExclusiveNonblock) else {
        return Ok(Vec::new());
    };
    let mut needed = linked(&data);
    // Without any link, the current version is unknown.
    if needed.is_empty() {
        return Ok(Vec::new());
    }
    needed.extend(running());
    let mut removed = Vec::new();
    for entry in fs::read_dir(&data)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_digest(&name) && !needed.contains(&name) {
            fs::remove_dir_all(entry.path())?;
            removed.push(entry.path());
        }
    }
    Ok(removed)
}

/// Returns the digests that symlinks point to.
fn linked(data: &Path) -> BTreeSet<String> {
    let plugins = fs::read_dir(data.join("cni")).into_iter().flatten();
    let plugins = plugins.flatten().map(|entry| entry.path());
    let links = LINKS.map(|name| data.join(name)).into_iter().chain(plugins);
    links
        .filter_map(|link| digest_in(&fs::read_link(link).ok()?))
        .collect()
}

/// Returns the digests from which a process of any node is running.
fn running() -> BTreeSet<String> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|process| digest_in(&fs::read_link(process.path().join("exe")).ok()?))
        .collect()
}

/// Extracts the digest from a host or sandbox path.
fn digest_in(path: &Path) -> Option<String> {
    let mut parts = path.iter().filter_map(|part| part.to_str());
    parts.find(|part| is_digest(part)).map(str::to_owned)
}

pub fn is_digest(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;

    /// A data directory with five unpacked versions. Each test derives its digests from a different
    /// character, because a version that runs anywhere on the host is not removed.
    struct Fixture(tempfile::TempDir, char);

    impl Fixture {
        fn new(digit: char) -> Fixture {
            let fixture = Fixture(tempfile::tempdir().unwrap(), digit);
            for number in 1..=5 {
                fs::create_dir_all(fixture.version(number).join("bin")).unwrap();
            }
            fs::write(fixture.data().join(LOCK), "").unwrap();
            fixture
        }

        fn data(&self) -> PathBuf {
            self.0.path().join("rancher/data")
        }

        fn digest(&self, number: u8) -> String {
            format!("{}{number}", self.1).repeat(32)
        }

        fn version(&self, number: u8) -> PathBuf {
            self.data().join(self.digest(number))
        }

        /// Creates a link to the sandbox path, as k3s does.
        fn link(&self, name: &str, number: u8) {
            let target = Path::new(DATA_DIR).join("data").join(self.digest(number));
            let link = self.data().join(name);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(target.join("bin/cni"), link).unwrap();
        }

        fn remaining(&self) -> Vec<u8> {
            (1..=5)
                .filter(|number| self.version(*number).exists())
                .collect()
        }
    }

    #[test]
    fn prune_keeps_linked_and_running_versions() {
        let fixture = Fixture::new('a');
        for (name, number) in [("current", 5), ("previous", 4), ("cni/host-local", 5)] {
            fixture.link(name, number);
        }
        let shim = fixture.version(2).join("bin/containerd-shim-runc-v2");
        fs::copy("/bin/sleep", &shim).unwrap();
        let mut pod = loop {
            match Command::new(&shim).arg("600").spawn() {
                // A child forked by another test still has the file open for writing.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
                started => break started.unwrap(),
            }
        };
        // `spawn` returns when the exec has begun, which is before procfs shows the new program.
        let program = format!("/proc/{}/exe", pod.id());
        while fs::read_link(&program).unwrap().file_name() != shim.file_name() {
            std::thread::yield_now();
        }
        let removed = prune(fixture.0.path());
        pod.kill().unwrap();
        pod.wait().unwrap();
        assert_eq!(removed.unwrap().len(), 2);
        assert_eq!(fixture.remaining(), [2, 4, 5]);
        prune(fixture.0.path()).unwrap();
        assert_eq!(fixture.remaining(), [4, 5], "its last pod has ended");
    }

    #[test]
    fn prune_is_skipped_while_unpacking_or_without_links() {
        let fixture = Fixture::new('b');
        assert!(prune(fixture.0.path()).unwrap().is_empty());
        fixture.link("current", 5);
        let lock = File::open(fixture.data().join(LOCK)).unwrap();
        let unpacking = Flock::lock(lock, FlockArg::LockExclusive).unwrap();
        assert!(prune(fixture.0.path()).unwrap().is_empty());
        drop(unpacking);
        assert_eq!(prune(fixture.0.path()).unwrap().len(), 4);
        let empty = tempfile::tempdir().unwrap();
        assert!(prune(empty.path()).unwrap().is_empty());
    }
}
