//! One snapshot on its way from the master to an agent, over TCP inside the overlay.
//!
//! The master says in a line of JSON what it brings; the agent answers from which byte on it wants it, so that what was
//! cut goes on; the bytes follow; the agent answers that it keeps them, once length and digest hold and the file is
//! on its disk. WireGuard proves who speaks; what is in it, the agent cannot read.
//!
//! An offer with `check` transfers nothing: the agent responds whether its copy is intact. An agent of an earlier release ignores
//! that field, and its response to the offer gives the same information.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use hepto_mesh::name::NodeName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::store::{self, Bounds, SnapshotStore};
use crate::status::Kept;

/// The version of the conversation.
const VERSION: u32 = 1;
/// The longest line, bytes.
const LONGEST_LINE: u64 = 1024;
/// How long the other side may be silent.
const SILENCE: Duration = Duration::from_secs(30);
/// How long a connection may take.
const CONNECT: Duration = Duration::from_secs(5);
/// How much is read and written at a time, bytes.
const PIECE: usize = 16 * 1024;
/// How long an agent trusts the digest of a file whose size and modification time have not changed.
const DIGEST_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// What the master brings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    version: u32,
    /// The file's name.
    pub name: String,
    /// Its length, bytes.
    pub size: u64,
    /// Its SHA-256, hexadecimal.
    pub digest: String,
    /// Only a query whether the agent has this file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    check: bool,
}

impl Offer {
    /// Of a snapshot in the store.
    ///
    /// # Errors
    /// The kernel's.
    pub fn of(store: &SnapshotStore, kept: &Kept) -> io::Result<Offer> {
        Ok(Offer {
            version: VERSION,
            name: kept.name.clone(),
            size: kept.size,
            digest: store::digest(&mut File::open(store.path(&kept.name))?)?,
            check: false,
        })
    }
}

/// What the agent answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// It wants the bytes from here on.
    From(u64),
    /// It has it, whole and on its disk.
    Kept,
    /// It does not take it, and why.
    Refused(String),
    /// To a check: whether it has an intact copy.
    Intact(bool),
}

/// What an agent reports about its copy of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// Size and digest match.
    Intact,
    /// The same, from an agent of an earlier release.
    IntactLegacy,
    /// It has none, or a damaged one.
    Missing,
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
    say(&mut stream, &request)?;
    // It may read the whole file from a slow disk.
    Ok(match hear(&mut stream, 4 * SILENCE)? {
        Answer::Intact(true) => CopyState::Intact,
        Answer::Kept => CopyState::IntactLegacy,
        Answer::Intact(false) | Answer::From(_) | Answer::Refused(_) => CopyState::Missing,
    })
}

/// Sends a snapshot to an agent, at most `rate` bytes a second, and waits until it keeps it. `progress` hears how many
/// bytes the agent has.
///
/// # Errors
/// A sentence: the agent cannot be reached, refuses, or the line was cut. What arrived stays there for the next time.
pub fn send(
    to: SocketAddr,
    store: &SnapshotStore,
    offer: &Offer,
    rate: u64,
    ends: &AtomicBool,
    progress: &dyn Fn(u64),
) -> Result<(), String> {
    let mut stream = connect(to).map_err(|error| format!("cannot be reached: {error}"))?;
    let cut = |error: io::Error| format!("the transfer was cut: {error}");
    say(&mut stream, offer).map_err(cut)?;
    let from = match hear(&mut stream, CONNECT + SILENCE).map_err(cut)? {
        Answer::From(from) if from <= offer.size => from,
        Answer::From(from) => return Err(format!("asks for byte {from} of {}", offer.size)),
        Answer::Kept => return Ok(()),
        Answer::Intact(_) => return Err("answers out of turn".into()),
        Answer::Refused(why) => return Err(format!("refuses: {why}")),
    };
    let mut file = File::open(store.path(&offer.name)).map_err(|error| error.to_string())?;
    file.seek(SeekFrom::Start(from))
        .map_err(|error| error.to_string())?;
    let (begin, mut sent, mut piece) = (Instant::now(), 0_u64, vec![0; PIECE]);
    loop {
        if ends.load(Ordering::Relaxed) {
            return Err("the node stops".into());
        }
        let count = file.read(&mut piece).map_err(|error| error.to_string())?;
        if count == 0 {
            break;
        }
        // An agent that refuses half-way says why before it hangs up.
        if let Err(error) = stream.write_all(&piece[..count]) {
            return match hear(&mut stream, CONNECT) {
                Ok(Answer::Refused(why)) => Err(format!("refuses: {why}")),
                _ => Err(cut(error)),
            };
        }
        sent += count as u64;
        progress(from + sent);
        // What was sent so far takes at least this long.
        let earliest = Duration::from_secs_f64(sent as f64 / rate as f64);
        std::thread::sleep(earliest.saturating_sub(begin.elapsed()));
    }
    // Its disk may be slow to sync.
    match hear(&mut stream, 4 * SILENCE).map_err(cut)? {
        Answer::Kept => Ok(()),
        Answer::Refused(why) => Err(format!("refuses: {why}")),
        Answer::From(_) | Answer::Intact(_) => Err("answers out of turn".into()),
    }
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, CONNECT)?;
    stream.set_write_timeout(Some(SILENCE))?;
    Ok(stream)
}

/// An agent's side of transfers and checks.
pub struct Receiver<'a> {
    store: &'a SnapshotStore,
    bounds: Bounds,
    ends: &'a AtomicBool,
    /// The file of each master that was hashed last.
    digests: BTreeMap<NodeName, CachedDigest>,
}

