//! Saves a state on a full disk, into the blocks of files that were allocated earlier.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::atomic_file;

const RESERVE_FILES: [&str; 2] = ["reserve", "reserve-2"];
const RESERVE_BYTES: usize = 256 << 10;

pub fn write(path: &Path, mode: u32, json: &[u8]) -> io::Result<()> {
    let reserves = RESERVE_FILES.map(|name| path.with_file_name(name));
    let write = || atomic_file::write(path, mode, json);
    match write() {
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            let reserve = reserves.iter().find(|file| file.exists()).ok_or(error)?;
            write_into_reserve(path, reserve, json).or_else(|_| {
                // A copy-on-write file system needs free blocks even to overwrite a file.
                atomic_file::remove(reserve)?;
                write()
            })
        }
        Ok(()) => {
            // This also erases the passwords of an earlier state. The next save tries again.
            for reserve in reserves.iter().filter(|file| !is_blank(file)) {
                let _ = atomic_file::write(reserve, mode, &vec![0; RESERVE_BYTES]);
            }
            Ok(())
        }
        result => result,
    }
}

fn is_blank(reserve: &Path) -> bool {
    let mut first = [0];
    let read = File::open(reserve).and_then(|mut file| file.read_exact(&mut first));
    read.is_ok() && first == [0]
}

/// Replaces the state atomically, and neither allocates nor frees a reserve's blocks. Whatever has
/// filled the disk would take freed blocks before the next save, and a failover needs several.
fn write_into_reserve(state: &Path, reserve: &Path, json: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).open(reserve)?;
    let padding = file.metadata()?.len().saturating_sub(json.len() as u64);
    file.write_all(json)?;
    io::copy(&mut io::repeat(b' ').take(padding), &mut file)?;
    file.sync_all()?;
    if fs::metadata(state).is_ok_and(|state| state.len() >= RESERVE_BYTES as u64) {
        renameat_with(CWD, reserve, CWD, state, RenameFlags::EXCHANGE)?;
    } else {
        fs::rename(reserve, state)?;
    }
    File::open(atomic_file::folder(state))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A small tmpfs in a mount namespace that ends with its process.
    struct Disk(std::process::Child);

    impl Drop for Disk {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn as_root_state_is_saved_repeatedly_on_a_disk_that_stays_full() {
        let point = tempfile::tempdir().unwrap();
        let script = "mount -t tmpfs -o size=1m tmpfs \"$0\" && echo && exec sleep 3600";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]);
        command
            .arg(point.path())
            .stdout(std::process::Stdio::piped());
        let mut disk = Disk(command.spawn().unwrap());
        let output = disk.0.stdout.as_mut().unwrap();
        output.read_exact(&mut [0]).unwrap();
        let root = format!("/proc/{}/root{}", disk.0.id(), point.path().display());
        let directory = Path::new(&root);
        let state = crate::StateFile::<String>::new(directory.join("state")).with_reserve();
        let save_and_load = |text: &str| {
            state.save(&text.into()).unwrap();
            assert_eq!(state.read().unwrap().unwrap(), text);
        };
        save_and_load("first");
        let mut file = File::create(directory.join("pod")).unwrap();
        for text in ["secret 1", &"secret 2".repeat(2000), "secret 3", "secret 4"] {
            let error = io::copy(&mut io::repeat(1), &mut file).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::StorageFull);
            save_and_load(text);
        }
        file.set_len(0).unwrap();
        save_and_load("last");
        for name in RESERVE_FILES {
            assert!(fs::read(directory.join(name)).unwrap() == [0; RESERVE_BYTES]);
        }
    }
}
