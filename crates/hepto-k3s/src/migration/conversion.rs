//! Converts kine's table to an etcd snapshot in which every object keeps its revision.
//!
//! The buckets and messages are those of etcd's server/storage/schema, `mvccpb` and `leasepb`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags, Row};

use crate::acquire::Digest;
use crate::bolt::Writer;
use crate::protobuf::{encode_field, encode_integer};

const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// The current row of each key. Those without a leading slash are kine's own.
const CURRENT_ROWS: &str = "FROM kine WHERE NOT deleted
    AND id IN (SELECT max(id) FROM kine WHERE name GLOB '/*' GROUP BY name) ORDER BY id";

/// A SQLite datastore.
pub struct Source {
    connection: Connection,
    /// Without its table, it has no objects.
    has_table: bool,
}

impl Source {
    pub fn open(path: &Path) -> rusqlite::Result<Source> {
        let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        Ok(Source {
            has_table: connection.table_exists(None, "kine")?,
            connection,
        })
    }

    /// Returns each object's key and size in bytes.
    pub fn sizes(&self) -> rusqlite::Result<Vec<(String, u64)>> {
        let mut sizes = Vec::new();
        self.for_each("name, coalesce(length(value), 0)", |row| {
            sizes.push((row.get(0)?, row.get::<_, u32>(1)?.into()));
            Ok::<_, rusqlite::Error>(())
        })?;
        Ok(sizes)
    }

    /// Writes and syncs the snapshot, with mode 0600.
    pub fn write_snapshot(&self, path: &Path) -> Result<(), Error> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true);
        let file = options.mode(0o600).open(path)?;
        let mut writer = Writer::new(&file);
        writer.finish_bucket("alarm")?;
        writer.finish_bucket("cluster")?;

        // In kine, a lease's ID is its TTL in seconds. It starts again with etcd.
        let mut leases = BTreeSet::new();
        let columns = "id, name, iif(created OR create_revision = 0, id, create_revision),
            coalesce(lease, 0), CAST(coalesce(value, '') AS BLOB)";
        self.for_each(columns, |row| {
            let revision = integer(row, 0)?;
            let lease = integer(row, 3)?;
            let mut message = encode_field(1, row.get::<_, String>(1)?.as_bytes());
            message.extend(encode_integer(2, integer(row, 2)?));
            message.extend(encode_integer(3, revision));
            // The number of updates, which Kubernetes does not use.
            message.extend(encode_integer(4, 1));
            message.extend(encode_field(5, &row.get::<_, Vec<u8>>(4)?));
            if lease > 0 {
                message.extend(encode_integer(6, lease));
                leases.insert(lease);
            }
            Ok::<_, Error>(writer.put(&encode_revision(revision), message)?)
        })?;
        writer.finish_bucket("key")?;
        for lease in leases {
            let message = [encode_integer(1, lease), encode_integer(2, lease)].concat();
            writer.put(&lease.to_be_bytes(), message)?;
        }
        writer.finish_bucket("lease")?;
        writer.finish_bucket("members")?;
        writer.finish_bucket("members_removed")?;

        // etcd continues after this revision, and has older watches list again.
        let last = encode_revision(self.last_revision()?);
        writer.put(b"finishedCompactRev", last.clone())?;
        writer.put(b"scheduledCompactRev", last)?;
        writer.finish_bucket("meta")?;
        let length = writer.finish()?;

        let digest = hex::decode(Digest::of(&file)?.to_string()).map_err(io::Error::other)?;
        file.write_all_at(&digest, length)?;
        Ok(file.sync_all()?)
    }

    fn last_revision(&self) -> rusqlite::Result<u64> {
        if !self.has_table {
            return Ok(1);
        }
        let query = "SELECT coalesce(max(id), 1) FROM kine";
        self.connection.query_row(query, [], |row| integer(row, 0))
    }

    fn for_each<E: From<rusqlite::Error>>(
        &self,
        columns: &str,
        mut visit: impl FnMut(&Row) -> Result<(), E>,
    ) -> Result<(), E> {
        if !self.has_table {
            return Ok(());
        }
        let query = format!("SELECT {columns} {CURRENT_ROWS}");
        let mut statement = self.connection.prepare(&query)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            visit(row)?;
        }
        Ok(())
    }
}

/// Why the snapshot could not be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read SQLite: {0}")]
    Read(#[from] rusqlite::Error),
    #[error("cannot write the etcd snapshot: {0}")]
    Write(#[from] io::Error),
}

fn integer(row: &Row, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

/// The main revision, an underscore, and the position within the transaction.
fn encode_revision(revision: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat()
}
