//! Plans the node's mounts. The plan is pure; only `mount/apply.rs` executes it.
//!
//! All mounts are in the node's own mount namespace. The host's root stays visible; only paths on
//! which two nodes, or a node and its host, would conflict are covered. This is not a security
//! boundary: a privileged pod can undo it.

use std::fs;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::cgroup::{Hierarchy, unified};
use super::disk::{BULK_VOLUMES, BulkMount, ImageMount, VolumeMounts};
use super::{BINDS, Error, Settings, disk, etc_files, wg_folder};
pub(super) use apply::apply;
pub use apply::{enter_kubectl_view, enter_network};
pub use remount::Remounts;
use remount::{fallback_source, own_files};

mod apply;
mod covered;
mod remount;

/// The machine-wide sysctls that kubelet sets; the node gets private files in their place.
///
/// This is the full list from `setupKernelTunables` in kubelet's container manager.
const SHADOWED_SYSCTLS: [&str; 6] = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];
/// Directory of those private files, in the sandbox.
const SHADOW_DIR: &str = "/run/hepto/sysctl";
/// Mounted over a single hidden file, in the sandbox.
const EMPTY_FILE: &str = "/run/hepto/empty";
/// Not present on every machine.
const PRODUCT_UUID_PATH: &str = "/sys/class/dmi/id/product_uuid";
/// Directories of the operating system itself.
const SYSTEM_DIRS: [&str; 12] = [
    "/", "/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys",
    "/usr",
];
/// Directories that several users or programs share.
const SHARED_DIRS: [&str; 8] = [
    "/home", "/mnt", "/opt", "/root", "/srv", "/tmp", "/var", "/var/lib",
];

/// Whether a directory holds too much else to be hidden as a whole.
fn is_system_or_shared(dir: &Path) -> bool {
    SYSTEM_DIRS
        .iter()
        .chain(&SHARED_DIRS)
        .any(|known| dir == Path::new(known))
}

/// Returns the path to mask for a key file: its directory, or only the file if the directory holds
/// more than secrets.
pub fn mask(key_file: &Path) -> PathBuf {
    match key_file.parent() {
        Some(dir) if !is_system_or_shared(dir) => dir.to_owned(),
        _ => key_file.to_owned(),
    }
}

/// The host properties that the plan depends on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Host {
    /// The symlink target of /etc/resolv.conf: often under /run, which is private in the sandbox.
    pub resolv_conf: PathBuf,
    /// Whether there is /lib/modules.
    pub modules: bool,
    /// Whether there is /dev/kmsg, without which kubelet exits.
    pub kmsg: bool,
    /// Whether /var/run is a directory instead of the usual symlink to /run.
    pub var_run: bool,
    /// Whether the kernel exposes a product UUID.
    pub uuid: bool,
    /// Those of /dev/shm and /dev/mqueue that exist. /dev is the host's, so nothing is created in
    /// it.
    pub ipc: Vec<String>,
    /// Those of [`SHADOWED_SYSCTLS`] that this kernel has.
    pub sysctls: Vec<String>,
}

impl Host {
    pub fn observe() -> Self {
        let exists = |path: &str| Path::new(path).exists();
        Host {
            resolv_conf: resolve_symlinks(Path::new("/etc/resolv.conf")),
            modules: exists("/lib/modules"),
            kmsg: exists("/dev/kmsg"),
            var_run: fs::symlink_metadata("/var/run").is_ok_and(|entry| entry.is_dir()),
            uuid: exists(PRODUCT_UUID_PATH),
            ipc: ["/dev/shm", "/dev/mqueue"]
                .map(String::from)
                .into_iter()
                .filter(|path| exists(path))
                .collect(),
            sysctls: SHADOWED_SYSCTLS
                .map(String::from)
                .into_iter()
                .filter(|name| exists(&format!("/proc/sys/{name}")))
                .collect(),
        }
    }
}

/// Follows a chain of symlinks, even if the final target does not exist.
fn resolve_symlinks(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    // The kernel's own limit (MAXSYMLINKS) is 40.
    for _ in 0..40 {
        let dir = path.parent().unwrap_or(Path::new("/"));
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        if let Some(name) = path.file_name() {
            path = dir.join(name);
        }
        match fs::read_link(&path) {
            Ok(target) => path = normalize(&dir.join(target)),
            Err(_) => break,
        }
    }
    path
}

fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(normalized.pop()),
            Component::CurDir => {}
            other => normalized.push(other),
        }
    }
    normalized
}

