//! Checks of the storage directory: free space, file system type, mount options and overlayfs
//! support.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use hepto_config::Config;
use hepto_diagnostic::diagnostic;
use hepto_sandbox::disk;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{FsType, statfs};
use nix::sys::statvfs::{FsFlags, statvfs};
use tempfile::{NamedTempFile, TempDir};

use super::CheckResult;

const TEMP_PREFIX: &str = ".hepto-preflight-";
/// The space that the deployment guide requires for a node without workloads.
pub const MIN_FREE_BYTES: u64 = 4 << 30;
/// Container images consist of many small files.
const MIN_FREE_INODES: u64 = 100_000;

/// Network file systems (linux/magic.h), on which neither SQLite nor overlayfs is safe.
const NETWORK_FILE_SYSTEMS: [(FsType, &str); 4] = [
    (FsType(0x6969), "NFS"),
    (FsType(0xff53_4d42), "CIFS"),
    (FsType(0xfe53_4d42), "SMB"),
    (FsType(0x0102_1997), "9p"),
];

/// Runs all storage checks. Their temporary files are removed afterwards.
pub fn check(config: &Config) -> Vec<CheckResult> {
    let path = &config.node.storage;
    let mut findings = vec![check_space(path), check_type(path), check_writable(path)];
    if config.k3s.is_some() {
        findings.extend(check_executable(path));
        findings.push(check_overlay(path));
        findings.extend(
            config
                .limits
                .disk
                .map(|limit| check_disk_limit(config, limit)),
        );
        if config.node.volume_image {
            findings.push(check_reflinks(path));
        }
        findings.extend(
            config
                .bulk_directory()
                .map(|bulk| check_bulk(config, &bulk)),
        );
    }
    findings
}

fn check_reflinks(path: &Path) -> CheckResult {
    let check = "storage.reflinks";
    let dir = match TempDir::with_prefix_in(TEMP_PREFIX, path) {
        Ok(dir) => dir,
        Err(error) => return access_error(check, path, &error),
    };
    match disk::check_reflink_support(dir.path()) {
        Ok(()) => CheckResult::ok(check, "large databases get consistent backups"),
        Err(error) => CheckResult::failed(check, error.diagnostic()),
    }
}

fn check_bulk(config: &Config, bulk: &Path) -> CheckResult {
    let check = "storage.bulk";
    match disk::check_bulk_disk(&config.node_directory(), bulk) {
        Ok(()) => CheckResult::ok(check, format!("bulk volumes are in {}", bulk.display())),
        Err(error) => CheckResult::failed(check, error.diagnostic()),
    }
}

fn access_error(check: &'static str, path: &Path, error: &io::Error) -> CheckResult {
    CheckResult::failed(
        check,
        diagnostic!(E_PREFLIGHT_STORAGE, path = path.display(), error),
    )
}

fn check_space(path: &Path) -> CheckResult {
    let check = "storage.space";
    let stats = match statvfs(path) {
        Ok(stats) => stats,
        Err(error) => return access_error(check, path, &error.into()),
    };
    let free = stats
        .blocks_available()
        .saturating_mul(stats.fragment_size());
    let files = stats.files_available();
    // File systems without a fixed number of inodes report 0 of 0.
    let few_inodes = stats.files() > 0 && files < MIN_FREE_INODES;
    let size = free >> 20;
    let path = path.display();
    if few_inodes {
        CheckResult::failed(
            check,
            diagnostic!(W_PREFLIGHT_SPACE::inodes, size, path, count = files),
        )
    } else if free < MIN_FREE_BYTES {
        CheckResult::failed(check, diagnostic!(W_PREFLIGHT_SPACE::bytes, size, path))
    } else {
        CheckResult::ok(check, format!("{size} MiB free on {path}"))
    }
}

fn check_type(path: &Path) -> CheckResult {
    let check = "storage.kind";
    match statfs(path) {
        Err(error) => access_error(check, path, &error.into()),
        Ok(stats) => classify_type(path, stats.filesystem_type()),
    }
}

fn classify_type(path: &Path, kind: FsType) -> CheckResult {
    let check = "storage.kind";
    match NETWORK_FILE_SYSTEMS
        .iter()
        .find(|(network, _)| *network == kind)
    {
        Some((_, filesystem)) => CheckResult::failed(
            check,
            diagnostic!(E_PREFLIGHT_NETWORK_DISK, path = path.display(), filesystem),
        ),
        None => CheckResult::ok(
            check,
            format!("{} is on a disk of this machine", path.display()),
        ),
    }
}

