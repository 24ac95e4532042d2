//! The operations of a backup node's store that decrypt data or take long.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_restic::{CatalogEntry, Id, Password, Store, StoreError};
use hepto_volume::model::VolumeId;
use hepto_volume::requests::KeyChange;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use super::Failure;

const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// A [`Store`], in a form that can be sent to a worker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoreSettings {
    pub directory: PathBuf,
    pub offered: u64,
    /// Replaces the default reserve of the file system.
    pub reserve: Option<u64>,
}

impl StoreSettings {
    /// Returns the store. This does no I/O.
    pub fn open(&self) -> Store {
        let store = Store::new(&self.directory, self.offered);
        self.reserve.into_iter().fold(store, Store::with_reserve)
    }
}

/// Retries a request while the repository is locked. The service never runs two conflicting ones,
/// but a worker that was killed with the previous run may hold a lock for another moment.
pub fn retry_while_busy<T>(
    mut request: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    loop {
        match request() {
            Err(StoreError::Busy) if Instant::now() < deadline => sleep(BUSY_TIMEOUT / 100),
            result => return result,
        }
    }
}

/// The task.
#[derive(Serialize, Deserialize)]
pub struct StoreTask {
    pub store: StoreSettings,
    pub operation: Operation,
}

/// What a [`StoreTask`] does.
#[derive(Serialize, Deserialize)]
pub enum Operation {
    /// Its output is a [`CommitOutput`].
    Commit(VolumeId, Password, CatalogEntry),
    Checkpoint(VolumeId, Password),
    /// Its output is a `MaintenanceReport`.
    Maintain(VolumeId, Password),
    /// Its output is a `MaintenanceReport`.
    Erase(VolumeId, Password, Vec<Id>),
    Rekey(KeyChange),
    Scrub(VolumeId),
    Remove(VolumeId),
    FinishRemovals,
}

/// The result of a commit, unless it has failed for another reason.
#[derive(Serialize, Deserialize)]
pub enum CommitOutput {
    Committed(CatalogEntry),
    /// Maintenance may make room. The text names the limit.
    Full(String),
}

impl StoreTask {
    pub(super) fn run(&self) -> Result<Value, Failure> {
        Ok(retry_while_busy(|| self.run_once())??)
    }

    fn run_once(&self) -> Result<serde_json::Result<Value>, StoreError> {
        let store = self.store.open();
        let now = Timestamp::now();
        match &self.operation {
            Operation::Commit(volume, password, entry) => {
                let result = store.commit(&volume.to_string(), password, entry, &mut drop);
                return Ok(to_value(match result {
                    Err(error @ (StoreError::Full(_) | StoreError::TooManySnapshots)) => {
                        CommitOutput::Full(error.to_string())
                    }
                    result => CommitOutput::Committed(result?),
                }));
            }
            // It never runs during an operation, whose snapshots could otherwise expire.
            Operation::Maintain(volume, password) => {
                let report = store.maintain(&volume.to_string(), password, now, &mut drop)?;
                return Ok(to_value(report));
            }
            Operation::Erase(volume, password, snapshots) => {
                let report = store.erase(&volume.to_string(), password, snapshots, now)?;
                return Ok(to_value(report));
            }
            Operation::Checkpoint(volume, password) => {
                store.checkpoint(&volume.to_string(), password, now, &mut drop)?;
            }
            Operation::Rekey(change) => store.rekey(
                &change.volume.to_string(),
                &change.former,
                &change.password,
                change.sealed_password().as_deref(),
            )?,
            Operation::Scrub(volume) => _ = store.scrub(&volume.to_string(), now)?,
            Operation::Remove(volume) => store.remove(&volume.to_string())?,
            Operation::FinishRemovals => store.finish_removals()?,
        }
        Ok(Ok(Value::Null))
    }
}