struct CachedDigest {
    /// Name, size and modification time.
    file: (String, u64, SystemTime),
    digest: String,
    computed: Instant,
}

impl<'a> Receiver<'a> {
    /// Stores snapshots in `store`. A transfer is aborted once `ends` is set.
    pub fn new(store: &'a SnapshotStore, bounds: Bounds, ends: &'a AtomicBool) -> Self {
        Receiver {
            store,
            bounds,
            ends,
            digests: BTreeMap::new(),
        }
    }

    /// Serves one request from a stream that was authenticated as that of `master`. `on_transfer` is called before a transfer.
    /// Returns the stored snapshot; `None` for a check.
    ///
    /// # Errors
    /// A sentence: why the offer was refused, or that the connection was lost.
    pub fn serve(
        &mut self,
        mut stream: TcpStream,
        master: &NodeName,
        on_transfer: impl FnOnce(),
    ) -> Result<Option<Kept>, String> {
        let cut = |error: io::Error| format!("the transfer was cut: {error}");
        let offer: Offer = hear(&mut stream, SILENCE).map_err(cut)?;
        if offer.check {
            let intact = self.is_intact(&offer, master, Instant::now());
            // The master repeats a check whose response is lost.
            let _ = say(&mut stream, &Answer::Intact(intact));
            return Ok(None);
        }
        on_transfer();
        let taken = acceptable(&offer, master, self.bounds)
            .and_then(|()| take(&mut stream, self.store, &offer, self.bounds, self.ends));
        let answer = match &taken {
            Ok(_) => Answer::Kept,
            Err(why) => Answer::Refused(why.clone()),
        };
        // A sender that has disconnected retries.
        say(&mut stream, &answer).map_err(cut).and(taken).map(Some)
    }

    fn is_intact(&mut self, offer: &Offer, master: &NodeName, now: Instant) -> bool {
        store::named(&offer.name).is_some_and(|(of, _)| of == *master)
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

fn acceptable(offer: &Offer, master: &NodeName, bounds: Bounds) -> Result<(), String> {
    if offer.version != VERSION {
        return Err(format!(
            "this node speaks version {VERSION}, not {}",
            offer.version
        ));
    }
    if store::named(&offer.name).is_none_or(|(of, _)| of != *master) {
        return Err(format!("{:?} is not a snapshot of {master}", offer.name));
    }
    if offer.digest.len() != 64 || !offer.digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("the digest is not SHA-256".into());
    }
    if offer.size == 0 || offer.size > bounds.space || bounds.keep == 0 {
        return Err(format!(
            "{} bytes are more than this node keeps for others ({} bytes)",
            offer.size, bounds.space
        ));
    }
    Ok(())
}

fn take(
    stream: &mut TcpStream,
    store: &SnapshotStore,
    offer: &Offer,
    bounds: Bounds,
    ends: &AtomicBool,
) -> Result<Kept, String> {
    let disk = |error: io::Error| format!("its disk says: {error}");
    let kept = |name: &str| store.list().into_iter().find(|kept| kept.name == name);
    store.make().map_err(disk)?;
    if let Some(kept) = kept(&offer.name)
        && kept.size == offer.size
        && File::open(store.path(&kept.name))
            .and_then(|mut file| store::digest(&mut file))
            .is_ok_and(|digest| digest == offer.digest)
    {
        return Ok(kept);
    }
    // What was begun goes on, if it is the same; there is at most one.
    let draft = SnapshotStore::part(&offer.digest);
    store.sweep(Some(&draft));
    let mut file = store.draft(&draft, false).map_err(disk)?;
    let mut have = file.seek(SeekFrom::End(0)).map_err(disk)?;
    if have > offer.size {
        file.set_len(0).and_then(|()| file.rewind()).map_err(disk)?;
        have = 0;
    }
    say(stream, &Answer::From(have)).map_err(|error| error.to_string())?;
    stream
        .set_read_timeout(Some(SILENCE))
        .map_err(|error| error.to_string())?;
    let mut piece = vec![0; PIECE];
    while have < offer.size {
        if ends.load(Ordering::Relaxed) {
            return Err("this node stops".into());
        }
        let wanted = usize::try_from(offer.size - have).map_or(PIECE, |rest| rest.min(PIECE));
        match stream.read(&mut piece[..wanted]) {
            Ok(0) => return Err(format!("the transfer was cut after {have} bytes")),
            Ok(count) => {
                file.write_all(&piece[..count]).map_err(disk)?;
                have += count as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(format!("the transfer was cut: {error}")),
        }
    }
    file.rewind().map_err(disk)?;
    if store::digest(&mut file).map_err(disk)? != offer.digest {
        store.sweep(None);
        return Err("what arrived has another digest; it was thrown away".into());
    }
    store.place(&draft, &offer.name, bounds).map_err(disk)?;
    kept(&offer.name).ok_or_else(|| "it is not there any more".into())
}

/// One line of JSON.
fn say(stream: &mut TcpStream, what: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(what)?;
    line.push(b'\n');
    stream.set_write_timeout(Some(SILENCE))?;
    stream.write_all(&line)
}

/// The next line, byte by byte: what follows it is not JSON.
fn hear<T: DeserializeOwned>(stream: &mut TcpStream, patience: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(patience))?;
    let mut line = Vec::new();
    let mut reader = BufReader::with_capacity(1, stream).take(LONGEST_LINE);
    reader.read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&line)?)
}

#[cfg(test)]
mod tests;
