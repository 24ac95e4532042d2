//! Loop devices (loop(4)).
//!
//! Each device is cleared automatically when it is no longer used, even if every process of the
//! node was killed. Until then it holds the file's lock, so acquiring the lock proves that no other
//! device writes to the file.
#![allow(unsafe_code)]

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

const CONTROL: &str = "/dev/loop-control";
/// An attempt only fails if another program takes the free device first.
const MAX_ATTEMPTS: u32 = 50;
/// Time allowed for a previous device to flush its writes.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// The kernel sends no notification when a device is cleared.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

// linux/loop.h
const LOOP_SET_FD: u32 = 0x4C00;
const LOOP_CLR_FD: u32 = 0x4C01;
const LOOP_SET_STATUS64: u32 = 0x4C04;
const LOOP_GET_STATUS64: u32 = 0x4C05;
const LOOP_SET_CAPACITY: u32 = 0x4C07;
const LOOP_SET_DIRECT_IO: u32 = 0x4C08;
const LOOP_CONFIGURE: u32 = 0x4C0A;
const LOOP_CTL_GET_FREE: u32 = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// `struct loop_info64`.
#[repr(C)]
struct Info {
    /// Device and inode, which the kernel fills in.
    file: [u64; 2],
    /// Rdevice, offset and size limit: not set here.
    unset: [u64; 3],
    /// Number, encrypt type and encrypt key size: not set here.
    numbers: [u32; 3],
    flags: u32,
    /// File name, crypt name, encrypt key and init: not set here.
    rest: [u8; 64 + 64 + 32 + 16],
}

impl Info {
    fn new(flags: u32) -> Info {
        Info {
            file: [0; 2],
            unset: [0; 3],
            numbers: [0; 3],
            flags,
            rest: [0; 176],
        }
    }
}

/// `struct loop_config`.
#[repr(C)]
struct Config {
    fd: i32,
    /// 0 selects the default.
    block_size: u32,
    info: Info,
    reserved: [u64; 8],
}

fn ioctl(file: &File, request: u32, argument: libc::c_ulong) -> io::Result<i32> {
    // SAFETY: requests that take a pointer get one to an `Info` or `Config` that outlives the call;
    // the others get an integer.
    match unsafe { libc::ioctl(file.as_raw_fd(), request as _, argument) } {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}

/// Locks a file for a loop device, waiting for a previous device to release it.
///
/// # Errors
/// [`ErrorKind::ResourceBusy`] after [`LOCK_TIMEOUT`].
pub fn lock(file: &OwnedFd) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) if start.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(POLL_INTERVAL)
            }
            Err(Errno::WOULDBLOCK) => return Err(ErrorKind::ResourceBusy.into()),
            result => return Ok(result?),
        }
    }
}

/// Opens and locks an image.
///
/// # Errors
/// As [`lock`]; also if a person has mounted the image, because mount(8) takes no lock. A second
/// mount would corrupt the file system.
pub fn open_locked(path: &Path) -> io::Result<OwnedFd> {
    let file = OwnedFd::from(open(path)?);
    lock(&file)?;
    if let Some((device, _)) = find(path)? {
        let message = format!("it is in use as {}", device.display());
        return Err(io::Error::new(ErrorKind::ResourceBusy, message));
    }
    Ok(file)
}

/// Like [`attach`], but returns the image's device if it has one. Another process may have locked
/// the image and not attached it yet, so this waits for either the device or the lock.
///
/// # Errors
/// [`ErrorKind::ResourceBusy`] after [`LOCK_TIMEOUT`].
pub fn find_or_attach(path: &Path) -> io::Result<(PathBuf, File)> {
    let file = OwnedFd::from(open(path)?);
    let start = Instant::now();
    while start.elapsed() < LOCK_TIMEOUT {
        if let Some(attached) = find(path)? {
            return Ok(attached);
        }
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return attach(&file),
            Err(Errno::WOULDBLOCK) => std::thread::sleep(POLL_INTERVAL),
            Err(errno) => return Err(errno.into()),
        }
    }
    Err(ErrorKind::ResourceBusy.into())
}

