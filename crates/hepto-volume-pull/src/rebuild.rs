//! Gives the backups in the pulled copies to a restored master.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hepto_base::{Timestamp, atomic_file, plain_text};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::keys::Keys;
use hepto_volume::model::{Assignment, Lifecycle, Phase, TaskId, VolumeId};
use hepto_volume::system::random;
use zeroize::Zeroizing;

use crate::archive::{DAY, FORMAT, failed};
use crate::directory::{names, recreate, times};
use crate::protocol::{MASTER, METADATA};
use crate::selection::{Candidate, Verified, backups, select};

/// In a backup directory whose import is complete. It lists the copies that were used.
const IMPORTED_MARKER: &str = ".imported";
/// More epochs and takeovers than the lost cluster can have had since the pull.
const VERSION_MARGIN: u64 = 1000;

/// The copies that a rebuild may use, newest first.
pub struct Copies(Vec<(Timestamp, PathBuf)>);

/// What a rebuild restores.
pub struct Rebuild {
    keys: Keys,
    /// At most one for each volume.
    pub volumes: Vec<Verified>,
    /// The disk space for the repositories and the restored files.
    pub bytes: u64,
    /// What was skipped, or may not match.
    pub warnings: Vec<Diagnostic>,
    /// One for each volume that is lost, in whole or in part.
    pub errors: Vec<Diagnostic>,
}

impl Copies {
    /// `path` is the archive, or one of its copies to ignore the later ones.
    pub fn find(path: &Path) -> Result<Copies, Diagnostic> {
        let path = path.canonicalize().map_err(|error| failed(path, &error))?;
        let last = path
            .file_name()
            .and_then(|name| name.to_str()?.parse::<Timestamp>().ok());
        let root = last.and(path.parent()).unwrap_or(&path);
        if fs::read_to_string(root.join("format")).is_ok_and(|text| !text.starts_with(FORMAT)) {
            return Err(diagnostic!(
                E_PULL_DIRECTORY::foreign,
                path = root.display()
            ));
        }
        let times = times(root)
            .map_err(|error| failed(root, &error))?
            .into_iter()
            .rev();
        let times = times.filter(|time| last.is_none_or(|last| *time <= last));
        Ok(Copies(
            times
                .map(|time| (time, root.join(time.to_string())))
                .collect(),
        ))
    }

    /// Returns the master snapshots, newest first.
    pub fn snapshots(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().filter_map(|(_, copy)| {
            let directory = copy.join(MASTER).join("snapshots");
            Some(directory.join(names(&directory).ok()?.pop()?))
        })
    }

    /// Finds each volume's newest authentic and readable data.
    pub fn select(
        &self,
        cluster_key: Zeroizing<String>,
        progress: &mut dyn FnMut(&str),
    ) -> Result<Rebuild, Diagnostic> {
        let mut candidates = BTreeMap::<VolumeId, BTreeMap<_, _>>::new();
        for (pulled, copy) in &self.0 {
            for name in names(copy).map_err(|error| failed(copy, &error))? {
                let (Ok(id), directory) = (name.parse(), copy.join(name)) else {
                    continue;
                };
                // A later pull may lack the newest backups. A date after the pull is false.
                let newest = backups(&directory).pop();
                let time = newest.map_or(*pulled, |entry| entry.time.min(*pulled));
                candidates
                    .entry(id)
                    .or_default()
                    .insert((time, *pulled), directory);
            }
        }
        let mut rebuild = Rebuild {
            keys: Keys::new(cluster_key),
            volumes: Vec::new(),
            bytes: 0,
            warnings: Vec::new(),
            errors: Vec::new(),
        };
        for (id, directories) in candidates {
            let newest_first = directories.into_iter().rev();
            let directories = newest_first.map(|((_, pulled), directory)| Candidate {
                directory,
                is_in_last_copy: pulled == self.0[0].0,
            });
            let selection = select(
                &rebuild.keys,
                id,
                &directories.collect::<Vec<_>>(),
                progress,
            );
            rebuild.bytes += selection.volume.as_ref().map_or(0, |volume| volume.bytes);
            rebuild.volumes.extend(selection.volume);
            rebuild.warnings.extend(selection.warnings);
            rebuild.errors.extend(selection.error);
        }
        rebuild.warn_about_mixed_copies();
        Ok(rebuild)
    }
}

impl Rebuild {
    fn warn_about_mixed_copies(&mut self) {
        let mut applications = BTreeMap::<String, Vec<&Path>>::new();
        for Verified {
            assignment,
            directory,
            ..
        } in &self.volumes
        {
            applications
                .entry(assignment.volume.application())
                .or_default()
                .extend(directory.parent());
        }
        for (application, copies) in applications {
            if let Some(oldest) = copies
                .iter()
                .min()
                .filter(|oldest| copies.iter().any(|copy| copy != *oldest))
            {
                self.warnings.push(diagnostic!(
                    W_PULL_MIXED,
                    application = plain_text(&application),
                    path = oldest.display()
                ));
            }
        }
    }

    /// Creates the backup directory of a master that has not started yet, with one rename.
    /// Returns false if that happened long ago, so that the cluster may have new nodes.
    pub fn import(&self, master: &str, backups: &Path) -> io::Result<bool> {
        let copies = self
            .volumes
            .iter()
            .map(|volume| volume.directory.iter().nth_back(1));
        let selection = copies
            .flatten()
            .collect::<Vec<_>>()
            .join(OsStr::new("\n"))
            .into_encoded_bytes();
        if let Ok(marker) = backups.join(IMPORTED_MARKER).metadata() {
            if fs::read(backups.join(IMPORTED_MARKER))? != selection {
                return Err(io::Error::other("it has the backups of other copies"));
            }
            return Ok(Timestamp::now().duration_since(Timestamp::from(marker.modified()?)) < DAY);
        }
        let draft = recreate(backups.with_extension("importing"))?;
        for volume in &self.volumes {
            let assignment = &volume.assignment;
            let target = draft.join(assignment.id().to_string());
            volume.copy_to(&target)?;
            let metadata = hepto_volume::repository::metadata(&self.reassign(assignment, master));
            atomic_file::write(
                &target.join(METADATA),
                0o600,
                &serde_json::to_vec(&metadata)?,
            )?;
            fs::write(target.join("hepto/epoch"), "0\n")?;
            fs::write(target.join("hepto/version"), "volume repository 1\n")?;
        }
        fs::write(draft.join(IMPORTED_MARKER), selection)?;
        rustix::fs::syncfs(fs::File::open(&draft)?)?;
        atomic_file::commit(&draft, backups).map(|()| true)
    }

    /// Makes the master a primary that has lost its directory, which a takeover recovers. The
    /// controller adopts this in place of its record, which would have the repository deleted.
    fn reassign(&self, old: &Assignment, master: &str) -> Assignment {
        let primary = old.volume.claim().map_or(&*old.primary, |_| master);
        let mut new = Assignment::new(old.volume.clone(), primary);
        new.version = old.version;
        new.interval = old.interval;
        new.recipient = old.recipient.clone();
        new.origin = Some(TaskId(random()));
        new.may_adopt = false;
        new.has_backup = true;
        // It becomes bound if the claim exists, and otherwise never expires.
        new.lifecycle = Lifecycle::Orphaned;
        new.version.phase = Phase::Active;
        new.version.epoch += VERSION_MARGIN;
        (0..VERSION_MARGIN).for_each(|_| new.version.raise_rank());
        self.keys.sign(&mut new);
        new
    }
}
