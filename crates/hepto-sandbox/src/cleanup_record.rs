//! The state needed to clean up after every process of the node has died. It is a file in the run
//! directory, written before any resource is created.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::StateFile;
use serde::{Deserialize, Serialize};

use super::cgroup::Hierarchy;
use super::{Error, Settings};

const FILE_NAME: &str = "sandbox.json";

/// The resources that a sandbox may hold outside its namespaces.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CleanupRecord {
    /// The sandbox's settings, without the contents of hosts and resolv.conf.
    pub settings: Option<Settings>,
    /// Its cgroups.
    pub hierarchies: Vec<Hierarchy>,
    /// Its mount points on the host's file systems, and whether each is a directory.
    #[serde(rename = "places")]
    pub mount_points: Vec<(PathBuf, bool)>,
}

impl CleanupRecord {
    /// Returns `None` if the record is missing or invalid.
    pub fn read(run_directory: &Path) -> Option<CleanupRecord> {
        StateFile::new(run_directory.join(FILE_NAME)).read().ok()?
    }

    /// Returns the time since the sandbox was created, or `None` if there is none.
    pub fn age(run_directory: &Path) -> Option<Duration> {
        let file = fs::metadata(run_directory.join(FILE_NAME)).ok()?;
        file.modified().ok()?.elapsed().ok()
    }

    /// Writes the record atomically.
    pub fn write(&self, run_directory: &Path) -> Result<(), Error> {
        let path = run_directory.join(FILE_NAME);
        StateFile::new(&path)
            .with_mode(0o644)
            .save(self)
            .map_err(|error| Error::file("write", &path, error))
    }

    /// Removes the record. Call once nothing is left of the sandbox.
    pub fn remove(run_directory: &Path) {
        // A leftover record is harmless: the next cleanup reads it and finds nothing to do.
        let _ = fs::remove_file(run_directory.join(FILE_NAME));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_earlier_releases_are_readable() {
        for release in hepto_tests::releases() {
            let record = CleanupRecord::read(&release.join("run")).expect("the record parses");
            let settings = record.settings.expect("the record has settings");
            assert_eq!(settings.directory, Path::new("/srv/grumpy"));
            assert!(!record.hierarchies.is_empty() && !record.mount_points.is_empty());
        }
    }
}
