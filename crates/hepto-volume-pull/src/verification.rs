//! Finds the damaged and missing files of all copies, and repairs them. It needs no key.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_base::{StateFile, Timestamp, plain_text};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::VolumeMetadata;
use hepto_volume::model::Assignment;

use crate::archive::{Archive, POOL};
use crate::directory::{names, times};
use crate::manifest::{self, Entry};
use crate::protocol::{Content, MASTER, METADATA, Progress};
use crate::scrub::{Extent, Scrub};

/// Every pull rereads all of a directory up to this size: a few minutes on a USB disk.
const MAX_REREAD_BYTES: u64 = 16 << 30;
const SCRUB_FILE: &str = ".scrub.json";

/// A file that is damaged or missing in some copies.
#[derive(Debug)]
pub(super) struct Damage {
    pub entry: Entry,
    copies: Vec<Timestamp>,
    pub is_repaired: bool,
}

/// The result of reading the copies.
#[derive(Debug)]
pub struct Verification {
    /// Which files were read.
    pub extent: Extent,
    /// How many copies there are.
    pub copies: usize,
    /// How many of them have no manifest, since an earlier release pulled them.
    pub unlisted: usize,
    /// How much was read.
    pub bytes: u64,
    pub(super) damage: Vec<Damage>,
    /// A message for each copy whose manifest was damaged. A missing file goes unnoticed there.
    pub damaged_manifests: Vec<Diagnostic>,
}

/// Reads each file once, however many copies link it.
struct Reader<'a> {
    extent: Extent,
    scrub: &'a Scrub,
    /// By inode and name, since some network file systems reuse inode numbers.
    is_intact: HashMap<(u64, String), bool>,
    bytes: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl Reader<'_> {
    fn check(
        &mut self,
        file: &Path,
        content: Content,
        matches: &dyn Fn(&[u8]) -> bool,
    ) -> io::Result<bool> {
        let Some(metadata) = unless_damaged(file.metadata())? else {
            return Ok(false);
        };
        let key = match content {
            Content::Digest(id) if !self.scrub.includes(self.extent, id) => return Ok(true),
            Content::Mutable => (0, file.display().to_string()),
            _ => {
                let name = file.file_name().unwrap_or_default();
                (metadata.ino(), name.display().to_string())
            }
        };
        if let Some(is_intact) = self.is_intact.get(&key) {
            return Ok(*is_intact);
        }
        let is_intact = unless_damaged(fs::read(file))?.is_some_and(|data| matches(&data));
        self.is_intact.insert(key, is_intact);
        self.bytes += metadata.len();
        (self.progress)(self.bytes);
        Ok(is_intact)
    }
}

/// A bad sector is damage. A lack of permission or memory is not.
fn unless_damaged<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::OutOfMemory => Err(error),
            _ => Ok(None),
        },
    }
}

/// The kernel makes a failing disk read-only.
fn unless_read_only(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| match error.kind() {
        ErrorKind::ReadOnlyFilesystem => Ok(()),
        _ => Err(error),
    })
}

impl Archive {
    fn copy(&self, time: Timestamp) -> PathBuf {
        self.root().join(time.to_string())
    }

    fn scrub_file(&self) -> StateFile<Scrub> {
        StateFile::new(self.root().join(SCRUB_FILE))
    }

    /// Without a usable file, everything is due.
    fn scrub(&self) -> Scrub {
        self.scrub_file().read().ok().flatten().unwrap_or_default()
    }

    /// Returns what a pull has time to read.
    pub fn routine_extent(&self) -> Result<Extent, Diagnostic> {
        let mut inodes = HashSet::new();
        let mut bytes = 0;
        for time in times(self.root()).map_err(self.failed())? {
            let copy = self.copy(time);
            for entry in manifest::list(&copy).map_err(self.failed())? {
                let metadata = copy.join(entry.part).join(entry.path).metadata().ok();
                let metadata = metadata.filter(|metadata| inodes.insert(metadata.ino()));
                bytes += metadata.map_or(0, |metadata| metadata.len());
                if bytes > MAX_REREAD_BYTES {
                    return Ok(self.scrub().due(self.now()));
                }
            }
        }
        Ok(Extent::All)
    }

