//! Checks that the directory at a volume's path is the one that its primary knows.

use std::io;

use hepto_volume::model::{Assignment, Facts, VolumeFacts};
use hepto_volume::sandbox::Sandbox;
use rustix::io::Errno;

use super::settings::Settings;

/// The result of a check.
#[derive(PartialEq, Eq)]
pub enum LiveDirectory {
    /// Another node is the primary.
    Elsewhere,
    Intact,
    /// It is gone or was replaced.
    Missing,
    /// The record of its identity, at this path, is unusable.
    LostRecord(String),
    /// Its disk has failed or is not mounted.
    Unreadable,
}

impl LiveDirectory {
    pub fn record(self, facts: &mut VolumeFacts) {
        facts.is_verified = self == Self::Intact;
        facts.is_unreadable = self == Self::Unreadable;
        facts.is_missing = !matches!(self, Self::Intact | Self::Elsewhere);
        facts.lost_record = match self {
            Self::LostRecord(path) => Some(path),
            _ => None,
        };
    }
}

/// Returns `None` after an error that is not about the directory.
pub fn inspect(
    settings: &Settings,
    sandbox: &Sandbox,
    facts: &Facts,
    assignment: &Assignment,
) -> Option<LiveDirectory> {
    if assignment.primary != *settings.name {
        return Some(LiveDirectory::Elsewhere);
    }
    if facts.disk_failures.of(&assignment.volume).is_some() {
        return Some(LiveDirectory::Unreadable);
    }
    let Ok(paths) = settings.paths(sandbox, &assignment.volume) else {
        return Some(LiveDirectory::Missing);
    };
    Some(match paths.marked.is_intact() {
        Ok(true) => LiveDirectory::Intact,
        Ok(false) if !assignment.may_adopt && paths.marked.has_lost_record() => {
            let path = paths.marked.record.display();
            LiveDirectory::LostRecord(sandbox.describe(&settings.node_directory, path))
        }
        Ok(false) => LiveDirectory::Missing,
        Err(error) if is_resource_exhausted(&error) => return None,
        Err(_) => LiveDirectory::Unreadable,
    })
}

fn is_resource_exhausted(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOSPC | Errno::DQUOT)
    )
}
