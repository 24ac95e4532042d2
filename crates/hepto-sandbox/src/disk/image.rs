//! The file that holds the node's own file system: made, checked, mounted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Output};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags, open, syncfs};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};

use super::loop_device;
use crate::Error;

/// What k3s keeps for itself when pods have taken the rest, so that it can end them: bytes, and in hundredths at most.
pub const KEPT: u64 = 512 << 20;
const KEPT_MOST: f64 = 5.0;
/// The group that may use the reserved blocks (`resgid`), see [`super::reserve_group`]. Any unused number would do. It is also the
/// user who may (`resuid`), in place of root.
pub const GROUP: u32 = 2_147_483_647;

/// Makes a file of this size, with an empty file system in it. It takes room on its disk as it fills.
pub fn make(path: &Path, size: u64) -> Result<(), Error> {
    let failed = |error: io::Error| Error::disk("make", path, error);
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let file = options.open(path).map_err(failed)?;
    // btrfs would write each change elsewhere, and find checksums wrong that the loop device did not wait for.
    if let Ok(flags) = ioctl_getflags(&file) {
        let _ = ioctl_setflags(&file, flags | IFlags::NOCOW);
    }
    file.set_len(size).map_err(failed)?;
    let file = OwnedFd::from(file);
    loop_device::lock(&file).map_err(failed)?;
    let kept = (KEPT as f64 * 100.0 / size as f64).min(KEPT_MOST);
    let arguments = ["-q", "-F", "-L", "hepto", "-E", "nodiscard", "-m"];
    let made = Command::new("mkfs.ext4")
        .args(arguments)
        .arg(format!("{kept:.2}"))
        .arg(path)
        .stdin(file)
        .output();
    let made = made.map_err(|error| missing("mkfs.ext4", &error))?;
    match made.status.success() {
        true => Ok(()),
        false => Err(Error::disk("make", path, said(&made))),
    }
}

/// Has a power cut's traces mended, as at the boot of any machine, and the file system be as large as this at least.
pub fn check(path: &Path, size: u64) -> Result<(), Error> {
    // Nobody else writes to it meanwhile.
    let file = File::from(locked(path)?);
    let failed = |error: io::Error| Error::disk("make larger", path, error);
    let (length, block) = length(&file).map_err(failed)?;
    if length + block > size {
        return mend(path, &file, &["-p"]);
    }
    // resize2fs asks for a whole check.
    mend(path, &file, &["-p", "-f"])?;
    if file.metadata().map_err(failed)?.len() < size {
        file.set_len(size).map_err(failed)?;
    }
    let lock = file.try_clone().map_err(failed)?;
    let grown = Command::new("resize2fs").arg(path).stdin(lock).output();
    let grown = grown.map_err(|error| missing("resize2fs", &error))?;
    match grown.status.success() {
        true => Ok(()),
        false => Err(Error::disk("make larger", path, said(&grown))),
    }
}

/// How long the file system in a file is, and its blocks, bytes (`struct ext4_super_block`).
fn length(file: &File) -> io::Result<(u64, u64)> {
    let mut superblock = [0; 1024];
    file.read_exact_at(&mut superblock, 1024)?;
    let number = |at: usize| {
        let bytes = [0, 1, 2, 3].map(|byte| superblock[at + byte]);
        u64::from(u32::from_le_bytes(bytes))
    };
    let block = 1024 << number(0x18).min(6);
    Ok(((number(0x150) << 32 | number(0x4)) * block, block))
}

/// The programs get the lock as their standard input, of which they read nothing: should this process be killed, the next one waits for
/// them.
fn mend(path: &Path, file: &File, how: &[&str]) -> Result<(), Error> {
    let lock = file.try_clone();
    let lock = lock.map_err(|error| Error::disk("check", path, error))?;
    let mut check = Command::new("e2fsck");
    let checked = check.args(how).arg(path).stdin(lock).output();
    let checked = match checked {
        // The kernel mends the same when it mounts, but for what a faulty disk spoils.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::disk("check", path, error)),
        Ok(checked) => checked,
    };
    match checked.status.code() {
        // Sound, or mended (e2fsck(8)).
        Some(0 | 1) => Ok(()),
        _ => Err(Error::DiskDamaged {
            path: path.into(),
            why: said(&checked),
        }),
    }
}

fn said(output: &Output) -> String {
    let words = [&output.stderr, &output.stdout]
        .map(|words| String::from_utf8_lossy(words).trim().replace('\n', "; "));
    let words = words.iter().find(|words| !words.is_empty());
    words.map_or_else(|| output.status.to_string(), ToString::to_string)
}

fn missing(program: &str, error: &io::Error) -> Error {
    Error::DiskProgram {
        program: program.into(),
        why: error.to_string(),
    }
}

/// The file, to be made a loop device.
pub fn locked(path: &Path) -> Result<OwnedFd, Error> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let file =
        open(path, flags, Mode::empty()).map_err(|error| Error::disk("open", path, error))?;
    loop_device::lock(&file).map_err(|error| Error::disk("lock", path, error))?;
    Ok(file)
}

/// Mounts a locked file in the calling process's mount namespace. It is let go of when the last mount of it goes.
pub fn mount_at(file: &OwnedFd, target: &Path) -> io::Result<()> {
    let (device, _used) = loop_device::attach(file)?;
    // What is removed inside goes back to the machine's disk at once.
    let options = std::ffi::CString::new(format!("discard,resuid={GROUP},resgid={GROUP}"))?;
    Ok(mount(
        &device,
        target,
        "ext4",
        MountFlags::empty(),
        Some(options.as_c_str()),
    )?)
}

/// Mounts a file at a folder that nobody else sees, has something done with it, and waits until all is on the disk.
///
/// # Errors
/// What the work came to; when the file cannot be mounted.
pub fn with_mounted<T: Send>(
    path: &Path,
    folder: &Path,
    work: impl FnOnce(&Path) -> Result<T, Error> + Send,
) -> Result<T, Error> {
    let failed = |error: io::Error| Error::disk("mount", path, error);
    let file = locked(path)?;
    fs::create_dir_all(folder).map_err(|error| Error::disk("mount", path, error))?;
    let mounted = || {
        // This thread alone, and whatever it leaves ends with it.
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)
            .map_err(|error| failed(error.into()))?;
        mount_change(
            "/",
            MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
        )
        .map_err(|error| failed(error.into()))?;
        mount_at(&file, folder).map_err(failed)?;
        // The device has it now; it keeps the lock until it is cleared.
        drop(file);
        let done = work(folder);
        let synced = File::open(folder).and_then(|root| Ok(syncfs(root)?));
        unmount(folder, UnmountFlags::empty()).map_err(|error| failed(error.into()))?;
        let done = done?;
        synced.map_err(failed)?;
        Ok(done)
    };
    let done = std::thread::scope(|scope| scope.spawn(mounted).join());
    let _ = fs::remove_dir(folder);
    done.unwrap_or_else(|_| Err(failed(io::Error::other("its thread panicked"))))
}