    /// Reads the copies, and repairs each file that another copy has intact.
    pub fn verify(&self, extent: Extent, progress: Progress) -> Result<Verification, Diagnostic> {
        self.check_format()?;
        let mut scrub = self.scrub();
        let mut verification = self
            .find_damage(&scrub, extent, progress)
            .map_err(self.failed())?;
        for damage in &mut verification.damage {
            let mut files = self.instances_of(&damage.entry).into_iter();
            let intact = files.find_map(|file| {
                let data = fs::read(file).ok()?;
                damage.entry.is_replacement(&data).then_some(data)
            });
            // A full or read-only disk must not hide the damage, which then remains.
            let _ = intact.map(|data| self.repair(damage, &data));
        }
        // An empty directory must stay empty until it belongs to a cluster.
        if verification.copies > 0 {
            let paths = verification.damage.iter().map(|damage| &damage.entry.path);
            let names = paths.filter_map(|path| path.rsplit('/').next());
            scrub.advance(extent, names.map(String::from).collect(), self.now());
            // On a full or read-only disk, more is due next time.
            let _ = self.scrub_file().save(&scrub);
        }
        Ok(verification)
    }

    fn find_damage(
        &self,
        scrub: &Scrub,
        extent: Extent,
        progress: Progress,
    ) -> io::Result<Verification> {
        let mut reader = Reader {
            extent,
            scrub,
            is_intact: HashMap::new(),
            bytes: 0,
            progress: &mut |bytes| progress("verifying the copies", bytes, 0),
        };
        let times = times(self.root())?;
        let mut damaged = BTreeMap::<Entry, Vec<Timestamp>>::new();
        let mut damaged_manifests = Vec::new();
        let mut unlisted = 0;
        // The files that are not due, and that a later copy has. Older copies link the same inodes,
        // so their links are checked only when the file is read.
        let mut present = HashSet::new();
        for time in times.iter().rev() {
            let copy = self.copy(*time);
            let listed = manifest::read(&copy);
            if !copy.join(manifest::NAME).exists() {
                unlisted += 1;
            } else if listed.is_none() {
                let path = copy.display();
                damaged_manifests.push(match manifest::write(&copy) {
                    Ok(()) => diagnostic!(W_PULL_REPAIRED::manifest, path),
                    Err(error) => diagnostic!(E_PULL_DAMAGED::manifest, path, error),
                });
            }
            for entry in listed.map_or_else(|| manifest::list(&copy), Ok)? {
                let unread = match entry.content() {
                    Content::Digest(id) if !scrub.includes(extent, id) => {
                        Some((entry.part.clone(), id))
                    }
                    _ => None,
                };
                if unread.as_ref().is_some_and(|key| present.contains(key)) {
                    continue;
                }
                let file = copy.join(&entry.part).join(&entry.path);
                let size = file.metadata().ok().map(|metadata| metadata.len());
                let is_intact =
                    reader.check(&file, entry.content(), &|data| entry.matches(data))?;
                let is_resized = entry.size.is_some_and(|expected| Some(expected) != size);
                if !is_intact || is_resized {
                    damaged.entry(entry).or_default().insert(0, *time);
                } else {
                    present.extend(unread);
                }
            }
        }
        // A pull links these without reading them.
        let pool = self.root().join(POOL);
        for name in names(&pool)? {
            if let Ok(content) = name.parse().map(Content::Digest)
                && !reader.check(&pool.join(&name), content, &|data| content.matches(data))?
            {
                unless_read_only(fs::remove_file(pool.join(name)))?;
            }
        }
        let damage = damaged.into_iter().map(|(entry, copies)| Damage {
            entry,
            copies,
            is_repaired: false,
        });
        Ok(Verification {
            extent,
            copies: times.len(),
            unlisted,
            bytes: reader.bytes,
            damage: damage.collect(),
            damaged_manifests,
        })
    }

