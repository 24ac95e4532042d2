//! Loop devices: a file as a disk (loop(4)).
//!
//! Each clears itself when nothing uses it any more, be it that every process of the node was killed. The file's lock belongs to the
//! device meanwhile: who gets the lock knows that no other device writes to the file.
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
/// Each turn is lost to another program that takes the free device first.
const TURNS: u32 = 50;
/// How long an earlier device may take to write what it still has.
const PATIENCE: Duration = Duration::from_secs(30);
/// The kernel tells nobody when a device is cleared.
const PAUSE: Duration = Duration::from_millis(20);

// linux/loop.h
const LOOP_SET_FD: u32 = 0x4C00;
const LOOP_CLR_FD: u32 = 0x4C01;
const LOOP_SET_STATUS64: u32 = 0x4C04;
const LOOP_SET_CAPACITY: u32 = 0x4C07;
const LOOP_SET_DIRECT_IO: u32 = 0x4C08;
const LOOP_CONFIGURE: u32 = 0x4C0A;
const LOOP_CTL_GET_FREE: u32 = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// `struct loop_info64`.
#[repr(C)]
struct Info {
    /// Device, inode, rdevice, offset and size limit: not set here.
    unset: [u64; 5],
    /// Number, encrypt type and encrypt key size: not set here.
    numbers: [u32; 3],
    flags: u32,
    /// File name, crypt name, encrypt key and init: not set here.
    rest: [u8; 64 + 64 + 32 + 16],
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
    // SAFETY: those requests above that take a pointer are given one to an `Info` or `Config` that outlives the call, the others a number.
    match unsafe { libc::ioctl(file.as_raw_fd(), request as _, argument) } {
        -1 => Err(io::Error::last_os_error()),
        done => Ok(done),
    }
}

/// Takes a file for a loop device, or waits until an earlier one has let go of it.
///
/// # Errors
/// [`ErrorKind::ResourceBusy`] when it does not.
pub fn lock(file: &OwnedFd) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) if start.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            Err(Errno::WOULDBLOCK) => return Err(ErrorKind::ResourceBusy.into()),
            done => return Ok(done?),
        }
    }
}

/// Makes a locked file a device; gives the device's path, and what keeps it until it is mounted.
pub fn attach(file: &OwnedFd) -> io::Result<(PathBuf, File)> {
    let control = control()?;
    for _ in 0..TURNS {
        let number = ioctl(&control, LOOP_CTL_GET_FREE, 0)?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = open(&path)?;
        match bind(&device, file) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => continue,
            bound => bound?,
        }
        // Else each page is kept twice in memory. Not every file system can.
        let _ = ioctl(&device, LOOP_SET_DIRECT_IO, 1);
        return Ok((path, device));
    }
    Err(io::Error::other(
        "other programs take each free loop device first",
    ))
}

/// Binds the file to a free device and sets the autoclear flag. Both happen in one call where the kernel can: a process that is killed
/// between two calls leaves a device that holds the file's lock until the next reboot.
fn bind(device: &File, file: &OwnedFd) -> io::Result<()> {
    let config = Config {
        fd: file.as_raw_fd(),
        block_size: 0,
        info: Info {
            unset: [0; 5],
            numbers: [0; 3],
            flags: LO_FLAGS_AUTOCLEAR,
            rest: [0; 176],
        },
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

/// Has the device below a mounted file system see that its file has grown.
pub fn follow_size(mounted: &Path) -> io::Result<()> {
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

/// What gives free devices; the kernel's module is loaded where it is missing.
fn control() -> io::Result<File> {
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
