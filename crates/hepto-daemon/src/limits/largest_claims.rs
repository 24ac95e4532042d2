//! Names the claims that take the space of a nearly full disk.
//!
//! It measures their directories. Backups know only some claims, leave out excluded paths, and lag
//! behind a claim that grows fast.

use std::cmp::Reverse;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use hepto_base::plain_text;
use hepto_base::shell::quote;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_sandbox::disk::{BULK_VOLUMES, VOLUMES, path_via_init};
use hepto_status::format::bytes;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, fstat, openat, statat};

const MIN_INTERVAL: Duration = Duration::from_secs(30);
/// The interval is at least this many times as long as a measurement, which lists every file.
const INTERVAL_FACTOR: u32 = 20;
/// Each level needs a file descriptor. Deeper files are not counted.
const MAX_DEPTH: usize = 64;
/// For each disk.
const MAX_CLAIMS: usize = 3;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A disk that is nearly full.
#[derive(Debug, Clone, Copy)]
pub struct FullDisk {
    /// The directories in the sandbox whose volumes are on it.
    pub directories: &'static [&'static str],
    /// The bytes to free until its warning ends.
    pub needed: u64,
    /// A smaller claim is not the cause.
    pub min_bytes: u64,
}

/// [`FullDisk::directories`] of a node's only disk.
pub const ALL_DIRECTORIES: &[&str] = &[VOLUMES, BULK_VOLUMES];
/// The same beside a bulk disk.
pub const MAIN_DIRECTORIES: &[&str] = &[VOLUMES];
/// Those of the bulk disk.
pub const BULK_DIRECTORIES: &[&str] = &[BULK_VOLUMES];

/// A directory that the local-path provisioner has named.
#[derive(Debug)]
struct ClaimDirectory {
    /// The entry of [`FullDisk::directories`] that has it.
    parent: &'static str,
    name: String,
    /// `NAMESPACE/CLAIM`.
    volume: String,
    /// A failover or a restore has set it aside.
    is_former: bool,
    bytes: u64,
}

#[derive(Debug)]
struct Measurement {
    /// Largest first.
    directories: Vec<ClaimDirectory>,
    next: Instant,
}

/// The latest measurement. It has a thread of its own, because it can take minutes. While no disk is
/// nearly full, it holds nothing.
#[derive(Debug, Default)]
pub struct LargestClaims {
    disks: Vec<FullDisk>,
    last: Option<Measurement>,
    pending: Option<Receiver<Measurement>>,
}

impl LargestClaims {
    /// Collects a finished measurement, and starts the next one if it is due.
    pub fn poll(&mut self, run_directory: &Path, disks: Vec<FullDisk>) {
        self.disks = disks;
        match self.pending.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(measurement)) => self.last = Some(measurement),
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.pending = None;
        if self.disks.is_empty() {
            self.last = None;
            return;
        }
        let next = self.last.as_ref().map(|last| last.next);
        if next.is_some_and(|next| Instant::now() < next) {
            return;
        }
        let (sender, pending) = channel();
        let run_directory = run_directory.to_owned();
        let disks = self.disks.clone();
        let work = move || {
            let root = path_via_init(&run_directory, Path::new("/"));
            // The monitor may have been dropped.
            let _ = sender.send(measure(root.as_deref(), &disks));
        };
        // If the spawn fails, the next poll tries again.
        let _ = std::thread::Builder::new()
            .name("hepto-disk".into())
            .spawn(work);
        self.pending = Some(pending);
    }

    /// Returns a warning for each disk on which a claim is large enough to be the cause.
    pub fn problems(&self) -> impl Iterator<Item = Diagnostic> {
        let disks = self.disks.iter();
        disks.filter_map(|disk| problem(disk, &self.last.as_ref()?.directories))
    }
}

fn problem(disk: &FullDisk, directories: &[ClaimDirectory]) -> Option<Diagnostic> {
    let mut large = directories.iter().filter(|directory| {
        disk.directories.contains(&directory.parent) && directory.bytes >= disk.min_bytes
    });
    let largest = large.next()?;
    let volume = &largest.volume;
    let size = bytes(largest.bytes);
    let directory = quote(&Path::new(largest.parent).join(&largest.name));
    if largest.is_former {
        return Some(diagnostic!(
            W_LIMITS_DISK_CLAIM::former,
            volume,
            size,
            directory
        ));
    }
    let others: Vec<_> = large
        .filter(|other| !other.is_former)
        .take(MAX_CLAIMS - 1)
        .map(|other| format!("{} ({})", other.volume, bytes(other.bytes)))
        .collect();
    let needed = bytes(disk.needed);
    Some(if others.is_empty() {
        diagnostic!(W_LIMITS_DISK_CLAIM::one, volume, size, needed, directory)
    } else {
        diagnostic!(
            W_LIMITS_DISK_CLAIM::several,
            volume,
            size,
            others = others.join(", "),
            needed,
            directory
        )
    })
}

/// `root` is the sandbox's root directory, if it is running.
fn measure(root: Option<&Path>, disks: &[FullDisk]) -> Measurement {
    let start = Instant::now();
    let mut directories = Vec::new();
    if let Some(root) = root {
        for parent in disks.iter().flat_map(|disk| disk.directories) {
            directories.extend(measure_claims(root, parent));
        }
    }
    directories.sort_by_key(|directory| Reverse(directory.bytes));
    Measurement {
        directories,
        next: Instant::now() + MIN_INTERVAL.max(start.elapsed() * INTERVAL_FACTOR),
    }
}

