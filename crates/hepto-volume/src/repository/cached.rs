//! The session of one backup, with as few requests as possible.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use hepto_restic::{FileType, Id, Storage, content_id};
use hepto_rpc::{Error, Route};

use super::client::Remote;
use super::message::Open;
use super::overview::{Contents, Difference, Overview};

/// A subdirectory, because the files of a cache are shared with those of other backup nodes.
const DIRECTORY: &str = "repository";
const FILE: &str = "overview.json";

/// Serves the reads of a backup from the [`Overview`] at the start of the session.
pub struct CachedRemote {
    /// The session.
    pub remote: Arc<Remote>,
    overview: Overview,
    new_index: Option<Contents>,
}

impl CachedRemote {
    /// Opens a session, and updates the overview in the directory `cache`.
    pub fn open(route: Route, mut open: Open, cache: &Path) -> Result<CachedRemote, Error> {
        let directory = cache.join(DIRECTORY);
        let json = fs::read(directory.join(FILE)).unwrap_or_default();
        let known: Option<Overview> = serde_json::from_slice(&json).ok();
        open.known = known.as_ref().map(Overview::fingerprint);
        let (difference, connection) = route.open(&open)?;
        let remote = Remote::start(connection)?;
        let (overview, new_index) = match known.zip(difference) {
            Some((overview, Difference::Unchanged)) => (overview, None),
            Some((mut overview, Difference::NewIndex(file))) => {
                overview
                    .indexes
                    .insert(content_id(&file.0), file.0.len() as u32);
                (overview, Some(file))
            }
            None => (Overview::read(&*remote)?, None),
        };
        if open.known != Some(overview.fingerprint()) {
            // A missing or torn file only costs requests, so a full disk must not fail the backup.
            let _ = fs::create_dir(&directory);
            let _ = fs::write(directory.join(FILE), serde_json::to_vec(&overview)?);
        }
        Ok(CachedRemote {
            remote,
            overview,
            new_index,
        })
    }
}

impl Storage for CachedRemote {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let Overview { keys, indexes, .. } = &self.overview;
        match kind {
            FileType::Key => Ok(keys
                .iter()
                .map(|(id, file)| (*id, file.0.len() as u32))
                .collect()),
            FileType::Index => Ok(indexes.clone().into_iter().collect()),
            _ => self.remote.list(kind),
        }
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        let cached = match kind {
            FileType::Key => self.overview.keys.get(id),
            FileType::Config => Some(&self.overview.config),
            FileType::Index => self
                .new_index
                .as_ref()
                .filter(|file| content_id(&file.0) == *id),
            _ => None,
        };
        match cached {
            Some(file) => Ok(file.0.clone()),
            None => self.remote.read(kind, id),
        }
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.remote.read_range(kind, id, offset, length)
    }

    /// Index files are not uploaded. The backup node would replace them with its own, at the commit
    /// or when the next session opens.
    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        match kind {
            FileType::Index => self.remote.flush(),
            _ => self.remote.create(kind, id, data),
        }
    }
}
