//! How much of a database file holds live data.

use rusqlite::Connection;

/// An idle cluster frees and reuses a few megabytes between two compactions.
pub(crate) const MIN_FREE_BYTES: u64 = 8 << 20;

/// The pages of a database file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The size of all pages.
    pub total_bytes: u64,
    /// The size of those that are in use.
    pub live_bytes: u64,
}

impl Usage {
    pub(crate) fn of_sqlite(connection: &Connection) -> rusqlite::Result<Usage> {
        let query = "SELECT page_count * page_size, (page_count - freelist_count) * page_size
                     FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        connection.query_row(query, [], |row| {
            Ok(Usage {
                total_bytes: row.get::<_, i64>(0)?.unsigned_abs(),
                live_bytes: row.get::<_, i64>(1)?.unsigned_abs(),
            })
        })
    }

    /// Whether at least half of the file is free. Then rewriting it costs less than the writes that
    /// have caused that.
    pub(crate) fn is_fragmented(self) -> bool {
        let free_bytes = self.total_bytes.saturating_sub(self.live_bytes);
        free_bytes >= self.live_bytes.max(MIN_FREE_BYTES)
    }
}