/// One change of the node's mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// A new file system.
    Mount {
        kind: &'static str,
        target: PathBuf,
        data: String,
        required: bool,
    },
    /// A bind mount of a host file or directory. The source is opened before the first step, so
    /// that no mount can cover it.
    Bind {
        source: PathBuf,
        target: PathBuf,
        read_only: bool,
    },
    /// The pods' disk image, mounted over the directories that pods fill.
    Disk { image: PathBuf },
    /// An image with volumes.
    VolumeImage(ImageMount),
    /// A directory in a private tmpfs.
    Dir { path: PathBuf, mode: u32 },
    /// A symlink in a private tmpfs.
    Link { path: PathBuf, target: String },
    /// An empty mount over a directory or file, if it is still visible.
    Mask { target: PathBuf },
    /// A private copy of a file, mounted over the original.
    Shadow { copy: PathBuf, target: PathBuf },
}

fn mount_fs(kind: &'static str, target: impl Into<PathBuf>, data: impl Into<String>) -> Step {
    Step::Mount {
        kind,
        target: target.into(),
        data: data.into(),
        required: true,
    }
}

fn bind(source: PathBuf, target: impl Into<PathBuf>) -> Step {
    Step::Bind {
        source,
        target: target.into(),
        read_only: false,
    }
}

fn optional_mount(kind: &'static str, target: &str, data: &str) -> Step {
    Step::Mount {
        kind,
        target: target.into(),
        data: data.into(),
        required: false,
    }
}

/// Returns the steps that set up the node's mounts.
///
/// # Errors
/// Fails if a path that must be hidden contains something that the node needs.
pub(super) fn plan(
    settings: &Settings,
    host: &Host,
    hierarchies: &[Hierarchy],
) -> Result<Vec<Step>, Error> {
    check(settings)?;
    let mut steps = kernel_and_tmpfs_mounts(host);
    steps.extend(cgroups(hierarchies));
    steps.extend(directory_mounts(settings));
    steps.extend(settings.limits.disk.map(|_| Step::Disk {
        image: disk::image(&settings.directory),
    }));
    steps.extend(volume_mounts(&settings.volumes));
    steps.extend(file_mounts(settings, host));
    steps.extend(host.sysctls.iter().map(|name| Step::Shadow {
        copy: Path::new(SHADOW_DIR).join(name.replace('/', ".")),
        target: Path::new("/proc/sys").join(name),
    }));
    Ok(steps)
}

/// Plans the kernel's pseudo file systems and the temporary ones.
fn kernel_and_tmpfs_mounts(host: &Host) -> Vec<Step> {
    let mut steps = vec![
        mount_fs("proc", "/proc", ""),
        mount_fs("sysfs", "/sys", ""),
        // Not available in every kernel, and only some pods need them.
        optional_mount("securityfs", "/sys/kernel/security", ""),
        optional_mount("bpf", "/sys/fs/bpf", "mode=700"),
        mount_fs("tmpfs", "/run", "mode=755"),
        mount_fs("tmpfs", "/tmp", "mode=1777"),
    ];
    steps.extend(host.ipc.iter().map(|path| match path.as_str() {
        "/dev/mqueue" => mount_fs("mqueue", path, ""),
        _ => mount_fs("tmpfs", path, "mode=1777"),
    }));
    steps.push(Step::Dir {
        path: "/run/lock".into(),
        mode: 0o1777,
    });
    steps.push(Step::Dir {
        path: "/run/netns".into(),
        mode: 0o755,
    });
    if host.var_run {
        steps.push(bind("/run".into(), "/var/run"));
    }
    steps
}

/// Covers the storage directory, bind-mounts the parts that the node may see, and masks the
/// secrets.
fn directory_mounts(settings: &Settings) -> Vec<Step> {
    let mut steps = vec![mount_fs("tmpfs", &settings.storage, "mode=755,size=1m")];
    let own = |(dir, target): &(&str, &str)| bind(settings.directory.join(dir), *target);
    steps.extend(BINDS.iter().map(own));
    let covered = |path: &&PathBuf| is_private(settings, path);
    let data = settings.data.iter().filter(covered);
    steps.extend(data.map(|path| bind(path.clone(), path)));
    let hidden = settings.hidden.iter();
    steps.extend(hidden.map(|target| Step::Mask {
        target: target.clone(),
    }));
    let is_hidden = |path: &&PathBuf| {
        covered(path)
            || settings
                .hidden
                .iter()
                .any(|hidden| path.starts_with(hidden))
    };
    let visible = settings.visible.iter().filter(is_hidden);
    steps.extend(visible.map(|path| Step::Bind {
        source: path.clone(),
        target: path.clone(),
        read_only: true,
    }));
    steps
}

