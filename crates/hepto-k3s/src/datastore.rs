//! Backup and restore of a single master's datastore, a SQLite file that kine keeps in WAL mode.
//!
//! Copying the database and the WAL as two files does not give a consistent state. So this uses
//! SQLite's online backup, which reads all pages in one transaction and does not block writers in
//! WAL mode (<https://www.sqlite.org/backup.html>). `VACUUM INTO` does the same for a fragmented file.

pub mod changes;
pub mod usage;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hepto_base::atomic_file;
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use self::usage::Usage;
use crate::paths::{DATA_DIR, host_path};

/// Maximum wait for a lock that k3s holds at startup, while it recovers or checkpoints the WAL.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between attempts to take the lock.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Revisions skipped on restore. Exceeds the number of writes since any backup.
pub(crate) const REVISION_BUMP: i64 = 1_000_000_000;
/// Suffixes of SQLite's auxiliary files. They are useless or harmful next to a different database.
const AUXILIARY_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Failure to back up or restore the datastore.
#[derive(Debug)]
pub enum Error {
    /// No datastore exists: k3s has never run here, or keeps its state elsewhere.
    Absent(PathBuf),
    /// A file could not be created, synced or replaced.
    File {
        /// The failed operation, phrased to follow "cannot".
        verb: &'static str,
        /// Host path of the affected file.
        path: PathBuf,
        /// Underlying OS error.
        source: io::Error,
    },
    /// A SQLite operation failed.
    Sqlite {
        /// Host path of the datastore.
        path: PathBuf,
        /// Underlying SQLite error.
        source: rusqlite::Error,
    },
    /// Only k3s can snapshot its etcd, and it does not respond: it is starting or not running.
    Unavailable(String),
    /// k3s rejected the request for an etcd snapshot.
    Refused(String),
    /// This k3s version has no snapshot endpoint.
    Unsupported,
    /// The copy failed its integrity check, so the datastore is corrupt.
    Corrupt {
        /// Host path of the datastore.
        path: PathBuf,
        /// The first defect found.
        reason: String,
    },
}

impl Error {
    pub(crate) fn file(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::File { verb, path, source }
    }

    /// Returns the message and its fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::Absent(path) => {
                diagnostic!(E_DATASTORE_ABSENT::no_database, path = path.display())
            }
            Error::File { verb, path, source } => diagnostic!(
                E_DATASTORE_FILE,
                operation = verb,
                path = path.display(),
                error = source
            ),
            Error::Sqlite { path, source } => {
                diagnostic!(E_DATASTORE_SQLITE, path = path.display(), error = source)
            }
            Error::Unavailable(error) => diagnostic!(E_DATASTORE_UNSERVED::etcd_request, error),
            Error::Refused(error) => diagnostic!(E_DATASTORE_ETCD, error),
            Error::Unsupported => diagnostic!(W_SNAPSHOT_MASTERS),
            Error::Corrupt { path, reason } => {
                diagnostic!(E_DATASTORE_DAMAGED, path = path.display(), reason)
            }
        }
    }
}

impl_error!(Error);

/// Returns the host path of the datastore of the node in `<storage>/<node>`.
pub fn path(directory: &Path) -> PathBuf {
    host_path(directory, &format!("{}/server/db/state.db", DATA_DIR))
}

/// Fails if the database has no WAL. Then k3s is stopped, and opening the database would create one.
pub(crate) fn check_in_use(path: &Path) -> io::Result<()> {
    with_suffix(path, "-wal").metadata().map(drop)
}

/// The reason why k3s cannot continue from a database.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// k3s would create a new cluster in it.
    #[error("it contains no cluster")]
    Empty,
    /// Holds SQLite's description.
    #[error("{0}")]
    Corrupt(String),
}

/// Reads a whole database, and changes neither it nor its WAL. An error that does not concern its
/// content, such as a full disk, is no defect.
pub fn find_defect(path: &Path) -> Option<Defect> {
    if is_empty(path) {
        return Some(Defect::Empty);
    }
    inspect(path).unwrap_or_else(|error| match error.sqlite_error_code()? {
        ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase => {
            Some(Defect::Corrupt(error.to_string()))
        }
        _ => None,
    })
}

fn inspect(path: &Path) -> rusqlite::Result<Option<Defect>> {
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    let found: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    if found != "ok" {
        let detail = found.lines().last().unwrap_or_default();
        return Ok(Some(Defect::Corrupt(detail.to_owned())));
    }
    let query = if connection.table_exists(None, "kine")? {
        "SELECT 1 FROM kine WHERE name = '/registry/namespaces/kube-system'"
    } else {
        "SELECT 1 FROM sqlite_schema"
    };
    let has_content = connection.prepare(query)?.exists([])?;
    Ok((!has_content).then_some(Defect::Empty))
}

