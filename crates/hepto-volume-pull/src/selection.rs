//! Selects one volume's backup among the pulled copies.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hepto_base::{Timestamp, atomic_file, plain_text};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{
    CatalogEntry, Directory, SnapshotKind, SnapshotPath, decode_catalog, with_depth_resources,
};
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::keys::Keys;
use hepto_volume::model::{Assignment, Lifecycle, VolumeId};

use crate::directory::files;
use crate::protocol::CATALOG;
use crate::salvage::Salvage;
use crate::verification::{claimed_assignment, claimed_name};

/// A complete backup is preferred to a newer one that lacks files, unless it is older by more than this.
const MAX_ROLLBACK: Duration = Duration::from_hours(2 * 24);
/// Each attempt reads the whole repository.
const MAX_SALVAGE_ATTEMPTS: usize = 3;
const MAX_NAMED_PATHS: usize = 50;

/// A repository whose newest backup was read completely.
pub struct Verified {
    pub assignment: Assignment,
    /// Of that backup.
    pub time: Timestamp,
    pub directory: PathBuf,
    /// If the repository is damaged.
    salvage: Option<Salvage>,
    /// The disk space for the repository and the restored files.
    pub(super) bytes: u64,
}

impl Verified {
    /// Returns the files and directories that are unreadable.
    pub fn lost_paths(&self) -> &[PathBuf] {
        self.salvage.as_ref().map_or(&[], Salvage::lost_paths)
    }

