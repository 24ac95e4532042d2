//! Reads a backup for `volume files` and `volume export`.
//!
//! It needs only the backup node, since a master may read every repository. The command's own
//! process decodes the data: like a worker, it can crash without harm to the node.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{
    Error, Id, Password, RestoreError, RestoreProgress, RestoreReport, SnapshotPath,
    with_depth_resources,
};
use hepto_volume::history::Point;
use hepto_volume::model::VolumeId;
use hepto_volume::repository::client::Readers;
use hepto_volume::system::set_oom_score;

use crate::Admin;

pub use hepto_restic::format::{Node, NodeKind};

pub use hepto_volume::printable::printable;

/// An open snapshot. Its backup node postpones pruning meanwhile, but accepts backups.
///
/// The methods block. They return an error of the output as the inner result.
pub struct Backup {
    volume: String,
    node: String,
    storage: Readers,
    password: Password,
    snapshot: Id,
}

impl Admin {
    /// Connects to the node that has a snapshot. `volume` is the name for messages.
    pub fn open_backup(
        &self,
        volume: &str,
        id: VolumeId,
        (node, snapshot): &Point,
    ) -> Result<Backup, Diagnostic> {
        let password = self.keys()?.password(id);
        let storage = self
            .members
            .route(node)
            .and_then(|route| Readers::open(route, id));
        let failed = |error: &str| {
            diagnostic!(
                E_BACKUP_READ::unavailable,
                volume,
                node,
                error = printable(error)
            )
        };
        Ok(Backup {
            volume: volume.into(),
            node: node.clone(),
            storage: storage.map_err(|error| failed(&error.to_string()))?,
            password,
            snapshot: snapshot
                .id
                .parse()
                .map_err(|_| failed("the backup's ID is invalid"))?,
        })
    }
}

impl Backup {
    /// Prints a directory's entries, or a file itself.
    pub fn list(
        &self,
        path: &Path,
        is_recursive: bool,
        print: &mut (dyn FnMut(&Path, &Node) -> io::Result<()> + Send),
    ) -> Result<io::Result<()>, Diagnostic> {
        self.read(path, |source| {
            let mut result = Ok(());
            source.list(is_recursive, &mut |path, node| {
                result = print(path, node);
                if result.is_ok() {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
            Ok(result)
        })
    }

    /// Writes a file or a directory as a tar archive.
    pub fn export(
        &self,
        path: &Path,
        output: &mut (dyn Write + Send),
        progress: &mut (dyn FnMut(RestoreProgress) + Send),
    ) -> Result<io::Result<RestoreReport>, Diagnostic> {
        self.read(path, |source| match source.export(output, progress) {
            Err(RestoreError::Engine(Error::Io { source, .. })) => Ok(Err(source)),
            result => result.map(Ok),
        })
    }

    fn read<T: Send>(
        &self,
        path: &Path,
        work: impl FnOnce(SnapshotPath) -> Result<T, RestoreError> + Send,
    ) -> Result<T, Diagnostic> {
        // The OOM killer takes this command before k3s or any pod.
        set_oom_score(&["1000"]);
        let source = SnapshotPath {
            storage: &self.storage,
            password: &self.password,
            snapshot: self.snapshot,
            path,
        };
        let no_thread = |error| Error::io("start a thread for", path)(error).into();
        let result = with_depth_resources(|| work(source)).map_err(no_thread);
        result.flatten().map_err(|error| self.diagnostic(&error))
    }

    fn diagnostic(&self, cause: &RestoreError) -> Diagnostic {
        let volume = &self.volume;
        let node = &self.node;
        let error = printable(cause.to_string());
        match cause {
            RestoreError::UnknownPath { path, suggestions } if suggestions.is_empty() => {
                diagnostic!(E_BACKUP_PATH::missing, volume, path = printable(path))
            }
            RestoreError::UnknownPath { path, suggestions } => {
                let path = printable(path);
                let suggestions = suggestions
                    .iter()
                    .map(printable)
                    .collect::<Vec<_>>()
                    .join(", ");
                diagnostic!(E_BACKUP_PATH::similar, volume, path, suggestions)
            }
            _ if cause.is_permanent() => diagnostic!(E_BACKUP_READ::damaged, volume, node, error),
            _ => diagnostic!(E_BACKUP_READ::unavailable, volume, node, error),
        }
    }
}