/// Returns the device that an image is attached to, and a handle that keeps it attached.
fn find(path: &Path) -> io::Result<Option<(PathBuf, File)>> {
    let image = fs::metadata(path)?;
    for device in fs::read_dir("/sys/block")?.flatten() {
        // The listed path may be that of another mount namespace, so only its last part is reliable.
        let listed = fs::read_to_string(device.path().join("loop/backing_file"));
        if listed.is_ok_and(|listed| Path::new(listed.trim_end()).file_name() == path.file_name()) {
            let device = Path::new("/dev").join(device.file_name());
            if let Ok(handle) = File::open(&device)
                && backing_file(&handle).is_ok_and(|id| id == [image.dev(), image.ino()])
            {
                return Ok(Some((device, handle)));
            }
        }
    }
    Ok(None)
}

/// Returns the device and inode numbers of the file behind a loop device.
fn backing_file(device: &File) -> io::Result<[u64; 2]> {
    let mut info = Info::new(0);
    ioctl(device, LOOP_GET_STATUS64, (&raw mut info) as _)?;
    Ok(info.file)
}

/// Attaches a locked file to a free device. Returns the device's path and a handle that must stay
/// open until the device is mounted.
pub fn attach(file: &OwnedFd) -> io::Result<(PathBuf, File)> {
    let control = open_control()?;
    for _ in 0..MAX_ATTEMPTS {
        let number = ioctl(&control, LOOP_CTL_GET_FREE, 0)?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = open(&path)?;
        match bind(&device, file) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => continue,
            bound => bound?,
        }
        // Avoids caching each page twice. Not every file system supports it.
        let _ = ioctl(&device, LOOP_SET_DIRECT_IO, 1);
        // Writeback throttling expects an SSD's latency here, and the host's disk has its own.
        let _ = fs::write(format!("/sys/block/loop{number}/queue/wbt_lat_usec"), "0");
        return Ok((path, device));
    }
    Err(io::Error::other(
        "other programs keep claiming the free loop device first",
    ))
}

/// Binds the file to a free device and sets the autoclear flag. Both happen in one call if the
/// kernel supports it: a process that is killed between two calls leaves a device that holds the
/// file's lock until the next reboot.
fn bind(device: &File, file: &OwnedFd) -> io::Result<()> {
    let config = Config {
        fd: file.as_raw_fd(),
        block_size: 0,
        info: Info::new(LO_FLAGS_AUTOCLEAR),
        reserved: [0; 8],
    };
    match ioctl(device, LOOP_CONFIGURE, (&raw const config) as _) {
        // Linux before 5.8.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOTTY)) => {}
        configured => return configured.map(drop),
    }
    ioctl(device, LOOP_SET_FD, descriptor(file))?;
    let flagged = ioctl(device, LOOP_SET_STATUS64, (&raw const config.info) as _);
    if flagged.is_err() {
        let _ = ioctl(device, LOOP_CLR_FD, 0);
    }
    flagged.map(drop)
}

/// Makes the loop device of a mounted file system pick up its file's new size.
pub fn refresh_capacity(mounted: &Path) -> io::Result<()> {
    let device = fs::metadata(mounted)?.dev();
    let name = fs::read_link(format!(
        "/sys/dev/block/{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    ))?;
    let name = name.file_name().ok_or(ErrorKind::NotFound)?;
    ioctl(&open(&Path::new("/dev").join(name))?, LOOP_SET_CAPACITY, 0).map(drop)
}

fn descriptor(file: &OwnedFd) -> libc::c_ulong {
    libc::c_ulong::try_from(file.as_raw_fd()).expect("an open descriptor is no negative number")
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// Opens the loop control device, loading the kernel module if necessary.
fn open_control() -> io::Result<File> {
    match open(Path::new(CONTROL)) {
        Err(error)
            if error.kind() == ErrorKind::NotFound
                || error.raw_os_error() == Some(libc::ENODEV) =>
        {
            let loaded = Command::new("modprobe").arg("loop").output();
            open(Path::new(CONTROL)).map_err(|error| match loaded {
                Ok(_) => io::Error::new(error.kind(), format!("{CONTROL}: {error}")),
                Err(missing) => io::Error::new(
                    error.kind(),
                    format!("{CONTROL}: {error}; modprobe: {missing}"),
                ),
            })
        }
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn as_root_image_that_is_being_attached_is_shared() {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(1 << 20).unwrap();
        let path = image.path();
        let file = open_locked(path).unwrap();
        thread::scope(|scope| {
            let second = scope.spawn(|| find_or_attach(path));
            thread::sleep(10 * POLL_INTERVAL);
            assert!(!second.is_finished());
            let (device, _guard) = attach(&file).unwrap();
            assert_eq!(second.join().unwrap().unwrap().0, device);
        });
    }
}
