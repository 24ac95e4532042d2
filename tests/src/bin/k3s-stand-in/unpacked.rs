//! The layout that k3s unpacks, without the 280 MB of contents: one directory per binary, and
//! symlinks to the last two.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};

/// k3s's default data directory.
pub const DATA: &str = "/var/lib/rancher/k3s";

/// Creates `data/<digest>` if it is missing. A file lock serializes concurrent calls.
pub fn unpack(data: &Path) -> anyhow::Result<()> {
    let data = data.join("data");
    let program = fs::read_link("/proc/self/exe")?;
    // The node stores each binary in a directory named after its digest.
    let digest = program
        .parent()
        .and_then(Path::file_name)
        .unwrap_or_default();
    let own = data.join(digest);
    fs::create_dir_all(&data)?;
    let lock = File::create(data.join(".lock"))?;
    let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, errno)| errno)?;
    if own.exists() {
        return Ok(());
    }
    let temporary = own.with_extension("tmp");
    fs::create_dir_all(temporary.join("bin"))?;
    fs::write(temporary.join("bin/k3s"), "")?;
    fs::rename(temporary, &own)?;
    let current = data.join("current");
    let previous = data.join("previous");
    match fs::rename(&current, previous) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(symlink(own, current)?),
    }
}