/// SQLite must not open an empty file: it would delete the WAL, which may be all that is left.
fn is_empty(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() == 0)
}

/// Makes the committed transactions durable. kine syncs only at checkpoints.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    // Closing the database file itself would release this process's POSIX locks on it.
    match File::open(with_suffix(path, "-wal")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Writes a consistent copy of the datastore `from` to the single file `to`, with mode 0600,
/// whether or not k3s is running. Returns its length in bytes. On success the copy is verified and
/// synced; on failure `to` is unchanged. Blocks on disk I/O.
///
/// # Errors
/// Fails if the datastore is missing, corrupt or locked for more than 30 s, or on a disk error.
pub fn copy(from: &Path, to: &Path) -> Result<u64, Error> {
    if !fs::symlink_metadata(from).is_ok_and(|found| found.is_file()) {
        return Err(Error::Absent(from.to_owned()));
    }
    if is_empty(from) {
        return Err(Error::Corrupt {
            path: from.to_owned(),
            reason: Defect::Empty.to_string(),
        });
    }
    let temp = with_suffix(to, ".new");
    let copied = remove_temp(&temp)
        .and_then(|()| write_verified_copy(from, &temp))
        .and_then(|()| commit(&temp, to));
    if copied.is_err() {
        // Free the disk space, but report the original error.
        let _ = remove_temp(&temp);
    }
    copied
}

/// Replaces the datastore with a copy and [bumps its revision](bump_revision). k3s must not be
/// running. A crash leaves either the old database or the copy, never with the other's WAL.
///
/// # Errors
/// Fails if the copy is missing, or on a disk error.
pub fn restore(copy: &Path, datastore: &Path) -> Result<(), Error> {
    let temp = with_suffix(datastore, ".new");
    let write_temp = || {
        let mut from = File::open(copy)?;
        let mut to = create(&temp)?;
        io::copy(&mut from, &mut to)?;
        to.sync_all()
    };
    remove_temp(&temp)?;
    write_temp().map_err(|source| match source.kind() {
        ErrorKind::NotFound => Error::Absent(copy.to_owned()),
        _ => Error::file("write", &temp)(source),
    })?;
    bump_revision(&temp)?;
    // Remove these first, or SQLite would replay the old WAL into the copy.
    for suffix in AUXILIARY_SUFFIXES {
        remove(&with_suffix(datastore, suffix))?;
    }
    commit(&temp, datastore).map(drop)
}

/// Makes k3s continue from a restored copy with revisions that no client has seen.
///
/// Running kubelets, kube-proxies and flannels remember their last revision, which may be newer
/// than the copy. They would ignore all changes up to it, so a deleted pod would keep running.
/// Therefore many revisions are skipped and older ones are marked as compacted, which forces
/// clients to relist. etcd's restore does the same (`--bump-revision`, `--mark-compacted`). A
/// database without kine's table is left unchanged.
///
/// # Errors
/// Fails if the file is not a database, or on a disk error.
pub fn bump_revision(datastore: &Path) -> Result<(), Error> {
    bump_revision_for(datastore, 0)
}

/// Like [`bump_revision`]. Of two masters that are restored from one copy, the one with the higher
/// generation gets the higher revisions, so that the other's clients relist too.
pub fn bump_revision_for(datastore: &Path, generation: u64) -> Result<(), Error> {
    let bump = || {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut connection = Connection::open_with_flags(datastore, flags)?;
        if !connection.table_exists(None, "kine")? {
            return Ok(());
        }
        let transaction = connection.transaction()?;
        // Insert a gap row as kine does: it counts as a revision, but is not an object.
        transaction.execute(
            "INSERT INTO kine (id, name, created, deleted, create_revision, prev_revision, lease, value, old_value)
             SELECT last, 'gap-' || last, 0, 1, 0, 0, 0, NULL, NULL
             FROM (SELECT max(coalesce(max(id), 0) + ?1, ?2) AS last FROM kine)",
            [REVISION_BUMP, min_revision(generation)],
        )?;
        transaction.execute(
            "UPDATE OR IGNORE kine SET prev_revision = (SELECT max(id) FROM kine) WHERE name = 'compact_rev_key'",
            [],
        )?;
        transaction.commit()
    };
    bump().map_err(|source| Error::Sqlite {
        path: datastore.to_owned(),
        source,
    })
}

/// Returns the lowest revision of a restored master with this generation.
pub(crate) fn min_revision(generation: u64) -> i64 {
    (generation.min(1 << 46) << 16).cast_signed()
}

/// Returns the encoded PersistentVolumes, concatenated.
///
/// # Errors
/// Fails if the file is not a database, or on a disk error.
pub fn persistent_volumes(datastore: &Path) -> rusqlite::Result<Vec<u8>> {
    let connection = Connection::open_with_flags(datastore, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    if !connection.table_exists(None, "kine")? {
        return Ok(Vec::new());
    }
    let query = "SELECT CAST(coalesce(group_concat(value, ''), '') AS BLOB) FROM kine WHERE NOT deleted AND id IN
                 (SELECT max(id) FROM kine WHERE name GLOB '/registry/persistentvolumes/*' GROUP BY name)";
    connection.query_row(query, [], |row| row.get(0))
}

/// Loads a copy of `length` bytes into memory and checks it. `path` names it in errors.
///
/// # Errors
/// Fails if the copy is corrupt, or does not fit into memory or SQLite's limit of 2 GiB.
pub fn verify_in_memory(copy: &mut dyn io::Read, length: u64, path: &Path) -> Result<(), Error> {
    let result = Connection::open_in_memory().and_then(|mut connection| {
        let length = length.try_into().unwrap_or(usize::MAX);
        connection.deserialize_read_exact(rusqlite::MAIN_DB, copy, length, true)?;
        connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0))
    });
    let path = path.to_owned();
    match result {
        Ok(found) if found == "ok" => Ok(()),
        Ok(reason) => Err(Error::Corrupt { path, reason }),
        Err(source) => Err(Error::Sqlite { path, source }),
    }
}

