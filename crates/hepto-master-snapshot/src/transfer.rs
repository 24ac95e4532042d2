//! Transfers a snapshot from a master to an agent, over TCP inside the overlay.
//!
//! The master sends an offer as one line of JSON. The agent responds with the offset to start from,
//! so that an interrupted transfer resumes. The data follows, and the agent confirms once the
//! length and digest match and the file is on disk. WireGuard authenticates the peers, and the
//! agent cannot decrypt the content.
//!
//! An offer with `check` transfers nothing: the agent responds whether its copy is intact. An agent
//! of an earlier release ignores that field, and its response to the offer gives the same
//! information.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use hepto_base::name::NodeName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::store::{self, MasterSnapshotStore, Retention};
use crate::status::MasterSnapshot;

/// The protocol version.
const VERSION: u32 = 1;
/// The maximum length of a JSON message, in bytes.
const MAX_MESSAGE_LEN: u64 = 1024;
/// The timeout for each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of each read and write, in bytes.
const BUFFER_LEN: usize = 16 * 1024;
/// The time for which an agent trusts the digest of a file whose size and modification time have
/// not changed.
const DIGEST_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// A master's request to store a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    version: u32,
    /// The snapshot's file name.
    pub name: String,
    /// Its size, in bytes.
    pub size: u64,
    /// Its hex-encoded SHA-256 digest.
    pub digest: String,
    /// If set, this only queries whether the agent has the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    check: bool,
}

impl Offer {
    /// Builds the offer for a stored snapshot.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn of(store: &MasterSnapshotStore, snapshot: &MasterSnapshot) -> io::Result<Offer> {
        Ok(Offer {
            version: VERSION,
            name: snapshot.name.clone(),
            size: snapshot.size,
            digest: store::digest(&mut File::open(store.path(&snapshot.name))?)?,
            check: false,
        })
    }
}

/// An agent's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Response {
    /// Send the data from this offset.
    From(u64),
    /// The complete snapshot is on the agent's disk.
    Kept,
    /// The offer is rejected, with the reason.
    Refused(String),
    /// The response to a check: whether the agent has an intact copy.
    Intact(bool),
}

/// The state of an agent's copy of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// Size and digest match.
    Intact,
    /// Intact, as reported by an agent of an earlier release.
    IntactLegacy,
    /// The copy is absent or corrupted.
    Missing,
}

/// A failed transfer or check, on the master. `status` shows it after the agent's name.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("the snapshot no longer exists")]
    SnapshotGone,
    #[error("is no longer a member")]
    NotMember,
    #[error("cannot be reached: {0}")]
    Connect(io::Error),
    #[error("the transfer was interrupted: {0}")]
    Interrupted(io::Error),
    #[error("requested byte {offset} of {size}")]
    InvalidOffset { offset: u64, size: u64 },
    #[error("sent an unexpected response")]
    UnexpectedResponse,
    /// Holds the text of the agent's [`ReceiveError`].
    #[error("refused: {0}")]
    Refused(String),
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A failed transfer, on the agent. Its text is sent to the master.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("this node speaks version {VERSION}, not {0}")]
    UnsupportedVersion(u32),
    #[error("{name:?} is not a snapshot of {master}")]
    InvalidName { name: String, master: NodeName },
    #[error("the digest is not SHA-256")]
    InvalidDigest,
    #[error("{size} bytes are more than this node keeps for others ({space} bytes)")]
    TooLarge { size: u64, space: u64 },
    /// Reading the offer or writing the final response failed.
    #[error("the transfer was interrupted: {0}")]
    Interrupted(io::Error),
    #[error(transparent)]
    Socket(io::Error),
    #[error("the transfer was interrupted after {0} bytes")]
    Truncated(u64),
    #[error("the transfer was interrupted: {0}")]
    Read(io::Error),
    #[error("disk error: {0}")]
    Disk(io::Error),
    #[error("the received data has the wrong digest and was discarded")]
    DigestMismatch,
    /// The file was deleted right after it was stored.
    #[error("it is not there any more")]
    Deleted,
    #[error("this node stops")]
    Stopping,
}

/// Queries whether an agent still has the snapshot of `offer`.
///
/// # Errors
/// The agent is unreachable or does not respond.
pub fn check(to: SocketAddr, offer: &Offer) -> io::Result<CopyState> {
    let mut stream = connect(to)?;
    let request = Offer {
        check: true,
        ..offer.clone()
    };
    write_message(&mut stream, &request)?;
    // The agent may read the whole file from a slow disk.
    Ok(match read_message(&mut stream, 4 * IO_TIMEOUT)? {
        Response::Intact(true) => CopyState::Intact,
        Response::Kept => CopyState::IntactLegacy,
        Response::Intact(false) | Response::From(_) | Response::Refused(_) => CopyState::Missing,
    })
}

