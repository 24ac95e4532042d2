//! The directory of the pulled copies. Only a repair changes a finished copy.
//!
//! ```text
//! format                 the version, and the cluster's name
//! TIME/master/           a copy: the master snapshot,
//! TIME/VOLUME_ID/        and a repository for each volume
//! TIME/manifest          the list of those files
//! TIME/keep              if present, the copy never expires
//! .pool/                 a hard link to each immutable file, by its name
//! .partial/              the parts of an unfinished copy
//! .scrub.json            what the next verification reads
//! ```

use std::collections::HashSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::name::ClusterName;
use hepto_base::{Timestamp, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::directory_identity::create_private_directory;

use crate::directory::{files, names, recreate, times};
use crate::manifest;
use crate::protocol::{Content, MASTER};

pub(super) const FORMAT: &str = "pulled copies 1\n";
pub(super) const DAY: Duration = Duration::from_hours(24);
pub(super) const POOL: &str = ".pool";
/// The free space that a pull leaves: this, or 2 % of a smaller disk.
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// A locked directory.
pub struct Archive {
    root: PathBuf,
    lock: File,
    now: Timestamp,
}

pub(super) fn failed(root: &Path, error: &io::Error) -> Diagnostic {
    let path = root.display();
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            diagnostic!(E_PULL_DIRECTORY::full, path)
        }
        _ => diagnostic!(E_PULL_DIRECTORY::unusable, path, error),
    }
}

/// Returns the copies that are neither from the last `days` days that have one, nor the first of
/// their month. It ignores the current time, so a clock jump costs at most one day.
pub(super) fn expired(times: &[Timestamp], days: usize) -> Vec<Timestamp> {
    let by_day = times.chunk_by(|one, next| one.0 / DAY.as_secs() == next.0 / DAY.as_secs());
    let older = &times[..by_day.rev().skip(days).map(<[_]>::len).sum()];
    let by_month = older.chunk_by(|one, next| one.to_string()[..6] == next.to_string()[..6]);
    by_month.flat_map(|month| &month[1..]).copied().collect()
}

impl Archive {
    /// It never creates `root`, whose disk may be unmounted. `now` is from the local clock.
    pub fn open(root: &Path, now: Timestamp) -> Result<Archive, Diagnostic> {
        let lock = File::open(root.join(".")).map_err(|error| failed(root, &error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => diagnostic!(E_PULL_DIRECTORY::busy, path = root.display()),
            TryLockError::Error(error) => failed(root, &error),
        })?;
        let last = times(root).map_err(|error| failed(root, &error))?.pop();
        if let Some(last) = last.filter(|last| last.duration_since(now) > DAY) {
            let path = root.join(last.to_string());
            return Err(diagnostic!(E_PULL_DIRECTORY::clock, path = path.display()));
        }
        Ok(Archive {
            root: root.into(),
            lock,
            now,
        })
    }

