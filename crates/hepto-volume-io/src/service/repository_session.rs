//! Serves a repository session on a backup node.

use std::fs::File;
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::net::Shutdown;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::diagnostic;
use hepto_restic::{CatalogEntry, FileType, Id, Storage, StoreError, WriteSession, read_ahead};
use hepto_rpc::{Call, Connection, Error, Reason, Rejection};
use hepto_volume::core::node::Access;
use hepto_volume::model::{Snapshot, SnapshotKind};
use hepto_volume::repository::message::{Append, Commit, Open, Request, encode_listing};
use hepto_volume::repository::overview::Overview;

use super::repositories;
use super::repository_permit::Permit;
use super::shared::Shared;
use super::state::Subject;
use crate::worker::store::{CommitOutput, Operation, retry_while_busy};

/// The snapshots of a capture get one arrival time if they are committed within this time.
const SAME_ARRIVAL_WINDOW: Duration = Duration::from_secs(600);
const MAX_ARRIVALS: usize = 32;
const MAX_CAPTURE_ID_BYTES: usize = 64;

/// Runs a session until the client closes it.
pub fn serve(shared: &Shared, call: &mut Call, open: Open) -> Result<(), Error> {
    let peer = &call.peer;
    let cancel = &call.cancel;
    let connection = &mut call.connection;
    let append = open.append.as_ref();
    let access = append.map_or(Access::Read, |new| Access::Append(new.kind, new.epoch));
    // Before the session is registered, because the loss of the disk cancels all sessions.
    let disk = match append {
        Some(_) => repositories::require_writable(shared, false),
        None => repositories::require_readable(shared),
    };
    let permit = Permit::acquire(
        shared,
        peer,
        cancel,
        open.volume,
        access,
        &mut keepalive(connection),
    );
    let permit = permit.map_err(Rejection::from)?;
    disk.map_err(Rejection::from)?;
    let Some(append) = append else {
        return serve_reads(&permit, connection);
    };
    let mut upload = Upload {
        permit: &permit,
        peer,
        append,
        is_full: false,
    };
    let result = upload.serve(connection, open.known);
    if !matches!(result, Ok(true)) {
        // The disk may be the cause. If so, this reports it as a problem.
        let _ = repositories::require_writable(shared, true);
    }
    if upload.is_full || matches!(result, Ok(true)) {
        // The client does not wait for maintenance.
        let _ = connection.socket().shutdown(Shutdown::Write);
        permit.maintain(&append.password, upload.is_full);
    }
    result.map(drop)
}

/// Returns a callback that keeps the client waiting.
fn keepalive(connection: &mut Connection) -> impl FnMut() {
    // A commit is worth finishing even if the client is gone.
    move || drop(connection.keep_alive())
}

fn rejected(error: impl std::error::Error) -> Rejection {
    Reason::Failed.with(error)
}

fn serve_reads(permit: &Permit<'_>, connection: &mut Connection) -> Result<(), Error> {
    let store = permit.shared.settings.store.open();
    let session = retry_while_busy(|| store.read(&permit.volume.to_string())).map_err(rejected)?;
    connection.respond::<Open>(&None)?;
    loop {
        match connection.receive()? {
            Request::List(kind) => send_listing(connection, session.list(kind))?,
            Request::Read(kind, id, range) => {
                send_file(connection, session.open(kind, &id), range)?
            }
            Request::Create(..) | Request::Commit(_) => {
                return Err(Reason::Denied.with("the session is read-only").into());
            }
        }
    }
}

fn send_listing(
    connection: &mut Connection,
    files: io::Result<Vec<(Id, u32)>>,
) -> Result<(), Error> {
    match files.map(|files| encode_listing(&files)) {
        Ok(listing) => connection.send_data(listing.len() as u64, listing.as_slice()),
        Err(error) => connection.reject(&rejected(error)),
    }
}

fn send_file(
    connection: &mut Connection,
    file: io::Result<File>,
    range: Option<(u32, u32)>,
) -> Result<(), Error> {
    let positioned = file.and_then(|mut file| {
        let size = file.metadata()?.len();
        let (offset, length) = range.map_or((0, size), |(a, b)| (a.into(), b.into()));
        if offset + length > size {
            return Err(io::Error::other("the range exceeds the file"));
        }
        // A restore has several sessions, whose small reads would alternate on the disk.
        read_ahead(&file, offset..offset + length);
        file.seek(SeekFrom::Start(offset))?;
        Ok((file, length))
    });
    match positioned {
        Ok((file, length)) => connection.send_data(length, file),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            connection.reject(&Reason::NotFound.with(error))
        }
        Err(error) => connection.reject(&rejected(error)),
    }
}

/// A session that adds a snapshot.
struct Upload<'a> {
    permit: &'a Permit<'a>,
    peer: &'a NodeName,
    append: &'a Append,
    /// A limit has refused data.
    is_full: bool,
}

