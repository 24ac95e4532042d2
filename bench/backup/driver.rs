//! Runs one worker's task for `make bench-backup`, and prints the result as JSON.

mod capture;

use std::env;
use std::error::Error;
use std::path::Path;

use hepto_base::Timestamp;
use hepto_restic::{
    CatalogEntry, Id, Password, RestoreRequest, SnapshotKind, Store, check_restore, restore,
    update_copy,
};
use serde_json::{Value, json};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = "\
usage: backup-driver watch SOCKET
       backup-driver capture STORE DIRECTORY...
       backup-driver commit STORE VOLUME SNAPSHOT
       backup-driver maintain|scrub STORE VOLUME
       backup-driver restore|update|check STORE VOLUME TARGET

A volume has the name of its directory, and the password in RESTIC_PASSWORD.
A capture also reads these variables, if they are set:
  FREEZE_CGROUP      the cgroup to freeze
  WATCH_SOCKET       the socket of `backup-driver watch`
  ROUND, PEER_STORE  a new directory that it shares with the capture to another store, and that store";

fn open_store(directory: &str) -> Store {
    Store::new(directory, 1 << 40).with_reserve(0)
}

fn password() -> Result<Password> {
    Ok(env::var("RESTIC_PASSWORD")?.parse()?)
}

fn commit(store: &Store, volume: &str, snapshot: Id, now: Timestamp) -> Result<Value> {
    let entry = CatalogEntry {
        snapshot,
        time: now,
        captured: now,
        epoch: 1,
        primary: "bench".to_owned(),
        capture_id: snapshot.to_string(),
        kind: SnapshotKind::Regular,
        consistent: true,
        size: 0,
        data_size: None,
        files: 0,
        excluded: Vec::new(),
        damaged: false,
    };
    Ok(json!(store.commit(
        volume,
        &password()?,
        &entry,
        &mut drop
    )?))
}

fn restore_newest(command: &str, store: &Store, volume: &str, target: &Path) -> Result<Value> {
    let baseline = target.with_extension("baseline");
    let request = RestoreRequest {
        storage: &store.read(volume)?,
        password: &password()?,
        snapshot: store.catalog(volume)?.last().ok_or("no backup")?.snapshot,
        target,
        path: None,
        baseline: Some(&baseline),
        reserve: 1,
        exclusions: None,
    };
    Ok(match command {
        "restore" => json!(restore(&request, &mut drop)?),
        "update" => json!(update_copy(&request, &mut drop)?),
        "check" => json!(check_restore(&request)?),
        _ => return Err(USAGE.into()),
    })
}

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let now = Timestamp::now();
    let result = match arguments[..] {
        ["watch", socket] => return capture::watch(socket),
        ["capture", store, ref directories @ ..] => json!(capture::run(store, directories)?),
        ["commit", store, volume, id] => commit(&open_store(store), volume, id.parse()?, now)?,
        ["maintain", store, volume] => {
            json!(open_store(store).maintain(volume, &password()?, now, &mut drop)?)
        }
        ["scrub", store, volume] => json!(open_store(store).scrub(volume, now)?),
        [command, store, volume, target] => {
            restore_newest(command, &open_store(store), volume, target.as_ref())?
        }
        _ => return Err(USAGE.into()),
    };
    println!("{result}");
    Ok(())
}