fn check_writable(path: &Path) -> CheckResult {
    let check = "storage.write";
    let result = NamedTempFile::with_prefix_in(TEMP_PREFIX, path).and_then(|mut file| {
        file.write_all(b"hepto")?;
        file.as_file().sync_all()
    });
    match result {
        Ok(()) => CheckResult::ok(
            check,
            format!("{} accepts writes and syncs them", path.display()),
        ),
        Err(error) => CheckResult::failed(
            check,
            diagnostic!(E_PREFLIGHT_WRITE, path = path.display(), error),
        ),
    }
}

fn check_executable(path: &Path) -> Option<CheckResult> {
    let flags = statvfs(path).ok()?.flags();
    if !flags.contains(FsFlags::ST_NOEXEC) {
        return Some(CheckResult::ok("storage.exec", "programs may be run there"));
    }
    let diagnostic = diagnostic!(E_PREFLIGHT_NOEXEC, path = path.display());
    Some(CheckResult::failed("storage.exec", diagnostic))
}

/// Mounts an overlay as containerd does, in a thread's private mount namespace. This fails on xfs
/// without ftype, eCryptfs and other file systems that cannot back one.
fn check_overlay(path: &Path) -> CheckResult {
    let check = "storage.overlay";
    let dir = match TempDir::with_prefix_in(TEMP_PREFIX, path) {
        Ok(dir) => dir,
        Err(error) => return access_error(check, path, &error),
    };
    match disk::in_private_namespace(|| try_overlay(dir.path())).flatten() {
        Ok(()) => CheckResult::ok(check, "container images can be layered there"),
        Err(error) => CheckResult::failed(
            check,
            diagnostic!(E_PREFLIGHT_OVERLAY, path = path.display(), error),
        ),
    }
}

/// Creates and mounts a small file system image, as the node does for `limits.disk`.
fn check_disk_limit(config: &Config, limit: u64) -> CheckResult {
    let check = "storage.pods";
    let path = &config.node.storage;
    let dir = match TempDir::with_prefix_in(TEMP_PREFIX, path) {
        Ok(dir) => dir,
        Err(error) => return access_error(check, path, &error),
    };
    if let Err(error) = disk::check_support(dir.path()) {
        return CheckResult::failed(check, diagnostic!(E_PREFLIGHT_DISK, error));
    }
    let free = match statvfs(path) {
        Ok(stats) => stats
            .blocks_available()
            .saturating_mul(stats.fragment_size()),
        Err(error) => return access_error(check, path, &error.into()),
    };
    let available = free + disk::allocated_bytes(&config.node_directory());
    let free = available.min(limit) >> 20;
    let size = limit >> 20;
    match available >= limit {
        true => CheckResult::ok(
            check,
            format!("{free} of {size} MiB that limits.disk grants are free"),
        ),
        false => CheckResult::failed(check, diagnostic!(W_PREFLIGHT_DISK, free, size)),
    }
}

fn try_overlay(dir: &Path) -> io::Result<()> {
    let [lower, upper, work, merged] =
        ["lower", "upper", "work", "merged"].map(|name| dir.join(name));
    for path in [&lower, &upper, &work, &merged] {
        fs::create_dir(path)?;
    }
    fs::write(lower.join("file"), "below")?;
    let options = format!(
        "lowerdir={},upperdir={},workdir={}",
        lower.display(),
        upper.display(),
        work.display()
    );
    mount(
        Some("overlay"),
        &merged,
        Some("overlay"),
        MsFlags::empty(),
        Some(options.as_str()),
    )?;
    // Act like a container: writing a file causes a copy-up, and removing it creates a whiteout.
    fs::write(merged.join("file"), "above")?;
    fs::remove_file(merged.join("file"))?;
    nix::mount::umount(&merged)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_network_file_system() {
        let path = Path::new("/srv");
        // NFS, CIFS, and the same driver's magic number for SMB 2 and 3.
        for (kind, filesystem) in [(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB")] {
            let expected = diagnostic!(E_PREFLIGHT_NETWORK_DISK, path = "/srv", filesystem);
            assert_eq!(
                classify_type(path, FsType(kind)).diagnostic(),
                Some(&expected)
            );
        }
        assert_eq!(
            classify_type(path, nix::sys::statfs::EXT4_SUPER_MAGIC).code(),
            None
        );
    }
}
