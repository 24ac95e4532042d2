//! Receives the uploads of `volume import`, and makes new volumes of them.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use hepto_base::atomic_file;
use hepto_diagnostic::{diagnostic, log};
use hepto_restic::{Directory, FileType, Id, Storage, StoreError, content_id, create_repository};
use hepto_rpc::{Call, Reason, Rejection};
use hepto_sandbox::disk::WORK_DIR;
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::fence::hide;
use hepto_volume::import::{self, Action, Upload, UploadStatus};
use hepto_volume::model::{JobError, TaskId};
use hepto_volume::quantity::available_before_eviction;
use hepto_volume::repository::message::encode_listing;
use hepto_volume::sandbox::Sandbox;

use super::error::{Error, Result, failed};
use super::settings::Settings;
use super::shared::Shared;
use super::worker_runner::{Runner, wait_until};
use crate::worker::import::Extract;
use crate::worker::{Priority, Task};

/// In the work directory: the uploads, by the digest of their claim's name.
pub const IMPORT_DIR: &str = "import";
/// An upload that is unused for this long is deleted.
pub const UPLOAD_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// An import leaves this much free above the eviction threshold.
const MARGIN_BYTES: u64 = 16 << 20;

/// The place of one upload, on a disk that works.
pub struct Location {
    /// The directory of the volumes on that disk.
    volumes: PathBuf,
    /// Has the repository and any draft.
    directory: PathBuf,
    pub repository: Directory,
    /// The bytes that must stay free.
    pub reserve: u64,
    available: u64,
}

impl Location {
    pub fn of(shared: &Shared, upload: &Upload) -> Result<Location> {
        let settings = &shared.settings;
        let mut state = shared.state();
        state.observe(settings, &[]);
        let sandbox = state.sandbox.clone().ok_or(JobError::NoSandbox)?;
        let facts = &state.node.facts;
        let failures = &facts.disk_failures;
        if failures.main.is_some() || (upload.is_bulk && failures.bulk.is_some()) {
            return Err(Error::Import("its disk has failed or is not mounted"));
        }
        let uses_bulk_disk = upload.is_bulk && facts.bulk_space.is_some();
        let space = if uses_bulk_disk {
            facts.bulk_space
        } else {
            facts.space
        };
        drop(state);
        let space = space.ok_or(JobError::NoSandbox)?;
        let mut reserve = MARGIN_BYTES;
        if !uses_bulk_disk {
            let size = space.capacity;
            reserve += size - available_before_eviction(&settings.eviction_thresholds, size, size);
        }
        let volumes = if upload.is_bulk {
            sandbox.host_path(&settings.bulk_volumes())
        } else {
            sandbox.host_path(&settings.volumes)
        };
        let name = content_id(upload.volume.as_bytes()).to_hex();
        let directory = volumes.join(WORK_DIR).join(IMPORT_DIR).join(name);
        Ok(Location {
            repository: Directory::new(directory.join("repository")),
            available: space.available.saturating_sub(MARGIN_BYTES),
            volumes,
            directory,
            reserve,
        })
    }

    /// The config file is random, is written last, and is deleted first.
    fn token(&self) -> Option<u64> {
        let config = self.repository.read(FileType::Config, &Id::default());
        Some(u64::from_be_bytes(*config.ok()?.first_chunk()?))
    }

    fn list(&self, kind: FileType) -> Result<Vec<(Id, u32)>> {
        let files = self.repository.list(kind);
        files.map_err(|error| Error::Io("list the upload", error))
    }

    fn status(&self) -> Result<UploadStatus> {
        let packs = self.list(FileType::Pack)?;
        Ok(UploadStatus {
            token: self.token(),
            bytes: packs.iter().map(|(_, size)| u64::from(*size)).sum(),
            is_complete: !self.list(FileType::Snapshot)?.is_empty(),
            available: self.available,
        })
    }

    /// The restore verifies the content. Passing through the upload's directory postpones its expiry.
    fn store(&self, kind: FileType, id: Id, data: &mut io::Take<impl Read>) -> io::Result<()> {
        let length = data.limit();
        if length > self.available {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.repository.path(kind, &id);
        let parent = atomic_file::folder(&path);
        create_private_directory(parent)?;
        let temporary = self.directory.join(Id::random().to_hex());
        let mut file = File::create_new(&temporary)?;
        let result = io::copy(data, &mut file).and_then(|copied| {
            if copied < length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(parent)?.sync_all()
        });
        if result.is_err() {
            let _ = fs::remove_file(temporary);
        }
        result
    }
}

/// Returns whether the node has ever received an upload.
pub fn has_directory(settings: &Settings, sandbox: Option<&Sandbox>) -> bool {
    sandbox.is_some_and(|sandbox| {
        settings.work_directory(sandbox, IMPORT_DIR).exists()
            || settings.bulk_work_directory(sandbox, IMPORT_DIR).exists()
    })
}

/// Runs a session until the client closes it, or an action fails.
pub fn serve(shared: &Shared, call: &mut Call, upload: Upload) -> Result<(), hepto_rpc::Error> {
    let locate = || Location::of(shared, &upload).map_err(rejection);
    let connection = &mut call.connection;
    connection.respond::<Upload>(&locate()?.status().map_err(rejection)?)?;
    let cancel = &call.cancel;
    loop {
        let action = connection.receive()?;
        let location = locate();
        let mut data = connection.receive_data()?;
        let stored = match (action, &location) {
            (Action::Create(token, kind, id), Ok(location)) if location.token() == Some(token) => {
                let result = location.store(kind, id, &mut data);
                result.map_err(|error| Error::Io("store the upload", error))
            }
            (Action::Create(..), _) => Err(Error::Import("another command has deleted the upload")),
            _ => Ok(()),
        };
        // The client sees a rejection only once it has sent everything.
        io::copy(&mut data, &mut io::sink())?;
        let mut session = Session {
            runner: Runner {
                shared,
                cancel,
                priority: Priority::Normal,
            },
            upload: &upload,
            location: location?,
            tick: &mut || {
                if connection.keep_alive().is_err() {
                    cancel.cancel();
                }
            },
        };
        let response = stored.and_then(|()| session.run(action));
        let response = response.map_err(rejection)?;
        connection.send_data(response.len() as u64, response.as_slice())?;
    }
}

/// The client waits for a node that is starting, unless the reason is [`Reason::Failed`].
fn rejection(error: Error) -> Rejection {
    match error {
        Error::Job(JobError::NoSandbox) => Reason::NotFound.with(error),
        _ => error.into(),
    }
}

struct Session<'a> {
    runner: Runner<'a>,
    upload: &'a Upload,
    location: Location,
    /// Keeps the client waiting.
    tick: &'a mut dyn FnMut(),
}

