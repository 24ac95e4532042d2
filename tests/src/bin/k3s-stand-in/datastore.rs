//! The server's datastore, like kine's: SQLite in WAL mode, under constant writes. Every
//! transaction adds one row to each of two tables, so that an inconsistent copy is detectable. A
//! server that finds one exits with 64.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use hepto_base::sync::lock;
use rusqlite::{Connection, OptionalExtension};

/// Interval between background writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// A shared connection to the datastore.
#[derive(Debug, Clone)]
pub struct Datastore(Arc<Mutex<Connection>>);

impl Datastore {
    /// Opens or creates the datastore, checks it, and starts the background writer.
    pub fn open(data: &Path) -> anyhow::Result<Datastore> {
        let dir = data.join("server/db");
        std::fs::create_dir_all(&dir)?;
        let connection = Connection::open(dir.join("state.db")).context("open state.db")?;
        connection.busy_timeout(Duration::from_secs(30))?;
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF;
             CREATE TABLE IF NOT EXISTS event (id INTEGER PRIMARY KEY AUTOINCREMENT, nodes TEXT);
             CREATE TABLE IF NOT EXISTS twin (id INTEGER PRIMARY KEY AUTOINCREMENT, filling BLOB);
             CREATE TABLE IF NOT EXISTS registry (id INTEGER PRIMARY KEY, objects TEXT);",
        )?;
        let rows = check_consistency(&connection).unwrap_or_else(|error| {
            eprintln!("contract broken: the datastore is of no one moment: {error:#}");
            std::process::exit(i32::from(crate::EXIT_CONTRACT_VIOLATED));
        });
        eprintln!("datastore: {rows} rows");
        let datastore = Datastore(Arc::new(Mutex::new(connection)));
        let writer = datastore.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(WRITE_INTERVAL);
                if let Err(error) = writer.add(None) {
                    eprintln!("datastore: {error:#}");
                }
            }
        });
        Ok(datastore)
    }

    /// Returns the most recently stored nodes, as JSON.
    pub fn nodes(&self) -> anyhow::Result<Option<String>> {
        let last = "SELECT nodes FROM event WHERE nodes IS NOT NULL ORDER BY id DESC LIMIT 1";
        Ok(lock(&self.0)
            .query_row(last, [], |row| row.get(0))
            .optional()?)
    }

    /// Stores the nodes, as JSON.
    pub fn set_nodes(&self, text: &str) -> anyhow::Result<()> {
        self.add(Some(text))
    }

    /// Returns the registry, as JSON.
    pub fn registry(&self) -> anyhow::Result<String> {
        let query = "SELECT coalesce(max(objects), '{}') FROM registry";
        Ok(lock(&self.0).query_row(query, [], |row| row.get(0))?)
    }

    /// Stores the registry, as JSON.
    pub fn set_registry(&self, text: &str) -> anyhow::Result<()> {
        let statement = "REPLACE INTO registry (id, objects) VALUES (1, ?1)";
        lock(&self.0).execute(statement, [text])?;
        Ok(())
    }

    fn add(&self, nodes: Option<&str>) -> anyhow::Result<()> {
        let mut connection = lock(&self.0);
        let transaction = connection.transaction()?;
        transaction.execute("INSERT INTO event (nodes) VALUES (?1)", [nodes])?;
        transaction.execute("INSERT INTO twin (filling) VALUES (randomblob(500))", [])?;
        Ok(transaction.commit()?)
    }
}

/// Returns the number of rows, or an error if the datastore is inconsistent.
fn check_consistency(connection: &Connection) -> anyhow::Result<i64> {
    let check: String = connection.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
    ensure!(check == "ok", "integrity_check: {check}");
    let number = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
    let rows = number("SELECT count(*) FROM event")?;
    let twins = number("SELECT count(*) FROM twin")?;
    let last = number("SELECT coalesce(max(id), 0) FROM event")?;
    ensure!(
        rows == twins && rows == last,
        "{rows} rows, {twins} twins, {last} the last"
    );
    Ok(rows)
}