    pub(super) fn failed(&self) -> impl Fn(io::Error) -> Diagnostic {
        |error| failed(&self.root, &error)
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn now(&self) -> Timestamp {
        self.now
    }

    fn is_empty(&self) -> Result<bool, Diagnostic> {
        let names = names(&self.root).map_err(self.failed())?;
        Ok(names
            .iter()
            .all(|name| name == "lost+found" || name == ".format.new"))
    }

    /// Checks that the directory is empty, or has the copies of any cluster.
    pub(super) fn check_format(&self) -> Result<(), Diagnostic> {
        let marker = fs::read(self.root.join("format")).unwrap_or_default();
        if marker.starts_with(FORMAT.as_bytes()) || self.is_empty()? {
            return Ok(());
        }
        let path = self.root.display();
        Err(diagnostic!(E_PULL_DIRECTORY::foreign, path))
    }

    /// Checks that the directory is this cluster's.
    pub(super) fn prepare(&self, cluster: &ClusterName) -> Result<(), Diagnostic> {
        let marker = self.root.join("format");
        let text = format!("{FORMAT}{cluster}\n");
        if self.is_empty()? {
            atomic_file::write(&marker, 0o600, text.as_bytes()).map_err(self.failed())?;
        } else if !marker.exists() || fs::read(marker).map_err(self.failed())? != text.as_bytes() {
            return Err(diagnostic!(
                E_PULL_DIRECTORY::foreign,
                path = self.root.display()
            ));
        }
        Ok(())
    }

    /// Fails on a file system without hard links, such as exFAT.
    pub(super) fn check_hard_links(&self) -> io::Result<()> {
        let link = self.draft("probe")?.join("link");
        fs::hard_link(self.root.join("format"), &link)?;
        fs::remove_file(link)
    }

    fn collect_garbage(&self) -> io::Result<()> {
        create_private_directory(&self.root.join(POOL))?;
        let mut unlinked = HashSet::new();
        for entry in fs::read_dir(self.root.join(POOL))? {
            let entry = entry?;
            if entry.metadata()?.nlink() == 1 {
                unlinked.insert(entry.file_name());
            }
        }
        if unlinked.is_empty() {
            return Ok(());
        }
        // sshfs reports one link for every file.
        let last = times(&self.root)?.pop().map(|time| time.to_string());
        for directory in last.iter().map(String::as_str).chain([".partial"]) {
            for file in files(&self.root.join(directory))? {
                unlinked.remove(file.file_name().unwrap_or_default());
            }
        }
        let mut paths = unlinked.iter().map(|name| self.pooled(name.as_ref()));
        paths.try_for_each(fs::remove_file)
    }

    /// Returns an empty directory. After a failure, its links keep the downloaded files in the pool.
    pub(super) fn draft(&self, name: &str) -> io::Result<PathBuf> {
        recreate(self.root.join(".partial").join(name))
    }

    pub(super) fn pooled(&self, target: &Path) -> PathBuf {
        self.root
            .join(POOL)
            .join(target.file_name().unwrap_or_default())
    }

    /// Links a file into a draft. Returns false if the pool has no intact one. A verification has
    /// read the files that a digest names.
    pub(super) fn reuse(&self, target: &Path, content: Content, size: u64) -> io::Result<bool> {
        let pooled = self.pooled(target);
        let has_size = pooled.metadata().is_ok_and(|file| file.len() == size);
        let is_intact = (has_size && matches!(content, Content::Digest(_)))
            || fs::read(&pooled).is_ok_and(|data| content.matches(&data));
        if is_intact {
            self.make_room(target, 0)?;
            link_or_renew(&pooled, &mut || fs::hard_link(&pooled, target))?;
        }
        Ok(is_intact)
    }

    /// Replaces a file of a finished copy with verified `data`.
    pub(super) fn replace(&self, target: &Path, content: Content, data: &[u8]) -> io::Result<()> {
        let name = target.file_name().unwrap_or_default();
        let draft = self.draft("repair")?.join(name);
        let is_pooled = fs::read(self.pooled(target)).is_ok_and(|pooled| pooled == data);
        if !(is_pooled && self.reuse(&draft, content, data.len() as u64)?) {
            self.store(&draft, content, data)?;
        }
        create_private_directory(atomic_file::folder(target))?;
        fs::rename(draft, target)?;
        File::open(atomic_file::folder(target))?.sync_all()
    }

    /// Adds a verified file to a draft.
    pub(super) fn store(&self, target: &Path, content: Content, data: &[u8]) -> io::Result<()> {
        self.make_room(target, data.len() as u64)?;
        if matches!(content, Content::Mutable) {
            return atomic_file::write(target, 0o400, data);
        }
        atomic_file::write(&self.pooled(target), 0o400, data)?;
        fs::hard_link(self.pooled(target), target)
    }

    fn make_room(&self, target: &Path, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.lock)?;
        let reserve = MAX_RESERVE_BYTES.min(disk.f_blocks / 50 * disk.f_frsize);
        if disk.f_bavail * disk.f_frsize < reserve + bytes || disk.f_favail < disk.f_files / 50 {
            return Err(ErrorKind::StorageFull.into());
        }
        create_private_directory(atomic_file::folder(target))
    }

    /// Makes a copy of finished drafts, each with its name. It sorts last, whatever the clock says.
    pub(super) fn commit(
        &self,
        drafts: &[(String, PathBuf)],
        warnings: &mut Vec<Diagnostic>,
    ) -> io::Result<PathBuf> {
        let new = self.draft("copy")?;
        let mut time = self.now;
        for (name, draft) in drafts {
            fs::rename(draft, new.join(name))?;
        }
        manifest::write(&new)?;
        if let Some(last) = times(&self.root)?.pop() {
            time = time.max(Timestamp(last.0 + 1));
            let old = self.root.join(last.to_string());
            if !continues(&old, &new)? {
                File::create(old.join("keep"))?;
                warnings.push(diagnostic!(W_PULL_HISTORY, path = old.display()));
            }
        }
        rustix::fs::syncfs(&self.lock)?;
        let path = self.root.join(time.to_string());
        atomic_file::commit(&new, &path).map(|()| path)
    }

    /// Deletes the expired copies, unused files, and after a complete pull the drafts.
    pub(super) fn clean_up(&self, keep_days: Option<usize>, is_complete: bool) -> io::Result<()> {
        // First, because a full disk has no room for the directory of a draft.
        self.collect_garbage()?;
        for time in expired(&times(&self.root)?, keep_days.unwrap_or(usize::MAX)) {
            let copy = self.root.join(time.to_string());
            if !copy.join("keep").try_exists()? {
                fs::rename(copy, self.draft("expired")?)?;
            }
        }
        self.draft("expired")?;
        if is_complete {
            recreate(self.root.join(".partial"))?;
        }
        self.collect_garbage()
    }
}

/// NTFS allows 1,024 links to a file. At the limit, the pool gets a new copy of it.
pub(super) fn link_or_renew(
    pooled: &Path,
    link: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<()> {
    match link() {
        Err(error) if error.kind() == ErrorKind::TooManyLinks => {
            atomic_file::write(pooled, 0o400, &fs::read(pooled)?)?;
            link()
        }
        result => result,
    }
}

/// Returns whether `new` has every part of `old`, and shares a backup of each volume with it.
fn continues(old: &Path, new: &Path) -> io::Result<bool> {
    for part in names(old)?.iter().filter(|part| old.join(part).is_dir()) {
        let [before, after] = [old, new].map(|copy| copy.join(part).join("snapshots"));
        if !names(&after)?
            .iter()
            .any(|name| part == MASTER || before.join(name).exists())
        {
            return Ok(false);
        }
    }
    Ok(true)
}
