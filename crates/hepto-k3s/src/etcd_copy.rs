//! A copy of the datastore of several masters. k3s makes it of its etcd, which nobody else can read: it is asked as `k3s
//! etcd-snapshot save` asks it (`snapshotHandler` in its pkg/etcd), and what it has made is taken out of its folder.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::api_request::{self, Request, Response};
use super::api_target::Target;
use super::datastore::Error;
use super::paths::{DATA, outside};
use super::{Role, config_files, several_masters};

/// Where k3s keeps the copies that it makes by itself, in its data folder. It is given by name, since the owner may have told k3s
/// another one.
const FOLDER: &str = "server/db/snapshots";
/// How the names of ours begin: k3s leaves those alone when it removes its own older ones.
const NAME: &str = "hepto-node";
/// For all of it: as long as `k3s etcd-snapshot save` waits.
const WITHIN: Duration = Duration::from_secs(120);
/// What follows a copy of etcd: the SHA-256 of all before it.
const DIGEST: u64 = 32;

/// Where a copy lies from which k3s is to found the cluster anew, in its data folder.
const PLACE: &str = "server/db/restored-etcd";

/// The same of the node in `<storage>/<node>`, as the host sees it.
pub fn place(directory: &Path) -> PathBuf {
    outside(directory, DATA).join(PLACE)
}

/// What k3s says that it has done.
#[derive(Debug, Deserialize)]
struct Made {
    #[serde(default)]
    created: Vec<String>,
}

/// Has k3s copy its etcd, as it is at one moment, to the file `to`, mode 0600. The copy was checked and is on the disk when this
/// returns; its length in bytes. `token` is the cluster key. The calling thread has to be in the node's network.
///
/// # Errors
/// When k3s has no etcd, does not answer or refuses, when the copy is damaged, or the disk refuses.
pub fn copy(directory: &Path, node: &str, token: &str, to: &Path) -> Result<u64, Error> {
    if !several_masters::has_etcd(directory) {
        return Err(Error::Absent(outside(directory, DATA)));
    }
    let folder = outside(directory, DATA).join(FOLDER);
    // Of a supervisor that was ended while k3s made one.
    sweep(&folder);
    let address = config_files::bound_to(directory).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let target = Target::new(Role::Server, node.to_owned(), directory, address);
    let order = |operation: &str, name: &str| {
        json!({
            "operation": operation, "name": [name], "dir": format!("{}/{FOLDER}", DATA),
            "compress": false, "retention": 0,
        })
    };
    let answer = ask(&target, token, &order("save", NAME))?;
    let made: Made =
        serde_json::from_str(&answer).map_err(|error| Error::Refused(error.to_string()))?;
    let name = made.created.first().filter(|name| is_ours(name));
    let name = name.ok_or_else(|| Error::Refused(format!("it answers {answer}")))?;
    let taken = take(&folder.join(name), to);
    // So that it is on no list of k3s's either. One that stays there is removed by the next.
    if let Err(error) = ask(&target, token, &order("delete", name)) {
        tracing::debug!(%error, "k3s still lists the copy that was taken");
    }
    sweep(&folder);
    taken
}

/// Whether a file's name is that of a copy which k3s made for us, and no way out of the folder.
fn is_ours(name: &str) -> bool {
    name.starts_with(NAME) && !name.contains('/')
}

/// Removes copies that were made for us.
fn sweep(folder: &Path) {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| is_ours(&entry.file_name().to_string_lossy())) {
        // It is tried again at the next one.
        let _ = fs::remove_file(entry.path());
    }
}

fn ask(target: &Target, token: &str, order: &Value) -> Result<String, Error> {
    let question = Request {
        method: "POST",
        path: "/db/snapshot",
        body: Some(("application/json", order.to_string())),
        most: 1 << 20,
        within: WITHIN,
        silence: WITHIN,
        token: Some(token),
    };
    let answered = api_request::ask(target.api(), &question, Some(&target.credentials()));
    match answered.map_err(|error| Error::Unserved(error.to_string()))? {
        Response { status: 200, body } => Ok(body),
        Response { status: 404, .. } => Err(Error::Unable),
        // Also while the API server starts.
        Response { status: 503, body } => Err(Error::Unserved(said(body))),
        Response { status, body } => Err(Error::Refused(format!("{status}, {}", said(body)))),
    }
}

/// What k3s says in a refusal, which is an object of Kubernetes.
fn said(body: String) -> String {
    let status = serde_json::from_str::<Value>(&body).ok();
    let message = status.and_then(|status| Some(status["message"].as_str()?.to_owned()));
    message.unwrap_or(body)
}

/// Moves a copy out of k3s's folder, if it is whole.
fn take(from: &Path, to: &Path) -> Result<u64, Error> {
    let length = check(from)?;
    match fs::rename(from, to) {
        // k3s's data may lie on another disk.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            fs::copy(from, to).map_err(Error::file("write", to))?;
        }
        moved => moved.map_err(Error::file("move", from))?,
    }
    let synced = File::open(to).and_then(|copy| copy.sync_all());
    synced.map_err(Error::file("write", to))?;
    Ok(length)
}

/// Whether what stands at a copy's end is the digest of all before it; its length.
///
/// # Errors
/// When it is not, or the copy cannot be read.
pub fn check(copy: &Path) -> Result<u64, Error> {
    let damaged = |why: &str| Error::Damaged {
        path: copy.to_owned(),
        why: why.into(),
    };
    let read = || -> io::Result<Option<u64>> {
        let mut file = File::open(copy)?;
        let length = file.metadata()?.len();
        let Some(content) = length.checked_sub(DIGEST).filter(|content| *content > 0) else {
            return Ok(None);
        };
        let mut digest = Sha256::new();
        let mut buffer = vec![0; 64 * 1024];
        let mut rest = (&mut file).take(content);
        loop {
            match rest.read(&mut buffer)? {
                0 => break,
                count => digest.update(&buffer[..count]),
            }
        }
        let mut end = Vec::new();
        file.read_to_end(&mut end)?;
        Ok((*digest.finalize() == end[..]).then_some(length))
    };
    match read() {
        Ok(Some(length)) => Ok(length),
        Ok(None) => Err(damaged("its digest is not that of its content")),
        Err(error) => Err(Error::file("read", copy)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_taken_only_if_it_is_whole() {
        let folder = tempfile::tempdir().expect("a folder");
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        let mut bytes = b"all that there is".to_vec();
        bytes.extend(Sha256::digest(b"all that there is"));
        for (content, is_whole) in [(&bytes[..], true), (&bytes[1..], false), (b"", false)] {
            fs::write(&from, content).expect("a copy");
            let taken = take(&from, &to);
            assert_eq!(taken.is_ok(), is_whole, "{taken:?}");
            assert_eq!(from.exists(), !is_whole);
        }
        assert_eq!(fs::read(&to).expect("the copy"), bytes);
    }

    #[test]
    fn only_copies_that_were_made_for_us_are_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let names = [
            "etcd-snapshot-mars-1",
            "hepto-node-mars-2",
            "on-demand-mars-3",
        ];
        for name in names {
            fs::write(folder.path().join(name), "").expect("a file");
        }
        sweep(folder.path());
        let is_left = names.map(|name| folder.path().join(name).exists());
        assert_eq!(is_left, [true, false, true]);
        assert!(!is_ours("hepto-node-/../../token"));
    }
}