    pub(super) fn copy_to(&self, target: &Path) -> io::Result<()> {
        let salvage = self.salvage.as_ref();
        let mut intact = files(&self.directory)?;
        intact.retain(|file| salvage.is_none_or(|salvage| salvage.keeps(&self.directory, file)));
        copy_files(&self.directory, &intact, target)?;
        salvage.map_or(Ok(()), |salvage| {
            copy_files(salvage.path(), &files(salvage.path())?, target)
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

/// A volume's repository in one copy.
pub(super) struct Candidate {
    pub directory: PathBuf,
    pub is_in_last_copy: bool,
}

#[derive(Default)]
pub(super) struct Selection {
    pub volume: Option<Verified>,
    pub warnings: Vec<Diagnostic>,
    /// If the volume is lost, in whole or in part.
    pub error: Option<Diagnostic>,
}

/// Returns the regular backups of a repository, oldest first.
pub(super) fn backups(repository: &Path) -> Vec<CatalogEntry> {
    let mut entries = decode_catalog(&fs::read(repository.join(CATALOG)).unwrap_or_default());
    entries.retain(|entry| entry.kind == SnapshotKind::Regular);
    entries
}

fn has_damaged_catalog(repository: &Path) -> bool {
    let text = fs::read(repository.join(CATALOG)).unwrap_or_default();
    let lines = text.split(|byte| *byte == b'\n');
    lines.filter(|line| !line.is_empty()).count() != decode_catalog(&text).len()
}

fn summarize(paths: &[PathBuf]) -> String {
    let named = paths.iter().take(MAX_NAMED_PATHS);
    let named = named.map(|path| plain_text(&path.to_string_lossy()));
    let text = named.collect::<Vec<_>>().join(", ");
    match paths.len().saturating_sub(MAX_NAMED_PATHS) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

/// Takes the candidates newest first.
pub(super) fn select(
    keys: &Keys,
    id: VolumeId,
    candidates: &[Candidate],
    progress: &mut dyn FnMut(&str),
) -> Selection {
    let mut names = candidates
        .iter()
        .filter_map(|candidate| claimed_name(&candidate.directory));
    let name = names.next().unwrap_or(format!("the volume {id}"));
    progress(&name);
    let mut selection = Selection::default();
    for Candidate {
        directory,
        is_in_last_copy,
    } in candidates
    {
        let path = directory.display();
        let skipped = |error: &str| diagnostic!(W_PULL_SKIPPED::volume, name, path, error);
        let time = backups(directory)
            .pop()
            .map_or(Timestamp::EPOCH, |entry| entry.time);
        let partial = selection.volume.as_ref();
        if partial.is_some_and(|partial| partial.time > time + MAX_ROLLBACK) {
            break;
        }
        let assignment = read_assignment(keys, id, directory);
        let is_deleted =
            |assignment: &Assignment| matches!(assignment.lifecycle, Lifecycle::Deleted(_));
        if assignment.as_ref().is_ok_and(is_deleted) && !is_in_last_copy {
            selection.warnings.push(skipped("its claim was deleted"));
            return selection;
        }
        // Of several damaged copies, the newest counts.
        match assignment.and_then(|assignment| read(keys, assignment, directory, partial.is_none()))
        {
            Ok(verified) if verified.lost_paths().is_empty() => {
                if let Some(partial) = partial {
                    let error = format!("it lacks {}", summarize(partial.lost_paths()));
                    let path = partial.directory.display();
                    selection
                        .warnings
                        .push(diagnostic!(W_PULL_SKIPPED::volume, name, path, error));
                }
                if verified.salvage.is_some() || has_damaged_catalog(directory) {
                    selection
                        .warnings
                        .push(diagnostic!(W_PULL_SKIPPED::history, name, path));
                }
                selection.volume = Some(verified);
                return selection;
            }
            Ok(verified) => selection.volume = Some(verified),
            Err(_) if partial.is_some() => {}
            Err(error) => {
                let error = plain_text(&format!("{:.300}", error.to_string()));
                selection.warnings.push(skipped(&error));
            }
        }
    }
    selection.warnings.truncate(1);
    selection.error = Some(match &selection.volume {
        Some(partial) => diagnostic!(
            E_PULL_DAMAGED::files,
            name,
            paths = summarize(partial.lost_paths())
        ),
        None => diagnostic!(E_PULL_DAMAGED::volume, name),
    });
    selection
}

fn read_assignment(keys: &Keys, id: VolumeId, directory: &Path) -> io::Result<Assignment> {
    let assignment = claimed_assignment(directory)?;
    if assignment.id() != id || !keys.verify(&assignment) {
        return Err(io::Error::other(
            "the cluster of this master snapshot has not signed it",
        ));
    }
    Ok(assignment)
}

fn read(
    keys: &Keys,
    assignment: Assignment,
    directory: &Path,
    may_salvage: bool,
) -> io::Result<Verified> {
    let backups = backups(directory);
    let newest = backups.last().ok_or(io::Error::other("it has no backup"))?;
    let password = &keys.password(assignment.id());
    let source = SnapshotPath {
        storage: &Directory::new(directory),
        password,
        snapshot: newest.snapshot,
        path: Path::new(""),
    };
    let files = files(directory)?;
    let mut verified = Verified {
        assignment,
        time: newest.time,
        directory: directory.into(),
        salvage: None,
        bytes: 0,
    };
    for file in &files {
        verified.bytes += directory.join(file).metadata()?.len();
    }
    let exported = with_depth_resources(|| source.export(&mut io::sink(), &mut |_| ()))?;
    let exported = exported.map_err(io::Error::other).and_then(|report| {
        // The import copies the history too.
        let mut paths = files.iter().map(|file| directory.join(file));
        paths.try_for_each(|path| fs::read(path).map(drop))?;
        Ok(report.bytes)
    });
    let error = match exported {
        Ok(bytes) => {
            verified.bytes += bytes;
            return Ok(verified);
        }
        Err(error) => error,
    };
    let attempts = if may_salvage { MAX_SALVAGE_ATTEMPTS } else { 0 };
    for entry in backups.iter().rev().take(attempts) {
        if let Ok(salvage) = Salvage::new(directory, password, entry.clone()) {
            verified.time = entry.time;
            verified.bytes += entry.data_size.unwrap_or(entry.size);
            verified.salvage = Some(salvage);
            return Ok(verified);
        }
    }
    Err(error)
}
