//! The mount(2) calls: executes a plan, and sets up the smaller mount namespace of `exec --net`.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use hepto_diagnostic::text;
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change,
    mount_remount,
};

use super::super::cleanup_record::CleanupRecord;
use super::super::{BINDS, Error, disk, etc_files, mountpoint, network, wg_folder};
use super::covered::CoveredMounts;
use super::{EMPTY_FILE, Step, resolve_symlinks};

/// Applies a plan to the caller's mount namespace, which must not be shared with the host.
///
/// The root is first made a slave mount, so that nothing propagates to the host, and finally a
/// shared mount, so that later mounts propagate to pods: kubelet requires a shared root.
pub fn apply(steps: &[Step]) -> Result<(), Error> {
    set_propagation(MountPropagationFlags::DOWNSTREAM)?;
    let mut sources = steps
        .iter()
        .map(open_source)
        .collect::<Result<Vec<_>, _>>()?;
    let failed = |error| Error::namespace("detach the host's covered mounts", error);
    let mut covered = CoveredMounts::observe().map_err(failed)?;
    for (step, source) in steps.iter().zip(&mut sources) {
        if let Step::Mount { target, .. } | Step::Bind { target, .. } | Step::Mask { target } = step
        {
            covered.before_covering(target).map_err(failed)?;
        }
        apply_step(step, source.take())?;
    }
    covered.detach().map_err(failed)?;
    set_propagation(MountPropagationFlags::SHARED)
}

fn set_propagation(kind: MountPropagationFlags) -> Result<(), Error> {
    mount_change("/", kind | MountPropagationFlags::REC)
        .map_err(|error| mount_error("the propagation", Path::new("/"), error.into()))
}

fn open_source(step: &Step) -> Result<Option<OwnedFd>, Error> {
    match step {
        // The node's own /run, which does not exist yet.
        Step::Bind { source, .. } if source == Path::new("/run") => Ok(None),
        Step::Bind { source, .. } => open_path(source).map(Some),
        Step::Disk { image } => disk::open_locked(image).map(Some),
        Step::VolumeImage(mount) => disk::open_locked(&mount.image).map(Some),
        _ => Ok(None),
    }
}

fn open_path(path: &Path) -> Result<OwnedFd, Error> {
    openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
        .map_err(|error| Error::file("open", path, error))
}

fn apply_step(step: &Step, source: Option<OwnedFd>) -> Result<(), Error> {
    match step {
        Step::Mount {
            kind,
            target,
            data,
            required,
        } => {
            let result = fs::create_dir_all(target).and_then(|()| mount_new_fs(kind, target, data));
            if *required {
                result.map_err(|error| mount_error(kind, target, error))
            } else {
                Ok(())
            }
        }
        Step::Bind {
            source: path,
            target,
            read_only,
        } => {
            let source = source.map_or_else(|| open_path(path), Ok)?;
            bind_over(&source, target, *read_only)
                .map_err(|error| mount_error(&path.display().to_string(), target, error))
        }
        Step::Disk { image } => {
            let file = source.map_or_else(|| disk::open_locked(image), Ok)?;
            disk::mount_inside(&file, bind_dir).map_err(|error| disk::mount_error(image, &error))
        }
        Step::VolumeImage(mount) => {
            let file = source.map_or_else(|| disk::open_locked(&mount.image), Ok)?;
            let target = Path::new(mount.target);
            disk::mount_volume_image(&file, Path::new(mount.root))
                .and_then(|dir| bind_dir(&dir, target))
                .map_err(|error| mount_error(&mount.image.display().to_string(), target, error))
        }
        Step::Dir { path, mode } => fs::create_dir_all(path)
            .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(*mode)))
            .map_err(|error| Error::file("create", path, error)),
        Step::Link { path, target } => {
            symlink(target, path).map_err(|error| Error::file("create", path, error))
        }
        Step::Mask { target } => {
            mask(target).map_err(|error| mount_error("an empty cover", target, error))
        }
        Step::Shadow { copy, target } => {
            shadow(copy, target).map_err(|error| mount_error("a private copy", target, error))
        }
    }
}

fn bind_dir(dir: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    Ok(mount_bind(dir, target)?)
}

fn mount_new_fs(kind: &str, target: &Path, data: &str) -> io::Result<()> {
    let flags = match kind {
        "tmpfs" => MountFlags::NOSUID | MountFlags::NODEV,
        _ => MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC,
    };
    let data = std::ffi::CString::new(data)?;
    Ok(mount(kind, target, kind, flags, Some(data.as_c_str()))?)
}

