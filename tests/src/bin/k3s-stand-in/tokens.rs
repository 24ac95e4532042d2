//! `server/cred/passwd`, as k3s handles it: rewritten from the configured tokens at every start,
//! but copied to the datastore only once. If the file differs from that copy and is newer, the next
//! start fails.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rusqlite::{Connection, OptionalExtension};

use crate::pki;

/// The file counts as newer only by at least this margin.
const MAX_CLOCK_SKEW_SECS: i64 = 3;

/// Compares the file with its copy in the datastore, and writes whichever is missing.
pub fn reconcile(data: &Path, token: &str, agent_token: &str) -> anyhow::Result<()> {
    let datastore = Connection::open(data.join("server/db/state.db"))?;
    datastore.busy_timeout(Duration::from_secs(30))?;
    // Store a digest, because the real copy is encrypted.
    datastore.execute_batch("CREATE TABLE IF NOT EXISTS bootstrap (passwd TEXT, saved INTEGER)")?;
    let copy = "SELECT passwd, saved FROM bootstrap";
    let copy: Option<(String, i64)> = datastore
        .query_row(copy, [], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?;

    let path = data.join("server/cred/passwd");
    let found = fs::read_to_string(&path).ok();
    if let (Some((copy, saved)), Some(found)) = (&copy, &found)
        && *copy != digest(found)
        && mtime(&path)? >= saved + MAX_CLOCK_SKEW_SECS
    {
        eprintln!(
            "time=\"2026-12-18T21:15:09Z\" level=fatal msg=\"starting kubernetes: preparing server: {} newer than datastore \
             and could cause a cluster outage. Remove the file(s) from disk and restart to be recreated from datastore.\"",
            path.display()
        );
        std::process::exit(1);
    }
    let tokens = format!("{agent_token},node,node,k3s:agent\n{token},server,server,k3s:server\n");
    if found.as_ref() != Some(&tokens) {
        pki::write(&path, &tokens)?;
    }
    if copy.is_none() {
        let saved = (digest(&tokens), mtime(&path)?);
        datastore.execute(
            "INSERT INTO bootstrap (passwd, saved) VALUES (?1, ?2)",
            saved,
        )?;
    }
    Ok(())
}

fn digest(text: &str) -> String {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns the modification time in Unix seconds.
fn mtime(path: &Path) -> anyhow::Result<i64> {
    let modified = fs::metadata(path)?.modified()?;
    Ok(modified.duration_since(UNIX_EPOCH)?.as_secs().try_into()?)
}
