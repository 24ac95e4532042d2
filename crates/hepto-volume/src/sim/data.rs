//! The contents of a directory, and a model of what hepto-restic does with excluded paths.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hepto_restic::Exclusions;

/// The subdirectories of a volume.
pub const DIRECTORIES: [&str; 2] = ["media", "photos"];

/// A directory or a snapshot. Each file has a number of its own, which rises with time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Data {
    /// The files in the root, in ascending order.
    pub writes: Vec<u64>,
    /// The other files, each with its subdirectory.
    pub files: BTreeMap<u64, &'static str>,
    /// The subdirectories that have a `CACHEDIR.TAG`.
    pub tags: BTreeSet<&'static str>,
    /// What counts against a backup node's offer.
    pub bytes: u64,
    /// Rises with each directory that is installed.
    pub incarnation: u64,
    /// A restore into it was interrupted.
    pub is_torn: bool,
}

impl Data {
    /// Returns the numbers of all files.
    pub fn contents(&self) -> impl Iterator<Item = u64> {
        self.writes.iter().chain(self.files.keys()).copied()
    }

    pub fn contains(&self, file: u64) -> bool {
        self.writes.binary_search(&file).is_ok() || self.files.contains_key(&file)
    }

    pub fn file_count(&self) -> usize {
        self.writes.len() + self.files.len()
    }

    /// Returns the subdirectories that are excluded.
    pub fn excluded(&self, exclusions: &Exclusions) -> Vec<String> {
        let excluded = DIRECTORIES.into_iter().filter(|name| {
            exclusions.matches(Path::new(name))
                || (exclusions.excludes_caches && self.tags.contains(name))
        });
        excluded.map(String::from).collect()
    }

    /// Removes the files in these subdirectories, and returns them. The tags stay.
    pub fn take_files(&mut self, directories: &[String]) -> BTreeMap<u64, &'static str> {
        let files = std::mem::take(&mut self.files).into_iter();
        let (taken, others) = files.partition(|(_, name)| is_listed(directories, name));
        self.files = others;
        taken
    }

    /// Deletes everything outside these subdirectories.
    pub fn retain(&mut self, directories: &[String]) {
        self.writes.clear();
        self.files = self.take_files(directories);
        self.tags.retain(|name| is_listed(directories, name));
    }

    /// Makes everything outside the `skipped` subdirectories equal to the snapshot.
    pub fn restore(&mut self, mut snapshot: Data, skipped: &[String]) {
        self.retain(skipped);
        snapshot.take_files(skipped);
        snapshot.tags.retain(|name| !is_listed(skipped, name));
        self.writes = snapshot.writes;
        self.files.extend(snapshot.files);
        self.tags.extend(snapshot.tags);
        self.bytes = snapshot.bytes;
        self.is_torn = snapshot.is_torn;
    }
}

fn is_listed(directories: &[String], name: &str) -> bool {
    directories.iter().any(|directory| directory == name)
}