/// Sends a snapshot to an agent at up to `rate` bytes per second, and waits for confirmation. Calls
/// `progress` with the number of bytes that the agent has.
///
/// # Errors
/// The agent is unreachable or rejects the offer, or the connection is lost. The agent
/// keeps partial data for the next attempt.
pub fn send(
    to: SocketAddr,
    store: &MasterSnapshotStore,
    offer: &Offer,
    rate: u64,
    stopping: &AtomicBool,
    progress: &dyn Fn(u64),
) -> Result<(), SendError> {
    let mut stream = connect(to).map_err(SendError::Connect)?;
    write_message(&mut stream, offer).map_err(SendError::Interrupted)?;
    let from = match read_message(&mut stream, CONNECT_TIMEOUT + IO_TIMEOUT)
        .map_err(SendError::Interrupted)?
    {
        Response::From(from) if from <= offer.size => from,
        Response::From(offset) => {
            return Err(SendError::InvalidOffset {
                offset,
                size: offer.size,
            });
        }
        Response::Kept => return Ok(()),
        Response::Intact(_) => return Err(SendError::UnexpectedResponse),
        Response::Refused(reason) => return Err(SendError::Refused(reason)),
    };
    let mut file = File::open(store.path(&offer.name))?;
    file.seek(SeekFrom::Start(from))?;
    let (start, mut sent, mut buffer) = (Instant::now(), 0_u64, vec![0; BUFFER_LEN]);
    loop {
        if stopping.load(Ordering::Relaxed) {
            return Err(SendError::Stopping);
        }
        let count = file.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        // An agent that aborts a transfer sends the reason before it disconnects.
        if let Err(error) = stream.write_all(&buffer[..count]) {
            return match read_message(&mut stream, CONNECT_TIMEOUT) {
                Ok(Response::Refused(reason)) => Err(SendError::Refused(reason)),
                _ => Err(SendError::Interrupted(error)),
            };
        }
        sent += count as u64;
        progress(from + sent);
        // Pace the transfer to the rate limit.
        let earliest = Duration::from_secs_f64(sent as f64 / rate as f64);
        std::thread::sleep(earliest.saturating_sub(start.elapsed()));
    }
    // The agent's disk may be slow to sync.
    match read_message(&mut stream, 4 * IO_TIMEOUT).map_err(SendError::Interrupted)? {
        Response::Kept => Ok(()),
        Response::Refused(reason) => Err(SendError::Refused(reason)),
        Response::From(_) | Response::Intact(_) => Err(SendError::UnexpectedResponse),
    }
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(stream)
}

/// An agent's side of transfers and checks.
pub struct Receiver<'a> {
    store: &'a MasterSnapshotStore,
    retention: Retention,
    stopping: &'a AtomicBool,
    /// The most recently hashed file of each master.
    digests: BTreeMap<NodeName, CachedDigest>,
}

struct CachedDigest {
    /// Name, size and modification time.
    file: (String, u64, SystemTime),
    digest: String,
    computed: Instant,
}

impl<'a> Receiver<'a> {
    /// Stores snapshots in `store`. A transfer is aborted once `stopping` is set.
    pub fn new(
        store: &'a MasterSnapshotStore,
        retention: Retention,
        stopping: &'a AtomicBool,
    ) -> Self {
        Receiver {
            store,
            retention,
            stopping,
            digests: BTreeMap::new(),
        }
    }

    /// Serves one request from a stream that was authenticated as that of `master`. `on_transfer`
    /// is called before a transfer. Returns the stored snapshot; `None` for a check.
    ///
    /// # Errors
    /// The offer was rejected or the connection was lost.
    pub fn serve(
        &mut self,
        mut stream: TcpStream,
        master: &NodeName,
        on_transfer: impl FnOnce(),
    ) -> Result<Option<MasterSnapshot>, ReceiveError> {
        let offer: Offer =
            read_message(&mut stream, IO_TIMEOUT).map_err(ReceiveError::Interrupted)?;
        if offer.check {
            let intact = self.is_intact(&offer, master, Instant::now());
            // The master repeats a check whose response is lost.
            let _ = write_message(&mut stream, &Response::Intact(intact));
            return Ok(None);
        }
        on_transfer();
        let result = validate_offer(&offer, master, self.retention).and_then(|()| {
            receive(
                &mut stream,
                self.store,
                &offer,
                self.retention,
                self.stopping,
            )
        });
        let response = match &result {
            Ok(_) => Response::Kept,
            Err(error) => Response::Refused(error.to_string()),
        };
        // A sender that has disconnected retries.
        write_message(&mut stream, &response)
            .map_err(ReceiveError::Interrupted)
            .and(result)
            .map(Some)
    }

