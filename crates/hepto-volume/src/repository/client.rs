//! The client of a repository session, as a [`Storage`].

use std::io::{self, ErrorKind, Read};
use std::sync::{Arc, Mutex, Weak};

use hepto_base::sync::lock;
use hepto_restic::{FileType, Id, Storage};
use hepto_rpc::{Connection, Error, KEEPALIVE_INTERVAL, Reason, Route};

use super::message::{Commit, Open, Request, decode_listing};
use crate::model::{Snapshot, VolumeId};

/// Packs that may be in flight, so that the uplink stays busy while the server writes one.
const MAX_UNACKNOWLEDGED: usize = 4;
/// A restore reads from this many threads.
const READ_SESSIONS: usize = 4;

/// A repository on a backup node.
pub struct Remote(Mutex<Session>);

struct Session {
    connection: Connection,
    /// Create requests whose response has not been read.
    unacknowledged: usize,
    /// After this error, responses no longer match their requests.
    failure: Option<String>,
}

impl Remote {
    /// Opens a session, and keeps it alive until it is dropped.
    pub fn open(route: Route, open: &Open) -> Result<Arc<Remote>, Error> {
        let (_, connection) = route.open(open)?;
        Remote::start(connection)
    }

    pub(super) fn start(connection: Connection) -> Result<Arc<Remote>, Error> {
        let remote = Arc::new(Remote(Mutex::new(Session {
            connection,
            unacknowledged: 0,
            failure: None,
        })));
        let weak = Arc::downgrade(&remote);
        std::thread::Builder::new().spawn(move || keep_alive(&weak))?;
        Ok(remote)
    }

    /// Waits until the server has stored all files.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.with_session(|session| session.await_acknowledgements(0))
    }

    /// Has the server verify a snapshot and add it to the history.
    pub fn commit(&self, commit: Commit) -> io::Result<Snapshot> {
        self.with_session(|session| {
            session.request(&Request::Commit(commit))?;
            session.connection.receive()
        })
    }

    fn with_session<T>(&self, run: impl FnOnce(&mut Session) -> Result<T, Error>) -> io::Result<T> {
        let mut session = lock(&self.0);
        if let Some(failure) = &session.failure {
            return Err(io::Error::other(failure.clone()));
        }
        run(&mut session).map_err(|error| {
            if error.is(Reason::NotFound) {
                return io::Error::new(ErrorKind::NotFound, error);
            }
            if !matches!(error, Error::Rejected(_)) {
                session.failure = Some(error.to_string());
            }
            io::Error::other(error)
        })
    }

    fn download(&self, request: &Request, expected: Option<u32>) -> io::Result<Vec<u8>> {
        self.with_session(|session| {
            session.request(request)?;
            let mut payload = session.connection.receive_data()?;
            if expected.is_some_and(|length| payload.limit() != u64::from(length)) {
                return Err(Error::Invalid("the data has the wrong length".into()));
            }
            let mut data = Vec::with_capacity(payload.limit().min(8 << 20) as usize);
            payload.read_to_end(&mut data)?;
            match payload.limit() {
                0 => Ok(data),
                _ => Err(Error::closed()),
            }
        })
    }
}

impl Session {
    fn await_acknowledgements(&mut self, max_remaining: usize) -> Result<(), Error> {
        while self.unacknowledged > max_remaining {
            self.unacknowledged -= 1;
            self.connection.receive::<()>()?;
        }
        Ok(())
    }

    fn request(&mut self, request: &Request) -> Result<(), Error> {
        self.await_acknowledgements(0)?;
        self.connection.send(request)
    }
}

impl Storage for Remote {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        decode_listing(&self.download(&Request::List(kind), None)?).map_err(io::Error::other)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.download(&Request::Read(kind, *id, None), None)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        let request = Request::Read(kind, *id, Some((offset, length)));
        self.download(&request, Some(length))
    }

    /// A pack's error is returned by a later call, at the latest by that for its index.
    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        self.with_session(|session| {
            session
                .connection
                .send_with_data(&Request::Create(kind, *id), data)?;
            session.unacknowledged += 1;
            session.await_acknowledgements(match kind {
                FileType::Pack => MAX_UNACKNOWLEDGED,
                _ => 0,
            })
        })
    }
}

/// Several read-only sessions, so that the round trips of concurrent reads overlap.
pub struct Readers(Vec<Arc<Remote>>);

impl Readers {
    /// Opens the sessions.
    pub fn open(route: Route, volume: VolumeId) -> Result<Readers, Error> {
        let open = Open {
            volume,
            append: None,
            known: None,
        };
        let sessions = (0..READ_SESSIONS).map(|_| Remote::open(route, &open));
        sessions.collect::<Result<_, _>>().map(Readers)
    }

    fn idle(&self) -> &Remote {
        let idle = self.0.iter().find(|remote| remote.0.try_lock().is_ok());
        idle.unwrap_or(&self.0[0])
    }
}

impl Storage for Readers {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.idle().list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.idle().read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.idle().read_range(kind, id, offset, length)
    }

    fn create(&self, _: FileType, _: &Id, _: &[u8]) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// A session is idle while the worker lists files, or uploads another volume of the group.
fn keep_alive(remote: &Weak<Remote>) {
    loop {
        std::thread::sleep(KEEPALIVE_INTERVAL);
        let Some(remote) = remote.upgrade() else {
            return;
        };
        if let Ok(mut session) = remote.0.try_lock() {
            // The next request reports a broken connection.
            let _ = session.connection.keep_alive();
        }
    }
}
