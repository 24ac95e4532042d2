//! Selects the newest intact backups among the pulled copies, and gives them to a restored master.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hepto_base::{Timestamp, atomic_file, plain_text};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{
    CatalogEntry, Directory, SnapshotKind, SnapshotPath, VolumeMetadata, decode_catalog,
    with_depth_resources,
};
use zeroize::Zeroizing;

use super::archive::{DAY_SECONDS, FORMAT, failed, names, recreate, times};
use super::protocol::{CATALOG, MASTER, METADATA};
use crate::admin::{Admin, api_error};
use crate::directory_identity::create_private_directory;
use crate::keys::Keys;
use crate::model::{Assignment, Lifecycle, Phase, TaskId, VolumeId};
use crate::system::random;

/// In a backup directory whose import is complete. It lists the copies that were used.
const IMPORTED_MARKER: &str = ".imported";
/// More epochs and takeovers than the lost cluster can have had since the pull.
const VERSION_MARGIN: u64 = 1000;

/// The copies that a rebuild may use, newest first.
pub struct Copies(Vec<(Timestamp, PathBuf)>);

/// A repository whose newest backup was read completely.
pub struct Verified {
    pub assignment: Assignment,
    /// Of that backup.
    pub time: Timestamp,
    pub directory: PathBuf,
}

/// What a rebuild restores.
pub struct Rebuild {
    keys: Keys,
    /// At most one for each volume.
    pub volumes: Vec<Verified>,
    /// The disk space for the repositories and the restored files.
    pub bytes: u64,
    /// What was skipped, or may not match.
    pub warnings: Vec<Diagnostic>,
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

    /// Finds each volume's newest backup that is authentic and complete.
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
                let time = newest(&directory).map_or(pulled.0, |entry| entry.time.min(pulled.0));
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
        };
        for (id, directories) in candidates {
            for ((_, pulled), directory) in directories.iter().rev() {
                let Err(error) = rebuild.add(id, directory, *pulled == self.0[0].0, progress)
                else {
                    break;
                };
                let (path, error) = (
                    directory.display(),
                    plain_text(&format!("{:.300}", error.to_string())),
                );
                rebuild
                    .warnings
                    .push(diagnostic!(W_PULL_SKIPPED, path, error));
            }
        }
        rebuild.warn_about_mixed_copies();
        Ok(rebuild)
    }
}

fn newest(repository: &Path) -> Option<CatalogEntry> {
    let entries = decode_catalog(&fs::read(repository.join(CATALOG)).ok()?);
    entries
        .into_iter()
        .rfind(|entry| entry.kind == SnapshotKind::Regular)
}

impl Rebuild {
    fn add(
        &mut self,
        id: VolumeId,
        directory: &Path,
        is_last_copy: bool,
        progress: &mut dyn FnMut(&str),
    ) -> io::Result<()> {
        let metadata: VolumeMetadata =
            serde_json::from_slice(&fs::read(directory.join(METADATA))?)?;
        let assignment: Assignment = serde_json::from_value(metadata.extra)?;
        if assignment.id() != id || !self.keys.verify(&assignment) {
            return Err(io::Error::other(
                "the cluster of this master snapshot has not signed it",
            ));
        }
        let name = plain_text(&assignment.volume.name());
        if matches!(assignment.lifecycle, Lifecycle::Deleted(_)) && !is_last_copy {
            let (path, error) = (directory.display(), format!("{name} was deleted"));
            self.warnings.push(diagnostic!(W_PULL_SKIPPED, path, error));
            return Ok(());
        }
        progress(&name);
        let entry = newest(directory).ok_or(io::Error::other("it has no backup"))?;
        let source = SnapshotPath {
            storage: &Directory::new(directory),
            password: &self.keys.password(id),
            snapshot: entry.snapshot,
            path: Path::new(""),
        };
        let report = with_depth_resources(|| source.export(&mut io::sink(), &mut |_| ()))?;
        self.bytes += report.map_err(io::Error::other)?.bytes;
        for file in files(directory)? {
            self.bytes += directory.join(file).metadata()?.len();
        }
        self.volumes.push(Verified {
            assignment,
            time: Timestamp(entry.time),
            directory: directory.into(),
        });
        Ok(())
    }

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
        let selection = Vec::from_iter(copies.flatten())
            .join(OsStr::new("\n"))
            .into_encoded_bytes();
        if let Ok(marker) = backups.join(IMPORTED_MARKER).metadata() {
            if fs::read(backups.join(IMPORTED_MARKER))? != selection {
                return Err(io::Error::other("it has the backups of other copies"));
            }
            return Ok(Timestamp::from(marker.modified()?).until(Timestamp::now()) < DAY_SECONDS);
        }
        let draft = recreate(backups.with_extension("importing"))?;
        for Verified {
            assignment,
            directory,
            ..
        } in &self.volumes
        {
            let target = draft.join(assignment.id().to_string());
            // Not links: the node must not be able to change the archive.
            for file in files(directory)? {
                create_private_directory(atomic_file::folder(&target.join(&file)))?;
                fs::copy(directory.join(&file), target.join(file))?;
            }
            let metadata = crate::service::metadata(&self.reassign(assignment, master));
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
        (new.version, new.interval, new.recipient) =
            (old.version, old.interval, old.recipient.clone());
        (new.origin, new.may_adopt, new.has_backup) = (Some(TaskId(random())), false, true);
        // It becomes bound if the claim exists, and otherwise never expires.
        (new.lifecycle, new.version.phase) = (Lifecycle::Orphaned, Phase::Active);
        new.version.epoch += VERSION_MARGIN;
        (0..VERSION_MARGIN).for_each(|_| new.version.raise_rank());
        self.keys.sign(&mut new);
        new
    }
}

impl Admin {
    /// Deletes the other Node objects that are not Ready, so that all their pods are replaced.
    pub async fn delete_lost_nodes(&self, master: &str) -> Result<(), Diagnostic> {
        for (name, node) in &self.view().await?.cluster.nodes {
            if name != master && !node.is_ready {
                self.storage
                    .delete(&format!("/api/v1/nodes/{name}"))
                    .await
                    .map_err(api_error)?;
            }
        }
        Ok(())
    }
}

/// Returns the relative paths of all regular files below a directory.
pub(super) fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for name in names(directory)?.iter().map(Path::new) {
        let metadata = directory.join(name).symlink_metadata()?;
        if metadata.is_dir() {
            all.extend(
                files(&directory.join(name))?
                    .iter()
                    .map(|file| name.join(file)),
            );
        } else if metadata.is_file() {
            all.push(name.into());
        }
    }
    Ok(all)
}