fn measure_claims(root: &Path, parent: &'static str) -> impl Iterator<Item = ClaimDirectory> {
    let path: PathBuf = root.join(parent.trim_start_matches('/'));
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter_map(move |entry| {
        let name = entry.file_name().into_string().ok()?;
        let (volume, is_former) = parse_name(&name)?;
        Some(ClaimDirectory {
            bytes: disk_usage(open_directory(CWD, entry.path()).ok()?, MAX_DEPTH),
            parent,
            name,
            volume,
            is_former,
        })
    })
}

/// Parses `PV_NAMESPACE_CLAIM`, which may have a suffix. Returns `NAMESPACE/CLAIM`, and whether the
/// directory is a former one.
fn parse_name(name: &str) -> Option<(String, bool)> {
    // `W-VOLUME-CONFLICT` reports such a directory.
    if plain_text(name) != name || name.contains(".conflict-") {
        return None;
    }
    let name = name.strip_suffix(".fenced").unwrap_or(name);
    let former = name.rsplit_once(".old-");
    let former = former.filter(|(_, number)| number.parse::<u64>().is_ok());
    let (_, rest) = former.map_or(name, |(name, _)| name).split_once('_')?;
    let (namespace, claim) = rest.split_once('_')?;
    // The names become parts of commands.
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "-.".contains(letter);
    let mut letters = namespace.chars().chain(claim.chars());
    letters
        .all(is_valid)
        .then(|| (format!("{namespace}/{claim}"), former.is_some()))
}

fn open_directory(
    parent: impl std::os::fd::AsFd,
    name: impl rustix::path::Arg,
) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

/// Returns the allocated bytes, like `du -x`. The hard links of a file share its size.
#[allow(
    clippy::unnecessary_cast,
    reason = "the types of the fields depend on the architecture"
)]
fn disk_usage(directory: OwnedFd, depth: usize) -> u64 {
    let Ok(own) = fstat(&directory) else {
        return 0;
    };
    let mut total = own.st_blocks as u64 * BLOCK_BYTES;
    let entries = Dir::read_from(&directory).into_iter().flatten();
    for entry in entries.map_while(Result::ok) {
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Ok(stat) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            total += stat.st_blocks as u64 * BLOCK_BYTES / (stat.st_nlink as u64).max(1);
        } else if depth > 0
            && stat.st_dev == own.st_dev
            && let Ok(child) = open_directory(&directory, name)
        {
            total += disk_usage(child, depth - 1);
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn write(root: &Path, parent: &str, file: &str, mib: usize) -> PathBuf {
        let path = root.join(&parent[1..]).join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, vec![1; mib << 20]).unwrap();
        path
    }

    fn warning(root: &Path, directories: &'static [&'static str], min_mib: u64) -> Option<String> {
        let disk = FullDisk {
            directories,
            needed: MIB,
            min_bytes: min_mib * MIB,
        };
        let measurement = measure(Some(root), &[disk]);
        problem(&disk, &measurement.directories).map(|problem| problem.to_string())
    }

    #[test]
    fn largest_claims_of_the_full_disk_are_named_if_they_are_large_enough() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(root, VOLUMES, "pvc-1_blog_data/a/b/log", 4);
        write(root, VOLUMES, "pvc-2_shop_db.fenced/table", 2);
        write(root, VOLUMES, "pvc-3_wiki_pages/page", 0);
        write(root, VOLUMES, ".hepto/staging/file", 9);
        write(root, BULK_VOLUMES, "pvc-4_films_all/film", 6);
        let main = warning(root, MAIN_DIRECTORIES, 1).unwrap();
        for part in [
            "claim blog/data is",
            "4.0 MiB, followed by shop/db (2.0 MiB)",
            &format!("{VOLUMES}/pvc-1_blog_data`"),
        ] {
            assert!(main.contains(part), "{main}");
        }
        assert!(!main.contains("wiki") && !main.contains("films"), "{main}");
        for directories in [ALL_DIRECTORIES, BULK_DIRECTORIES] {
            let text = warning(root, directories, 1).unwrap();
            assert!(text.contains("claim films/all is"), "{text}");
        }
        assert_eq!(warning(root, ALL_DIRECTORIES, 7), None);
    }

    #[test]
    fn former_directory_gets_no_advice_to_delete_files() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), VOLUMES, "pvc-1_blog_data.old-2/file", 2);
        let text = warning(root.path(), ALL_DIRECTORIES, 1).unwrap();
        assert!(text.contains("volume discard blog/data`"), "{text}");
        assert!(!text.contains(" rm "), "{text}");
    }

    #[test]
    fn holes_and_links_add_nothing() {
        let root = tempfile::tempdir().unwrap();
        let outside = write(root.path(), "/outside", "file", 8);
        let file = write(root.path(), "/claim", "file", 2);
        let claim = file.parent().unwrap();
        fs::hard_link(&file, claim.join("hard")).unwrap();
        std::os::unix::fs::symlink(outside.parent().unwrap(), claim.join("soft")).unwrap();
        let sparse = fs::File::create(claim.join("sparse")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        let usage = disk_usage(open_directory(CWD, claim).unwrap(), MAX_DEPTH);
        assert_eq!(usage / MIB, 2);
    }

    #[test]
    fn only_the_names_of_claims_are_parsed() {
        let claim = Some(("blog/my.old-data".to_owned(), false));
        assert_eq!(parse_name("pvc-1_blog_my.old-data"), claim);
        for name in [
            "bulk",
            "a_b",
            "pvc_blog_$(id)",
            "pvc_a_b.conflict-1",
            "\n_a_b",
        ] {
            assert_eq!(parse_name(name), None, "{name}");
        }
    }
}
