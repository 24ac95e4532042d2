//! A cluster of several masters that one of them founds anew: from a snapshot, or from what it has when too many others are lost.
//! k3s does that when it is told `cluster-reset`: it forgets all other masters, and ends.
//!
//! When that was is noted beside the datastore, and told to all nodes. A master with a datastore of before puts it aside and joins,
//! since two clusters of one name would fight over its nodes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::config_files::Folder;
use super::paths::{DATA, ETC, outside};
use super::{Error, Role, etcd_copy, several_masters};

/// When the cluster was founded anew whose datastore lies here, or by which an agent joined: seconds since 1970.
const REFOUNDED: &str = "refounded";
/// What says that k3s is to found it anew at its next start; the same of when that was ordered.
const ORDER: &str = "refounds";
/// What k3s leaves when it begins, and takes for a reason not to do it again (`ResetFile` in its pkg/etcd).
const BEGUN: &str = "server/db/reset-flag";
/// The folder of the datastore.
const DATASTORE: &str = "server/db";

/// When the cluster of the node in `<storage>/<node>` was founded anew, seconds since 1970; 0 for never.
pub fn moment(directory: &Path) -> u64 {
    read(directory, REFOUNDED).unwrap_or(0)
}

/// Orders k3s to found the cluster anew at its next start, from the copy that [lies there](etcd_copy::place) or else from what it
/// has. `moment` has to be later than that of any datastore that is to give way.
///
/// # Errors
/// When that cannot be written.
pub fn order(directory: &Path, moment: u64) -> Result<(), Error> {
    write(directory, ORDER, moment)
}

/// Whether that was ordered, and is not done.
pub fn is_ordered(directory: &Path) -> bool {
    outside(directory, ETC).join(ORDER).exists()
}

/// The copy from which k3s is to do it, as k3s sees it. It can begin after this.
pub(crate) fn begin(directory: &Path) -> Result<Option<String>, Error> {
    let data = outside(directory, DATA);
    let begun = data.join(BEGUN);
    match fs::remove_file(&begun) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(Error::file("remove", &begun, error));
        }
        _ => {}
    }
    let copy = etcd_copy::place(directory);
    let inside = copy.strip_prefix(&data).ok().filter(|_| copy.is_file());
    Ok(inside.map(|inside| format!("{}/{}", DATA, inside.display())))
}

/// Notes that k3s has done it; when the cluster was founded anew.
pub(crate) fn done(directory: &Path) -> Result<u64, Error> {
    let moment = read(directory, ORDER).unwrap_or_else(|| moment(directory) + 1);
    write(directory, REFOUNDED, moment)?;
    let copy = etcd_copy::place(directory);
    match fs::remove_file(&copy) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(Error::file("remove", &copy, error));
        }
        _ => {}
    }
    Folder::open(outside(directory, ETC))?.remove(ORDER)?;
    Ok(moment)
}

/// Notes that k3s is about to join a cluster that was founded anew then. What a master has of before is moved aside.
pub(crate) fn follow(directory: &Path, role: Role, joined: u64) -> Result<(), Error> {
    if joined <= moment(directory) {
        return Ok(());
    }
    if role == Role::Server && several_masters::has_etcd(directory) {
        let datastore = outside(directory, DATA).join(DATASTORE);
        let aside = datastore.with_file_name(format!("db.before-{joined}"));
        fs::rename(&datastore, &aside).map_err(|error| Error::file("move", &datastore, error))?;
        tracing::warn!(
            code = "W-K3S-REFOUNDED",
            fix = "nothing; remove it when nothing in it is missed",
            aside = %aside.display(),
            "another master has founded the cluster anew: this one joins it, and its own data is moved aside"
        );
    }
    write(directory, REFOUNDED, joined)
}

fn read(directory: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(outside(directory, ETC).join(name)).ok()?;
    text.trim().parse().ok()
}

fn write(directory: &Path, name: &str, moment: u64) -> Result<(), Error> {
    let etc = Folder::open(outside(directory, ETC))?;
    etc.write(name, format!("{moment}\n").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_stands_until_it_is_done() {
        let node = tempfile::tempdir().expect("a folder");
        let path = node.path();
        assert!(!is_ordered(path));
        order(path, 7).expect("an order");
        assert!(is_ordered(path));
        assert_eq!(begin(path).expect("begun"), None, "from what there is");
        let copy = etcd_copy::place(path);
        fs::create_dir_all(copy.parent().expect("a folder")).expect("a folder");
        for file in [&copy, &outside(path, DATA).join(BEGUN)] {
            fs::write(file, "").expect("a file");
        }
        let from = begin(path).expect("begun");
        let inside = "/var/lib/rancher/k3s/server/db/restored-etcd";
        assert_eq!(from.as_deref(), Some(inside));
        assert!(!outside(path, DATA).join(BEGUN).exists());
        assert_eq!((moment(path), done(path).expect("done")), (0, 7));
        assert!(!is_ordered(path) && !copy.exists() && moment(path) == 7);
    }

    #[test]
    fn an_older_datastore_is_moved_aside_once() {
        let node = tempfile::tempdir().expect("a folder");
        let data = outside(node.path(), DATA);
        let log = data.join("server/db/etcd/member/wal");
        fs::create_dir_all(&log).expect("a datastore");
        let follow = |moment| follow(node.path(), Role::Server, moment).expect("followed");
        follow(0);
        assert!(log.exists());
        follow(9);
        assert!(!log.exists());
        assert!(data.join("server/db.before-9/etcd/member/wal").exists());
        fs::create_dir_all(&log).expect("a datastore");
        follow(9);
        assert!(log.exists(), "its own by now");
    }
}
