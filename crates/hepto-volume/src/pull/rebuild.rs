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

use super::archive::{DAY_SECONDS, FORMAT, failed};
use super::directory::{files, names, recreate, times};
use super::protocol::{CATALOG, MASTER, METADATA};
use super::salvage::Salvage;
use super::verification::claimed_name;
use crate::admin::{Admin, api_error};
use crate::directory_identity::create_private_directory;
use crate::keys::Keys;
use crate::model::{Assignment, Lifecycle, Phase, TaskId, VolumeId};
use crate::system::random;

/// In a backup directory whose import is complete. It lists the copies that were used.
const IMPORTED_MARKER: &str = ".imported";
/// More epochs and takeovers than the lost cluster can have had since the pull.
const VERSION_MARGIN: u64 = 1000;
const MAX_NAMED_PATHS: usize = 50;

/// The copies that a rebuild may use, newest first.
pub struct Copies(Vec<(Timestamp, PathBuf)>);

/// A repository whose newest backup was read completely.
pub struct Verified {
    pub assignment: Assignment,
    /// Of that backup.
    pub time: Timestamp,
    pub directory: PathBuf,
    /// If the repository is damaged.
    salvage: Option<Salvage>,
    /// The disk space for the repository and the restored files.
    bytes: u64,
}

impl Verified {
    /// Returns the files and directories that are unreadable.
    pub fn lost_paths(&self) -> &[PathBuf] {
        self.salvage.as_ref().map_or(&[], Salvage::lost_paths)
    }

    fn copy_to(&self, target: &Path) -> io::Result<()> {
        let salvage = self.salvage.as_ref();
        let mut intact = files(&self.directory)?;
        intact.retain(|file| salvage.is_none_or(|it| it.keeps(&self.directory, file)));
        copy_files(&self.directory, &intact, target)?;
        salvage.map_or(Ok(()), |it| {
            copy_files(it.path(), &files(it.path())?, target)
        })
    }
}

/// Not links: the node must not be able to change the archive.
fn copy_files(source: &Path, files: &[PathBuf], target: &Path) -> io::Result<()> {
    for file in files {
        create_private_directory(atomic_file::folder(&target.join(file)))?;
        fs::copy(source.join(file), target.join(file))?;
    }
    Ok(())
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

    /// Finds each volume's newest backup that is authentic and complete. Without one, it takes what
    /// is readable of the newest.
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
            errors: Vec::new(),
        };
        for (id, directories) in candidates {
            let newest_first = directories.into_iter().rev();
            let directories = newest_first.map(|((_, pulled), directory)| Candidate {
                directory,
                is_in_last_copy: pulled == self.0[0].0,
            });
            rebuild.add(id, &Vec::from_iter(directories), progress);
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

/// A volume's repository in one copy.
struct Candidate {
    directory: PathBuf,
    is_in_last_copy: bool,
}

fn summarize(paths: &[PathBuf]) -> String {
    let named = paths.iter().take(MAX_NAMED_PATHS);
    let named = named.map(|path| plain_text(&path.to_string_lossy()));
    let text = Vec::from_iter(named).join(", ");
    match paths.len().saturating_sub(MAX_NAMED_PATHS) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

impl Rebuild {
    fn add(&mut self, id: VolumeId, candidates: &[Candidate], progress: &mut dyn FnMut(&str)) {
        let mut names = candidates
            .iter()
            .filter_map(|it| claimed_name(&it.directory));
        let name = names.next().unwrap_or(format!("the volume {id}"));
        progress(&name);
        let mut selected: Option<Verified> = None;
        let mut skipped = Vec::new();
        for candidate in candidates {
            let path = candidate.directory.display();
            let result = self.assignment(id, &candidate.directory).and_then(|it| {
                let is_deleted = matches!(it.lifecycle, Lifecycle::Deleted(_));
                if is_deleted && !candidate.is_in_last_copy {
                    return Ok(None);
                }
                // Of several damaged copies, the newest counts.
                self.read(it, &candidate.directory, selected.is_none())
                    .map(Some)
            });
            let error = match result {
                Ok(None) => {
                    let error = "its claim was deleted";
                    self.warnings
                        .push(diagnostic!(W_PULL_SKIPPED::volume, name, path, error));
                    return;
                }
                Ok(Some(verified)) if verified.lost_paths().is_empty() => {
                    self.warnings.append(&mut skipped);
                    selected = Some(verified);
                    break;
                }
                Ok(Some(verified)) => {
                    let error = format!("it lacks {}", summarize(verified.lost_paths()));
                    selected = Some(verified);
                    error
                }
                Err(error) => plain_text(&format!("{:.300}", error.to_string())),
            };
            skipped.push(diagnostic!(W_PULL_SKIPPED::volume, name, path, error));
        }
        let Some(verified) = selected else {
            self.warnings.extend(skipped.into_iter().next());
            self.errors.push(diagnostic!(E_PULL_DAMAGED::volume, name));
            return;
        };
        if !verified.lost_paths().is_empty() {
            let paths = summarize(verified.lost_paths());
            self.errors
                .push(diagnostic!(E_PULL_DAMAGED::files, name, paths));
        }
        self.bytes += verified.bytes;
        self.volumes.push(verified);
    }

    fn assignment(&self, id: VolumeId, directory: &Path) -> io::Result<Assignment> {
        let metadata: VolumeMetadata =
            serde_json::from_slice(&fs::read(directory.join(METADATA))?)?;
        let assignment: Assignment = serde_json::from_value(metadata.extra)?;
        if assignment.id() != id || !self.keys.verify(&assignment) {
            return Err(io::Error::other(
                "the cluster of this master snapshot has not signed it",
            ));
        }
        Ok(assignment)
    }

    fn read(
        &self,
        assignment: Assignment,
        directory: &Path,
        may_salvage: bool,
    ) -> io::Result<Verified> {
        let entry = newest(directory).ok_or(io::Error::other("it has no backup"))?;
        let password = &self.keys.password(assignment.id());
        let source = SnapshotPath {
            storage: &Directory::new(directory),
            password,
            snapshot: entry.snapshot,
            path: Path::new(""),
        };
        let mut verified = Verified {
            assignment,
            time: Timestamp(entry.time),
            directory: directory.into(),
            salvage: None,
            bytes: entry.data_size.unwrap_or(entry.size),
        };
        match with_depth_resources(|| source.export(&mut io::sink(), &mut |_| ()))? {
            Ok(report) => verified.bytes = report.bytes,
            Err(_) if may_salvage => {
                verified.salvage = Some(Salvage::new(directory, password, entry)?);
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        for file in files(directory)? {
            verified.bytes += directory.join(file).metadata()?.len();
        }
        Ok(verified)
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
        for volume in &self.volumes {
            let assignment = &volume.assignment;
            let target = draft.join(assignment.id().to_string());
            volume.copy_to(&target)?;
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