/// Appends `suffix` to the path, as SQLite does for its auxiliary files.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

fn remove(path: &Path) -> Result<(), Error> {
    atomic_file::remove(path).map_err(Error::file("remove", path))
}

/// Removes a temporary database left by a crash, and its auxiliary files.
fn remove_temp(temp: &Path) -> Result<(), Error> {
    for suffix in AUXILIARY_SUFFIXES {
        remove(&with_suffix(temp, suffix))?;
    }
    remove(temp)
}

fn write_verified_copy(from: &Path, temp: &Path) -> Result<(), Error> {
    // Create it first, because SQLite would derive the mode from the umask.
    create(temp).map_err(Error::file("make", temp))?;
    let sqlite_error = |source| Error::Sqlite {
        path: from.to_owned(),
        source,
    };
    let copied = backup(from, temp).map_err(sqlite_error)?;
    let found: String = copied
        .query_row("PRAGMA quick_check(1)", [], |row| row.get(0))
        .map_err(sqlite_error)?;
    if found != "ok" {
        return Err(Error::Corrupt {
            path: from.to_owned(),
            reason: found,
        });
    }
    copied.close().map_err(|(_, source)| sqlite_error(source))
}

/// Copies everything committed in `from` to the single file `temp`, and returns it open.
fn backup(from: &Path, temp: &Path) -> rusqlite::Result<Connection> {
    // Not read-only: after a crash, SQLite must first rebuild the WAL index.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let source = Connection::open_with_flags(from, flags)?;
    source.busy_timeout(BUSY_TIMEOUT)?;
    let target = match temp.to_str() {
        // This too reads in one transaction, and it omits the free pages.
        Some(name) if Usage::of_sqlite(&source)?.is_fragmented() => {
            source.execute("VACUUM INTO ?1", [name])?;
            Connection::open_with_flags(temp, flags)?
        }
        _ => {
            let mut target = Connection::open_with_flags(temp, flags)?;
            copy_pages(&source, &mut target)?;
            target
        }
    };
    // The copy inherits WAL mode from its source, but must be a single file.
    target.pragma_update_and_check(None, "journal_mode", "delete", |_| Ok(()))?;
    Ok(target)
}

fn copy_pages(source: &Connection, target: &mut Connection) -> rusqlite::Result<()> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let backup = Backup::new(source, target)?;
    loop {
        // Copy all pages in one step, and so in one transaction. Writes by k3s cannot restart it.
        match backup.step(-1)? {
            StepResult::Done => return Ok(()),
            StepResult::Busy | StepResult::Locked if Instant::now() > deadline => {
                let busy = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_BUSY);
                return Err(rusqlite::Error::SqliteFailure(busy, None));
            }
            _ => std::thread::sleep(BUSY_RETRY_INTERVAL),
        }
    }
}

/// Syncs the temporary file and renames it to `to`. Returns its length.
fn commit(temp: &Path, to: &Path) -> Result<u64, Error> {
    let committed = atomic_file::commit(temp, to).and_then(|()| fs::metadata(to));
    Ok(committed.map_err(Error::file("write", to))?.len())
}

#[cfg(test)]
mod tests;
