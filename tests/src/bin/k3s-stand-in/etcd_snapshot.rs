//! etcd snapshots and `cluster-reset`.
//!
//! A server saves a snapshot on request (`snapshotHandler` in k3s's pkg/etcd); the file ends with
//! the digest of its contents. `cluster-reset` makes the server the only member, with the data from
//! a snapshot or from its disk, logs this and exits.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::config::Config;
use crate::datastore::Datastore;
use crate::etcd::{self, State};

/// Directory of scheduled snapshots. The server creates no other snapshot directory.
const DEFAULT_DIR: &str = "server/db/snapshots";
/// Length of the SHA-256 digest at the end of a snapshot.
const DIGEST_BYTES: usize = 32;
/// Identifies a bbolt database, after the header of its first page.
const BOLT_MAGIC: u32 = 0xED0C_DAED;
const BOLT_MAGIC_OFFSET: usize = 16;
/// Approximate time that k3s takes to see that etcd responds.
const RESET_DELAY: Duration = Duration::from_secs(1);
/// Added to the change count by a cluster reset, so that its membership overrides the others'.
const REMOVALS: u64 = 1000;

/// Body of a request to `/db/snapshot`.
#[derive(Deserialize)]
struct Request {
    operation: String,
    name: Vec<String>,
    dir: Option<PathBuf>,
}

/// Saves or deletes a snapshot. Returns the response body.
pub fn handle(data: &Path, node: &str, state: &State, request: &str) -> anyhow::Result<Value> {
    let request: Request = serde_json::from_str(request)?;
    let default_dir = data.join(DEFAULT_DIR);
    let dir = request.dir.unwrap_or_else(|| default_dir.clone());
    if dir == default_dir {
        std::fs::create_dir_all(&dir)?;
    }
    ensure!(dir.is_dir(), "{} is not a directory", dir.display());
    let name = request.name.first().context("no name")?;
    match request.operation.as_str() {
        "save" => {
            let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
            let name = format!("{name}-{node}-{seconds}");
            let mut bytes = serde_json::to_vec(state)?;
            bytes.extend(Sha256::digest(&bytes));
            std::fs::write(dir.join(&name), bytes)?;
            eprintln!("etcd: saved {name}");
            Ok(json!({ "created": [name] }))
        }
        "delete" => {
            // k3s reports success even if the file does not exist.
            let _ = std::fs::remove_file(dir.join(name));
            Ok(json!({ "deleted": [name] }))
        }
        other => bail!("invalid snapshot operation {other}"),
    }
}

/// Performs a cluster reset.
pub fn reset(config: &Config) -> anyhow::Result<()> {
    ensure!(
        config.text("server").is_none(),
        "cannot perform cluster-reset while server URL is set - remove server from configuration before resetting"
    );
    let dir = config.data.join("server/db");
    let flag = dir.join(etcd::RESET_FLAG);
    let mut state = match config.text("cluster-reset-restore-path") {
        Some(from) => {
            let state = read(Path::new(from), &config.data)?;
            let old = dir.join("etcd");
            if old.exists() {
                let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
                std::fs::rename(&old, dir.join(format!("etcd-old-{seconds}")))?;
            }
            State {
                cluster: etcd::random_id()?,
                ..state
            }
        }
        None => {
            ensure!(
                !flag.exists(),
                "Managed etcd cluster membership was previously reset, please remove the cluster-reset flag"
            );
            etcd::read(&config.data)?.context("there is no etcd to reset")?
        }
    };
    state.members = BTreeSet::from([config.node.clone()]);
    state.learners.clear();
    state.changes += REMOVALS;
    etcd::write(&config.data, &state)?;
    std::fs::write(flag, "")?;
    // k3s sends READY as soon as its etcd responds.
    crate::notify()?;
    std::thread::sleep(RESET_DELAY);
    eprintln!(
        "time=\"2026-12-18T21:15:09Z\" level=error msg=\"Shutdown request received: \\\"Managed etcd cluster membership has been reset, restart without --cluster-reset flag now. Backup and delete ${{datadir}}/server/db on each peer etcd server and rejoin the nodes\\\"\""
    );
    Ok(())
}

fn read(path: &Path, data: &Path) -> anyhow::Result<State> {
    let bytes = std::fs::read(path)
        .with_context(|| format!("etcd: snapshot path does not exist: {}", path.display()))?;
    let content = bytes
        .len()
        .checked_sub(DIGEST_BYTES)
        .context("snapshot missing hash")?;
    let (content, digest) = bytes.split_at(content);
    ensure!(
        *Sha256::digest(content) == *digest,
        "expected sha256 of the snapshot is another"
    );
    if content.get(BOLT_MAGIC_OFFSET..BOLT_MAGIC_OFFSET + 4) != Some(&BOLT_MAGIC.to_ne_bytes()) {
        return Ok(serde_json::from_slice(content)?);
    }
    // A migration converts kine's table, and the stand-in has its objects in others.
    let sqlite = Datastore::open(data)?;
    eprintln!("etcd: took over the nodes of SQLite");
    Ok(State {
        nodes: sqlite.nodes()?.unwrap_or_else(|| "{}".into()),
        registry: serde_json::from_str(&sqlite.registry()?)?,
        ..State::default()
    })
}