    fn is_intact(&mut self, offer: &Offer, master: &NodeName, now: Instant) -> bool {
        store::parse_name(&offer.name).is_some_and(|(of, _)| of == *master)
            && self
                .digest(&offer.name, master, now)
                .is_ok_and(|digest| digest == offer.digest)
    }

    fn digest(&mut self, name: &str, master: &NodeName, now: Instant) -> io::Result<String> {
        let mut opened = File::open(self.store.path(name))?;
        let metadata = opened.metadata()?;
        let file = (name.to_owned(), metadata.len(), metadata.modified()?);
        if let Some(cached) = self.digests.get(master)
            && cached.file == file
            && now.saturating_duration_since(cached.computed) < DIGEST_LIFETIME
        {
            return Ok(cached.digest.clone());
        }
        let digest = store::digest(&mut opened)?;
        let cached = CachedDigest {
            file,
            digest: digest.clone(),
            computed: now,
        };
        self.digests.insert(master.clone(), cached);
        Ok(digest)
    }
}

fn validate_offer(
    offer: &Offer,
    master: &NodeName,
    retention: Retention,
) -> Result<(), ReceiveError> {
    if offer.version != VERSION {
        return Err(ReceiveError::UnsupportedVersion(offer.version));
    }
    if store::parse_name(&offer.name).is_none_or(|(of, _)| of != *master) {
        return Err(ReceiveError::InvalidName {
            name: offer.name.clone(),
            master: master.clone(),
        });
    }
    if offer.digest.len() != 64 || !offer.digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(ReceiveError::InvalidDigest);
    }
    if offer.size == 0 || offer.size > retention.space || retention.keep == 0 {
        return Err(ReceiveError::TooLarge {
            size: offer.size,
            space: retention.space,
        });
    }
    Ok(())
}

fn receive(
    stream: &mut TcpStream,
    store: &MasterSnapshotStore,
    offer: &Offer,
    retention: Retention,
    stopping: &AtomicBool,
) -> Result<MasterSnapshot, ReceiveError> {
    let find_stored = |name: &str| {
        store
            .list()
            .into_iter()
            .find(|snapshot| snapshot.name == name)
    };
    store.create_dir().map_err(ReceiveError::Disk)?;
    if let Some(snapshot) = find_stored(&offer.name)
        && snapshot.size == offer.size
        && File::open(store.path(&snapshot.name))
            .and_then(|mut file| store::digest(&mut file))
            .is_ok_and(|digest| digest == offer.digest)
    {
        return Ok(snapshot);
    }
    // Resume a partial transfer of the same snapshot, and discard any other.
    let temp = MasterSnapshotStore::partial_name(&offer.digest);
    store.remove_partial(Some(&temp));
    let mut file = store.open_temp(&temp, false).map_err(ReceiveError::Disk)?;
    let mut received = file.seek(SeekFrom::End(0)).map_err(ReceiveError::Disk)?;
    if received > offer.size {
        file.set_len(0)
            .and_then(|()| file.rewind())
            .map_err(ReceiveError::Disk)?;
        received = 0;
    }
    write_message(stream, &Response::From(received)).map_err(ReceiveError::Socket)?;
    stream
        .set_read_timeout(Some(IO_TIMEOUT))
        .map_err(ReceiveError::Socket)?;
    let mut buffer = vec![0; BUFFER_LEN];
    while received < offer.size {
        if stopping.load(Ordering::Relaxed) {
            return Err(ReceiveError::Stopping);
        }
        let wanted =
            usize::try_from(offer.size - received).map_or(BUFFER_LEN, |rest| rest.min(BUFFER_LEN));
        match stream.read(&mut buffer[..wanted]) {
            Ok(0) => return Err(ReceiveError::Truncated(received)),
            Ok(count) => {
                file.write_all(&buffer[..count])
                    .map_err(ReceiveError::Disk)?;
                received += count as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(ReceiveError::Read(error)),
        }
    }
    file.rewind().map_err(ReceiveError::Disk)?;
    if store::digest(&mut file).map_err(ReceiveError::Disk)? != offer.digest {
        store.remove_partial(None);
        return Err(ReceiveError::DigestMismatch);
    }
    store
        .commit(&temp, &offer.name, retention)
        .map_err(ReceiveError::Disk)?;
    find_stored(&offer.name).ok_or(ReceiveError::Deleted)
}

/// Writes one line of JSON.
fn write_message(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(&line)
}

/// Reads one line of JSON without buffering, because raw data may follow it.
fn read_message<T: DeserializeOwned>(stream: &mut TcpStream, timeout: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(timeout))?;
    let mut line = Vec::new();
    let mut reader = BufReader::with_capacity(1, stream).take(MAX_MESSAGE_LEN);
    reader.read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&line)?)
}

#[cfg(test)]
mod tests;