/// Sets up the view of `exec --net`: the node's network, hosts, resolv.conf and tunnel socket, and
/// everything else from the host. The caller must be single-threaded.
///
/// # Errors
/// Fails if the namespace cannot be entered or a mount fails.
pub fn enter_network(pin: &Path, run_directory: &Path) -> Result<(), Error> {
    network::enter(pin)?;
    unshare(CloneFlags::CLONE_NEWNS)
        .map_err(|error| Error::namespace("create a mount namespace", error))?;
    set_propagation(MountPropagationFlags::DOWNSTREAM)?;
    let resolv_conf = resolve_symlinks(Path::new("/etc/resolv.conf"));
    let files = [
        (etc_files::HOSTS, PathBuf::from("/etc/hosts")),
        (etc_files::RESOLV_CONF, resolv_conf),
    ];
    // Do not create a file that the host lacks; the only effect is that the node's names do not
    // resolve.
    for (name, target) in files.iter().filter(|(_, target)| target.exists()) {
        let source = open_path(&run_directory.join(name))?;
        bind_over(&source, target, false).map_err(|error| mount_error(name, target, error))?;
    }
    // A missing mount point is created here and removed when the node stops.
    let target = wg_folder::host_mount_point();
    if let Ok(source) = open_path(&run_directory.join(wg_folder::FOLDER)) {
        let _claim = mountpoint::claim(&[(target.clone(), true)])?;
        bind_over(&source, &target, false)
            .map_err(|error| mount_error(wg_folder::FOLDER, &target, error))?;
    }
    // A new /sys shows the node's interfaces; keep the cgroup mounts of the old one.
    let cgroups = open_path(Path::new("/sys/fs/cgroup"));
    mount_new_fs("sysfs", Path::new("/sys"), "")
        .map_err(|error| mount_error("sysfs", Path::new("/sys"), error))?;
    if let Ok(cgroups) = cgroups {
        let target = Path::new("/sys/fs/cgroup");
        bind_over(&cgroups, target, false)
            .map_err(|error| mount_error("the cgroups", target, error))?;
    }
    Ok(())
}

/// The [`BINDS`] that hold k3s's programs and its kubeconfig.
const K3S_BINDS: [&str; 2] = ["/var/lib/rancher/k3s", "/etc/rancher"];

/// Sets up the view of `kubectl`: that of `exec --net`, plus the node's k3s directories over any
/// that the host has. kubectl then finds the files that k3s unpacked, instead of unpacking them
/// again, and still sees all of the caller's files. The caller must be single-threaded.
///
/// # Errors
/// As [`enter_network`]; also fails if the node has no sandbox.
pub fn enter_kubectl_view(pin: &Path, run_directory: &Path) -> Result<(), Error> {
    let settings = CleanupRecord::read(run_directory).and_then(|record| record.settings);
    let settings = settings.ok_or_else(|| {
        let why = text!(sandbox_directory_unrecorded);
        Error::file("use the state in", run_directory, why)
    })?;
    enter_network(pin, run_directory)?;
    let own = BINDS
        .iter()
        .filter(|(_, target)| K3S_BINDS.contains(target));
    for (dir, target) in own {
        let source = settings.directory.join(dir);
        let target = Path::new(target);
        // The mount point exists, unless it is under the storage directory, which is private in the
        // sandbox.
        let _claim = mountpoint::claim(&[(target.to_owned(), true)])?;
        bind_over(&open_path(&source)?, target, false)
            .map_err(|error| mount_error(dir, target, error))?;
    }
    Ok(())
}

/// Recursively bind-mounts a descriptor over a path. A missing target is created, which only
/// happens on private file systems.
fn bind_over(source: &OwnedFd, target: &Path, read_only: bool) -> io::Result<()> {
    let path = format!("/proc/self/fd/{}", source.as_raw_fd());
    if fs::metadata(&path)?.is_dir() {
        fs::create_dir_all(target)?;
        mount_bind_recursive(&path, target)?;
    } else {
        ensure_file(target)?;
        mount_bind(&path, target)?;
    }
    if read_only {
        mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}

pub(super) fn mask(target: &Path) -> io::Result<()> {
    match fs::metadata(target) {
        Ok(entry) if entry.is_dir() => mount_new_fs("tmpfs", target, "mode=755,size=64k"),
        Ok(_) => {
            ensure_file(Path::new(EMPTY_FILE))?;
            Ok(mount_bind(EMPTY_FILE, target)?)
        }
        // Already hidden together with the storage directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn shadow(copy: &Path, target: &Path) -> io::Result<()> {
    let value = fs::read(target)?;
    if let Some(dir) = copy.parent() {
        fs::create_dir_all(dir)?;
    }
    fs::write(copy, value)?;
    Ok(mount_bind(copy, target)?)
}

pub(super) fn ensure_file(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    OpenOptions::new()
        .create_new(true)
        .write(true)
        .mode(0o644)
        .open(path)
        .map(drop)
}

fn mount_error(what: &str, target: &Path, error: io::Error) -> Error {
    Error::Mount {
        what: what.into(),
        target: target.into(),
        why: error.to_string(),
    }
}
