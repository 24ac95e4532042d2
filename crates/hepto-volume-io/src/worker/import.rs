//! Restores an upload of `volume import` into the draft of a new volume.

use std::path::PathBuf;

use hepto_restic::{Directory, Id, RestoreError, RestoreRequest, restore};
use hepto_volume::import;
use serde::{Deserialize, Serialize};

/// The task. Its output is the number of entries and attributes that it left out.
#[derive(Serialize, Deserialize)]
pub struct Extract {
    pub repository: PathBuf,
    pub snapshot: Id,
    pub target: PathBuf,
    /// The bytes that it leaves free.
    pub reserve: u64,
}

impl Extract {
    pub(super) fn run(&self) -> Result<u64, RestoreError> {
        let request = RestoreRequest {
            storage: &Directory::new(&self.repository),
            password: &import::password(),
            snapshot: self.snapshot,
            target: &self.target,
            path: None,
            baseline: None,
            reserve: self.reserve,
            exclusions: None,
        };
        Ok(restore(&request, &mut drop)?.skipped)
    }
}