fn volume_mounts(volumes: &VolumeMounts) -> Vec<Step> {
    let mut steps: Vec<_> = volumes
        .images()
        .into_iter()
        .map(Step::VolumeImage)
        .collect();
    match &volumes.bulk {
        Some(BulkMount::Directory(dir)) => steps.push(bind(dir.clone(), BULK_VOLUMES)),
        Some(BulkMount::Unavailable) => {
            steps.push(mount_fs("tmpfs", BULK_VOLUMES, "ro,mode=700,size=4k"))
        }
        Some(BulkMount::Image(_)) | None => {}
    }
    steps
}

/// Plans the per-node files and the two paths that k3s and kubelet require.
fn file_mounts(settings: &Settings, host: &Host) -> Vec<Step> {
    let own = own_files(settings).flat_map(|(file, target)| {
        let mount_point = match target {
            "/etc/resolv.conf" => host.resolv_conf.clone(),
            _ => target.into(),
        };
        [
            bind(file.clone(), mount_point),
            bind(file, fallback_source(target)),
        ]
    });
    let mut steps: Vec<Step> = own.collect();
    let wg_folder = settings.run_directory.join(wg_folder::FOLDER);
    steps.push(bind(wg_folder, wg_folder::mount_point(host.var_run)));
    if host.uuid {
        steps.push(bind(
            settings.directory.join(etc_files::PRODUCT_UUID),
            PRODUCT_UUID_PATH,
        ));
    }
    if host.modules {
        steps.push(Step::Bind {
            source: "/lib/modules".into(),
            target: "/lib/modules".into(),
            read_only: true,
        });
    }
    if !host.kmsg {
        // kubelet exits if it cannot open it. With /dev/null, it misses OOM events.
        steps.push(bind("/dev/null".into(), "/dev/kmsg"));
    }
    steps
}

/// Mounts each cgroup hierarchy at its conventional path.
fn cgroups(hierarchies: &[Hierarchy]) -> Vec<Step> {
    let root = Path::new("/sys/fs/cgroup");
    let mut steps = Vec::new();
    if !unified(hierarchies) {
        steps.push(mount_fs("tmpfs", root, "mode=755,size=1m"));
    }
    for hierarchy in hierarchies {
        let target = root.join(&hierarchy.name);
        if !hierarchy.name.is_empty() {
            steps.push(Step::Dir {
                path: target.clone(),
                mode: 0o755,
            });
        }
        match &hierarchy.version1 {
            Some(options) => {
                steps.push(mount_fs("cgroup", target, options));
                // Co-mounted controllers need a symlink for each name: cpu, cpuacct -> cpu,cpuacct.
                let names = hierarchy
                    .name
                    .split(',')
                    .filter(|name| *name != hierarchy.name);
                steps.extend(names.map(|name| Step::Link {
                    path: root.join(name),
                    target: hierarchy.name.clone(),
                }));
            }
            None => steps.push(mount_fs("cgroup2", target, "")),
        }
    }
    steps
}

/// Whether a path is on a file system that is private to the node, where missing paths can be
/// created.
pub(super) fn is_private(settings: &Settings, path: &Path) -> bool {
    let roots = ["/proc", "/sys", "/run", "/tmp", "/dev/shm"];
    path.starts_with(&settings.storage) || roots.iter().any(|root| path.starts_with(root))
}

/// Returns the mount points on the host's file systems, and whether each is a directory.
pub(super) fn mount_points(settings: &Settings, host: &Host) -> Vec<(PathBuf, bool)> {
    let dirs = BINDS
        .iter()
        .map(|(_, target)| (PathBuf::from(target), true));
    let files = [
        "/etc/hosts",
        "/etc/hostname",
        "/etc/machine-id",
        "/dev/kmsg",
    ]
    .map(PathBuf::from);
    let files = files
        .into_iter()
        .chain([host.resolv_conf.clone()])
        .map(|path| (path, false));
    dirs.chain(files)
        .filter(|(path, _)| !is_private(settings, path))
        .collect()
}

fn check(settings: &Settings) -> Result<(), Error> {
    let storage = &settings.storage;
    if !storage.is_absolute()
        || storage == Path::new("/var")
        || SYSTEM_DIRS.iter().any(|path| storage == Path::new(path))
    {
        return Err(Error::Storage {
            storage: storage.clone(),
        });
    }
    let fixed = [
        "/etc/hosts",
        "/etc/hostname",
        "/etc/machine-id",
        "/proc",
        "/sys",
        "/run",
        "/tmp",
        "/usr",
        "/bin",
    ];
    let needed = fixed
        .iter()
        .map(Path::new)
        .chain(BINDS.iter().map(|(_, target)| Path::new(target)));
    for needed in needed.chain(settings.data.iter().map(PathBuf::as_path)) {
        if let Some(hidden) = settings
            .hidden
            .iter()
            .find(|hidden| needed.starts_with(hidden))
        {
            return Err(Error::Hidden {
                hidden: hidden.clone(),
                needed: needed.to_owned(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