impl Upload<'_> {
    /// Returns whether a snapshot was committed.
    fn serve(&mut self, connection: &mut Connection, known: Option<Id>) -> Result<bool, Error> {
        let shared = self.permit.shared;
        let volume = self.permit.volume;
        let session = self.open(connection)?;
        let difference = known.and_then(|known| Overview::compare(&session, known));
        connection.respond::<Open>(&difference)?;
        let commit = self.receive_files(connection, &session);
        // The commit takes the same lock.
        drop(session);
        let result = commit.map(|commit| self.commit(connection, commit));
        // Before the response, so that any later report has the snapshot.
        repositories::inspect(shared, &[volume]);
        match result? {
            Ok(snapshot) => connection.send(&snapshot).map(|()| true),
            Err(reason) => connection.reject(&reason).map(|()| false),
        }
    }

    fn open(&self, connection: &mut Connection) -> Result<WriteSession, Rejection> {
        let shared = self.permit.shared;
        let volume = self.permit.volume;
        let store = shared.settings.store.open();
        let id = volume.to_string();
        let Append {
            kind,
            epoch,
            password,
        } = self.append;
        let reconciled = repositories::reconcile(shared, volume);
        self.authorize()?;
        if *kind == SnapshotKind::Regular {
            self.permit.repair(password, &mut keepalive(connection));
        }
        if store.needs_checkpoint(&id).unwrap_or(false) {
            let operation = Operation::Checkpoint(volume, password.clone());
            // Without it, the primary only sends some data again.
            let _ = self
                .permit
                .verify::<()>(operation, &mut keepalive(connection));
        }
        let session = retry_while_busy(|| store.write(&id, password, *epoch, *kind));
        session.map_err(|error| reconciled.err().map_or_else(|| rejected(error), Into::into))
    }

    fn receive_files(
        &mut self,
        connection: &mut Connection,
        session: &WriteSession,
    ) -> Result<Commit, Error> {
        // Once a write has failed, later files may depend on it. The client is still sending, and
        // would not see the reason if the connection were closed.
        let mut failure: Option<Rejection> = None;
        loop {
            match (connection.receive()?, &failure) {
                (Request::Create(kind, id), _) => {
                    let mut data = connection.receive_data()?;
                    failure = failure.or_else(|| self.store(session, kind, id, &mut data).err());
                    io::copy(&mut data, &mut io::sink())?;
                    match &failure {
                        Some(reason) => connection.reject(reason)?,
                        None => connection.send(&())?,
                    }
                }
                (_, Some(reason)) => connection.reject(reason)?,
                (Request::List(kind), _) => send_listing(connection, session.list(kind))?,
                (Request::Read(kind, id, range), _) => {
                    send_file(connection, session.open(kind, &id), range)?;
                }
                (Request::Commit(commit), _) => return Ok(commit),
            }
        }
    }

    fn store(
        &mut self,
        session: &WriteSession,
        kind: FileType,
        id: Id,
        data: &mut io::Take<&mut Connection>,
    ) -> Result<(), Rejection> {
        self.authorize()?;
        let result = session.upload(kind, &id, data.limit(), data);
        if let Err(StoreError::Full(limit)) = &result {
            self.set_full(Some(limit.to_string()));
        }
        result.map_err(rejected)
    }

    fn authorize(&self) -> Result<(), Rejection> {
        let shared = self.permit.shared;
        let volume = self.permit.volume;
        let access = Access::Append(self.append.kind, self.append.epoch);
        repositories::require_writable(shared, false)?;
        let state = shared.state();
        let result = state.authorize(&shared.settings, self.peer, volume, access);
        result.map_err(|denied| Reason::Denied.with(denied))
    }

    fn set_full(&mut self, limit: Option<String>) {
        self.is_full = limit.is_some();
        let id = self.permit.volume;
        self.permit.shared.update(|state| {
            let name = state.node.assignment(id).map(|own| own.volume.name());
            let problem = name.zip(limit);
            let problem = problem.map(|(volume, limit)| diagnostic!(W_BACKUP_FULL, volume, limit));
            state.facts(id).is_full = problem.is_some();
            state.set_problem(Subject::Space(id), problem);
        });
    }

    fn commit(
        &mut self,
        connection: &mut Connection,
        commit: Commit,
    ) -> Result<Snapshot, Rejection> {
        self.authorize()?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric();
        if commit.capture.len() > MAX_CAPTURE_ID_BYTES || !commit.capture.bytes().all(is_plain) {
            return Err(Reason::Invalid.with("the capture ID is invalid"));
        }
        let entry = CatalogEntry {
            snapshot: commit.snapshot,
            time: self.arrival(&commit.capture),
            captured: commit.captured,
            epoch: self.append.epoch,
            primary: self.peer.to_string(),
            capture_id: commit.capture,
            kind: self.append.kind,
            consistent: commit.is_consistent,
            size: commit.size,
            data_size: commit.data_size,
            files: commit.files,
            excluded: bounded(commit.excluded),
            damaged: false,
        };
        let operation = Operation::Commit(self.permit.volume, self.append.password.clone(), entry);
        match self.permit.verify(operation, &mut keepalive(connection))? {
            CommitOutput::Committed(entry) => {
                self.set_full(None);
                Ok(repositories::snapshot(&entry))
            }
            CommitOutput::Full(limit) => {
                self.set_full(Some(limit.clone()));
                Err(Reason::Failed.with(limit))
            }
        }
    }

    /// Returns one time for all volumes of a capture, so that retention keeps the same captures.
    fn arrival(&self, capture: &str) -> Timestamp {
        let now = hepto_volume::clock::now();
        let arrivals = &mut self.permit.shared.state().arrivals;
        arrivals
            .retain(|(.., time)| *time <= now && now.duration_since(*time) < SAME_ARRIVAL_WINDOW);
        let mut known = arrivals.iter();
        if let Some((.., time)) = known.find(|(peer, id, _)| peer == self.peer && id == capture) {
            return *time;
        }
        if arrivals.len() == MAX_ARRIVALS {
            arrivals.remove(0);
        }
        arrivals.push((self.peer.clone(), capture.into(), now));
        now
    }
}

/// Limits what a primary adds to the catalog and to this node's reports.
fn bounded(paths: Vec<String>) -> Vec<String> {
    const MAX_PATHS: usize = 40;
    const MAX_CHARS: usize = 255;
    let paths = paths.into_iter().take(MAX_PATHS);
    paths
        .map(|path| path.chars().take(MAX_CHARS).collect())
        .collect()
}