impl Session<'_> {
    /// Returns the response.
    fn run(&mut self, action: Action) -> Result<Vec<u8>> {
        match action {
            Action::Begin => return Ok(self.begin()?.to_string().into_bytes()),
            Action::List(kind) => return Ok(encode_listing(&self.location.list(kind)?)),
            Action::Read(kind, id) => {
                let data = self.location.repository.read(kind, &id);
                return data.map_err(|error| Error::Io("read the upload", error));
            }
            Action::Create(..) => {}
            Action::Extract(id, snapshot) => self.extract(id, snapshot)?,
            Action::Install(id) => self.install(id)?,
            Action::Discard => self.discard()?,
        }
        Ok(Vec::new())
    }

    /// Waits for the sessions of other commands, and postpones the upload's expiry.
    fn lock(&mut self) -> Result<File> {
        let open = || {
            create_private_directory(&self.location.directory)?;
            let directory = File::open(&self.location.directory)?;
            directory.set_modified(SystemTime::now())?;
            Ok(directory)
        };
        let directory = open().map_err(|error| Error::Io("open the upload", error))?;
        wait_until(self.runner.cancel, || {
            (self.tick)();
            match directory.try_lock() {
                Ok(()) => Ok(true),
                Err(TryLockError::WouldBlock) => Ok(false),
                Err(TryLockError::Error(error)) => Err(Error::Io("lock the upload", error)),
            }
        })?;
        Ok(directory)
    }

    fn remove(&mut self, mut paths: Vec<PathBuf>) -> Result<()> {
        paths.retain(|path| path.exists());
        if paths.is_empty() {
            return Ok(());
        }
        self.runner.run(Task::Remove(paths), &mut |_| (self.tick)())
    }

    fn begin(&mut self) -> Result<u64> {
        let _lock = self.lock()?;
        if self.location.token().is_none() {
            self.remove(vec![self.location.repository.root().into()])?;
            let created = create_repository(&self.location.repository, &import::password(), 0);
            created.map_err(StoreError::from)?;
        }
        let token = self.location.token();
        token.ok_or(Error::Import("the upload is unreadable"))
    }

    fn draft(&self, id: TaskId) -> PathBuf {
        self.location.directory.join(id.to_string())
    }

    fn volume_directory(&self, id: TaskId) -> PathBuf {
        self.location.volumes.join(self.upload.directory_name(id))
    }

    fn extract(&mut self, id: TaskId, snapshot: Id) -> Result<()> {
        let _lock = self.lock()?;
        // Only an earlier run of the same import can have created it.
        if self.volume_directory(id).exists() {
            return Ok(());
        }
        let task = Extract {
            repository: self.location.repository.root().into(),
            snapshot,
            target: self.draft(id),
            reserve: self.location.reserve,
        };
        let entries = fs::read_dir(&self.location.directory).into_iter().flatten();
        let mut drafts: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        drafts.retain(|path| path.is_dir() && *path != task.repository && *path != task.target);
        self.remove(drafts)?;
        let count: u64 = self
            .runner
            .run(Task::Extract(task), &mut |_| (self.tick)())?;
        if count > 0 {
            let volume = &self.upload.volume;
            log!(WARN, diagnostic!(W_BACKUP_SKIPPED, volume, count));
        }
        Ok(())
    }

    fn install(&mut self, id: TaskId) -> Result<()> {
        let _lock = self.lock()?;
        let directory = self.volume_directory(id);
        if directory.exists() {
            return Ok(());
        }
        hide::move_into_place(&self.draft(id), &directory).map_err(failed("create", &directory))
    }

    fn discard(&mut self) -> Result<()> {
        if !self.location.directory.exists() {
            return Ok(());
        }
        let _lock = self.lock()?;
        let repository = &self.location.repository;
        let config = repository.path(FileType::Config, &Id::default());
        self.remove(vec![config, self.location.directory.clone()])
    }
}