    /// Returns where the pool and each copy would have the file, newest first.
    fn instances_of(&self, entry: &Entry) -> Vec<PathBuf> {
        let times = times(self.root()).unwrap_or_default().into_iter().rev();
        let copies = times.map(|time| self.copy(time).join(&entry.part).join(&entry.path));
        let pooled = self.pooled(Path::new(&entry.path));
        [pooled].into_iter().chain(copies).collect()
    }

    /// Replaces the file in every copy that lacks it, with verified `data`.
    pub(super) fn repair(&self, damage: &mut Damage, data: &[u8]) -> io::Result<()> {
        let Entry { part, path, .. } = &damage.entry;
        for time in &damage.copies {
            let target = self.copy(*time).join(part).join(path);
            self.replace(&target, damage.entry.content(), data)?;
        }
        damage.is_repaired = true;
        Ok(())
    }

    fn name_of(&self, part: &str) -> String {
        let times = times(self.root()).unwrap_or_default().into_iter().rev();
        let mut names = times.filter_map(|time| claimed_name(&self.copy(time).join(part)));
        match part {
            MASTER => "the master snapshot".into(),
            _ => names.next().unwrap_or(format!("the volume {part}")),
        }
    }
}

/// Returns the assignment in a repository, whether or not its signature is valid.
pub(super) fn claimed_assignment(repository: &Path) -> io::Result<Assignment> {
    let metadata: VolumeMetadata = serde_json::from_slice(&fs::read(repository.join(METADATA))?)?;
    Ok(serde_json::from_value(metadata.extra)?)
}

/// Returns the name of a repository's volume, whether or not its signature is valid.
pub(super) fn claimed_name(repository: &Path) -> Option<String> {
    let assignment = claimed_assignment(repository).ok()?;
    Some(plain_text(&assignment.volume.name()))
}

impl Verification {
    /// Returns whether every file that was read is intact now.
    pub fn is_intact(&self) -> bool {
        self.damage.iter().all(|damage| damage.is_repaired)
    }

    /// Returns whether old copies may expire: each damaged part has a later copy without that damage.
    pub(super) fn allows_expiry(&self, archive: &Archive) -> bool {
        let times = times(archive.root()).unwrap_or_default();
        let mut remaining = self.damage.iter().filter(|damage| !damage.is_repaired);
        remaining.all(|damage| {
            let copies = times.iter().map(|time| DataCopy {
                version: Some(time),
                is_complete: archive.copy(*time).join(&damage.entry.part).is_dir(),
                is_verified: !damage.copies.contains(time),
            });
            Deletion::automatic(damage.copies.last()).is_allowed(copies)
        })
    }

    /// A repair must not bring back a copy that has expired meanwhile.
    pub(super) fn forget_deleted_copies(&mut self, archive: &Archive) {
        for damage in self.damage.iter_mut().filter(|damage| !damage.is_repaired) {
            damage.copies.retain(|time| archive.copy(*time).exists());
        }
        self.damage.retain(|damage| !damage.copies.is_empty());
    }

    /// Returns a warning for each part with repaired files, and an error for each with damaged ones.
    pub fn diagnostics(&self, archive: &Archive) -> Vec<Diagnostic> {
        let mut parts = BTreeMap::<(bool, &str), Vec<&Damage>>::new();
        for damage in &self.damage {
            let key = (!damage.is_repaired, &*damage.entry.part);
            parts.entry(key).or_default().push(damage);
        }
        let mut diagnostics = self.damaged_manifests.clone();
        for ((remains, part), damage) in parts {
            let name = archive.name_of(part);
            let count = damage.len();
            let times: BTreeSet<_> = damage.iter().flat_map(|damage| &damage.copies).collect();
            let copies = match times.into_iter().collect::<Vec<_>>()[..] {
                [first, _, _, .., last] => format!("{first} to {last}"),
                ref few => few
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(", "),
            };
            diagnostics.push(match remains {
                true => diagnostic!(E_PULL_DAMAGED::copies, count, name, copies),
                false => diagnostic!(W_PULL_REPAIRED::files, count, name, copies),
            });
        }
        diagnostics
    }
}
