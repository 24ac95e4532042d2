//! Pulls from a stand-in for the master that serves real repositories, and rebuilds from the copies.

mod damage;
mod released;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, Diagnostic};
use hepto_restic::{
    CaptureRequest, Directory, Id, NoFreeze, Source, Store, content_id, create_repository,
};
use hepto_rpc::frame::Kind;
use hepto_volume::keys::Keys;
use hepto_volume::model::{Assignment, Lifecycle, VolumeId, fixtures};
use serde_json::{json, to_vec};

use super::*;
use crate::archive::expired;
use crate::directory::{files, names, times};
use crate::protocol::{CATALOG, Content, METADATA, Request, receive, send};

const DAY: Duration = Duration::from_hours(24);
/// 2026-01-01.
const START: Timestamp = Timestamp(1_767_225_600);
const KEY: &str = "cluster key";

type Files = BTreeMap<String, Vec<u8>>;

struct Fixture {
    directory: tempfile::TempDir,
    /// What each node has of each part.
    parts: BTreeMap<Option<VolumeId>, BTreeMap<&'static str, Files>>,
    cluster: &'static str,
    now: Timestamp,
    keep_days: Option<usize>,
    /// The master disconnects after this many requests.
    max_requests: usize,
    /// Of the last pull: the paths that were read, and `done`.
    log: Vec<String>,
    /// What the last pull has reported about earlier copies.
    damage: Vec<Diagnostic>,
}

fn read_all(directory: &Path) -> Files {
    let read = |file: PathBuf| {
        (
            file.display().to_string(),
            fs::read(directory.join(file)).unwrap(),
        )
    };
    files(directory).unwrap().into_iter().map(read).collect()
}

/// Returns a random file whose name matches its digest.
fn garbage(directory: &str) -> (String, Vec<u8>) {
    let data = Id::random().as_bytes().to_vec();
    (format!("{directory}/{:?}", content_id(&data)), data)
}

impl Fixture {
    fn new() -> Fixture {
        let mut fixture = Fixture {
            directory: tempfile::tempdir().unwrap(),
            parts: [(None, [("mars", [garbage("snapshots")].into())].into())].into(),
            cluster: "acides",
            now: START,
            keep_days: None,
            max_requests: usize::MAX,
            log: Vec::new(),
            damage: Vec::new(),
        };
        fs::create_dir(fixture.root()).unwrap();
        fixture.back_up("data");
        fixture
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("archive")
    }

    /// Adds a file to a volume, and backs it up to pluto.
    fn back_up(&mut self, claim: &str) {
        let [live, stored, cache] = ["live", "stored", "cache"]
            .map(|kind| self.directory.path().join(format!("{kind}-{claim}")));
        let keys = Keys::new(KEY.to_owned().into());
        let mut assignment = Assignment::new(fixtures::claim(claim), "venus");
        let storage = Arc::new(Directory::new(&stored));
        let password = keys.password(assignment.id());
        if fs::create_dir(&live).is_ok() {
            create_repository(&*storage, &password, 0).unwrap();
        }
        fs::write(live.join(Id::random().to_hex()), Id::random().to_hex()).unwrap();
        let earlier = names(&stored.join("snapshots")).unwrap();
        let request = CaptureRequest {
            volumes: vec![Source {
                directory: live,
                storage,
                password,
                cache,
                exclusions: Default::default(),
                max_data_bytes: None,
                reread_limit: None,
                staging: self.directory.path().into(),
            }],
            hostname: "venus".into(),
            capture_id: "1".into(),
            tags: Vec::new(),
            limits: Default::default(),
        };
        hepto_restic::capture(&request, &mut NoFreeze, &mut |_| ()).unwrap();
        let snapshot = names(&stored.join("snapshots"))
            .unwrap()
            .into_iter()
            .find(|name| !earlier.contains(name));
        let entry = json!({
            "snapshot": snapshot, "time": self.now, "captured": self.now, "epoch": 1, "primary": "venus",
            "capture_id": "1", "kind": "regular", "consistent": true, "size": 1, "files": 1,
        });
        keys.sign(&mut assignment);
        let mut files = read_all(&stored);
        files.insert(CATALOG.into(), to_vec(&entry).unwrap());
        files.insert(
            METADATA.into(),
            to_vec(&hepto_volume::repository::metadata(&assignment)).unwrap(),
        );
        self.parts
            .insert(Some(assignment.id()), [("pluto", files)].into());
    }

    /// Returns a node's repository of `blog/data`.
    fn on(&mut self, node: &'static str) -> &mut Files {
        self.parts
            .entry(Some(VolumeId::of_claim("data")))
            .or_default()
            .entry(node)
            .or_default()
    }

    fn serve(&mut self, mut socket: UnixStream) -> Result<(), hepto_rpc::Error> {
        let parts = self.parts.iter().map(|(volume, nodes)| json!({ "volume": volume, "name": "\x1b[2J", "nodes": nodes.keys().collect::<Vec<_>>() }));
        send(
            &mut socket,
            Kind::Control,
            &to_vec(&(self.cluster, parts.collect::<Vec<_>>()))?,
        )?;
        let mut listed = Vec::new();
        self.log.clear();
        for _ in 0..self.max_requests {
            let data = match serde_json::from_slice(&receive(&mut socket, Kind::Stream)?)? {
                Request::List(volume, node) => {
                    listed = self.parts[&volume][&*node].iter().collect();
                    to_vec(
                        &listed
                            .iter()
                            .map(|(path, data)| (path, data.len()))
                            .collect::<Vec<_>>(),
                    )?
                }
                Request::Read(index) => {
                    self.log.push(listed[index].0.clone());
                    listed[index].1.clone()
                }
                Request::Done(_) => {
                    self.log.push("done".into());
                    Vec::new()
                }
            };
            send(&mut socket, Kind::Data, &data)?;
        }
        socket.shutdown(std::net::Shutdown::Write)?;
        Ok(std::io::copy(&mut socket, &mut std::io::sink()).map(drop)?)
    }

    fn open(&self) -> Archive {
        // A process that another test is starting may briefly hold the last pull's lock.
        let open = || Archive::open(&self.root(), self.now).map_err(|error| error.to_string());
        hepto_tests::within(Duration::from_secs(60), "the lock is free", open).0
    }

    /// Pulls, and lets a day pass.
    fn pull(&mut self) -> Result<Pulled, Diagnostic> {
        let archive = &self.open();
        let verification = &mut archive.verify(archive.routine_extent()?, &mut |_, _, _| ())?;
        let (socket, peer) = UnixStream::pair().unwrap();
        let options = Options {
            keep_days: self.keep_days,
            warn_after: Duration::ZERO,
        };
        self.now += DAY;
        let result = std::thread::scope(|scope| {
            scope.spawn(|| self.serve(peer));
            let socket = socket;
            pull(
                archive,
                verification,
                &mut &socket,
                &mut &socket,
                options,
                &mut |step, _, _| assert!(!step.contains('\x1b')),
            )
        });
        self.damage = verification.diagnostics(archive);
        result
    }

    #[track_caller]
    fn complete_pull(&mut self) -> PathBuf {
        let pulled = self.pull().unwrap();
        assert_eq!(pulled.errors, []);
        assert_eq!(self.log.pop().unwrap(), "done");
        pulled.copy.unwrap()
    }
}

fn repository(copy: &Path) -> PathBuf {
    copy.join(VolumeId::of_claim("data").to_string())
}

fn select(path: &Path) -> Rebuild {
    Copies::find(path)
        .unwrap()
        .select(KEY.to_owned().into(), &mut |_| ())
        .unwrap()
}

#[test]
fn second_pull_transfers_only_new_files() {
    let mut fixture = Fixture::new();
    let before = read_all(&repository(&fixture.complete_pull()));
    fixture.back_up("data");
    let after = read_all(&repository(&fixture.complete_pull()));
    assert_eq!(after, *fixture.on("pluto"));
    fixture.log.retain(|path| before.contains_key(path));
    assert_eq!(fixture.log, ["config", CATALOG, METADATA]);
}

#[test]
fn interrupted_pull_leaves_no_copy_and_resumes() {
    let mut fixture = Fixture::new();
    fixture.max_requests = 5;
    assert_eq!(fixture.pull().unwrap_err().code(), Code::E_PULL_CONNECTION);
    assert_eq!(times(&fixture.root()).unwrap(), []);
    let received = fixture.log.clone();
    assert!(received[2].starts_with("data/"));
    fixture.max_requests = usize::MAX;
    assert_eq!(
        read_all(&repository(&fixture.complete_pull())),
        *fixture.on("pluto")
    );
    fixture.log.retain(|path| received.contains(path));
    assert_eq!(fixture.log, ["config"]);
}

#[test]
fn damaged_or_misnamed_file_fails_only_its_node() {
    for path in [
        &garbage("index").0,
        "hepto/objects/1-0000000000000001",
        "../../format",
        "\x1b[2J",
    ] {
        let mut fixture = Fixture::new();
        let intact = fixture.on("pluto").clone();
        fixture.on("pluto").insert(path.into(), vec![0; 64]);
        let errors = fixture.pull().unwrap().errors;
        assert!(
            matches!(&errors[..], [error] if !error.message().contains('\x1b')),
            "{path}"
        );
        assert!(!fixture.log.contains(&"done".into()));
        fixture.on("venus").clone_from(&intact);
        assert_eq!(read_all(&repository(&fixture.complete_pull())), intact);
    }
}

#[test]
fn only_the_paths_of_a_repository_are_accepted() {
    let id = "ab".repeat(32);
    assert!(Content::of(&format!("data/ab/{id}")).is_some());
    for path in [
        "",
        "keep",
        "ID",
        "/keys/ID",
        "data/../ID",
        "data/cd/ID",
        "keys/ID/",
        "hepto/objects/+1-1",
    ] {
        assert!(Content::of(&path.replace("ID", &id)).is_none(), "{path}");
    }
}

#[test]
fn months_of_garbage_neither_change_nor_expire_the_last_good_copy() {
    let damages: [fn(&mut Fixture); 3] = [
        |fixture| fixture.parts.retain(|volume, _| volume.is_none()),
        |fixture| *fixture.on("pluto") = ["keys", "index", "snapshots"].map(garbage).into(),
        |fixture| {
            // This looks like a normal history, so only the default retention is safe.
            fixture.keep_days = None;
            fixture
                .on("pluto")
                .retain(|path, _| !path.starts_with("data/"));
        },
    ];
    for damage in damages {
        let mut fixture = Fixture::new();
        fixture.keep_days = Some(1);
        fixture.complete_pull();
        fixture.back_up("data");
        let good = repository(&fixture.complete_pull());
        let before = read_all(&good);
        for _ in 0..3 {
            damage(&mut fixture);
            fixture.now += 40 * DAY;
            fixture.complete_pull();
        }
        assert_eq!(read_all(&good), before);
        assert_eq!(select(&fixture.root()).volumes[0].directory, good);
    }
}

#[test]
fn retention_frees_space_and_keeps_the_first_copy_of_each_month() {
    let days = |days: &[u32]| -> Vec<_> { days.iter().map(|&day| START + DAY * day).collect() };
    assert_eq!(
        expired(&days(&[0, 1, 30, 31, 32, 33, 33, 9999]), 2),
        days(&[1, 30, 32])
    );

    let mut fixture = Fixture::new();
    fixture.keep_days = Some(1);
    fixture.complete_pull();
    let pool = read_all(&fixture.root().join(".pool"));
    let (path, data) = garbage("index");
    fixture.on("pluto").insert(path.clone(), data);
    fixture.complete_pull();
    fixture.on("pluto").remove(&path);
    // A volume without a backup must not let the disk fill up.
    fixture
        .parts
        .insert(Some(VolumeId::of_claim("large")), [].into());
    assert_eq!(fixture.pull().unwrap().errors.len(), 1);
    assert_eq!(times(&fixture.root()).unwrap(), days(&[0, 2]));
    assert_eq!(read_all(&fixture.root().join(".pool")), pool);
}

#[test]
fn shorter_retention_frees_space_before_the_download() {
    let mut fixture = Fixture::new();
    let copies = [(); 3].map(|()| fixture.complete_pull());
    fixture.keep_days = Some(1);
    fixture.max_requests = 1;
    assert_eq!(fixture.pull().unwrap_err().code(), Code::E_PULL_CONNECTION);
    assert_eq!(copies.map(|copy| copy.exists()), [true, false, true]);
}

#[test]
fn disk_without_hard_links_is_refused_before_the_download() {
    let mut fixture = Fixture::new();
    fixture.complete_pull();
    // A link to another file system fails too.
    let other = tempfile::tempdir_in("/dev/shm").unwrap();
    let drafts = fixture.root().join(".partial");
    fs::remove_dir(&drafts).unwrap();
    std::os::unix::fs::symlink(&other, drafts).unwrap();
    fixture.max_requests = 0;
    let error = fixture.pull().unwrap_err().to_string();
    assert!(
        error.contains("os error 18") && error.contains("exFAT"),
        "{error}"
    );
}

#[test]
fn clock_that_was_set_back_never_reorders_the_copies() {
    let mut fixture = Fixture::new();
    let first = fixture.complete_pull();
    assert!(Archive::open(&fixture.root(), Timestamp(0)).is_err());
    fixture.now = START - Duration::from_hours(1);
    assert!(fixture.complete_pull() > first);
}

#[test]
fn missing_busy_and_foreign_directories_are_refused() {
    let mut fixture = Fixture::new();
    fixture.complete_pull();
    let before = read_all(&fixture.root());
    fixture.cluster = "other";
    assert_eq!(fixture.pull().unwrap_err().code(), Code::E_PULL_DIRECTORY);
    let mut after = read_all(&fixture.root());
    // The verification has run before the master named its cluster.
    after.remove(".scrub.json");
    assert_eq!(after, before);
    let open = |name| Archive::open(&fixture.directory.path().join(name), Timestamp(0));
    let _running = open("").unwrap();
    assert!(open("").is_err() && open("unmounted").is_err());
}

#[test]
fn rebuild_prefers_the_newest_backup_and_reports_mixed_copies() {
    let mut fixture = Fixture::new();
    fixture.back_up("db");
    let first = fixture.complete_pull();
    let old = fixture.on("pluto").clone();
    fixture.back_up("data");
    let second = fixture.complete_pull();
    *fixture.on("pluto") = old;
    fixture.complete_pull();
    let uses = |rebuild: &Rebuild, copy| {
        rebuild
            .volumes
            .iter()
            .any(|volume| volume.directory == repository(copy))
    };
    let rebuild = select(&fixture.root());
    assert!(uses(&rebuild, &second));
    assert_eq!(rebuild.warnings[0].code(), Code::W_PULL_MIXED);
    let rebuild = select(&first);
    assert!(uses(&rebuild, &first) && rebuild.warnings.is_empty());
    let other = Copies::find(&first)
        .unwrap()
        .select("other key".to_owned().into(), &mut |_| ());
    assert!(other.unwrap().volumes.is_empty());
}

#[test]
fn import_creates_a_store_whose_assignment_supersedes_the_record() {
    let mut fixture = Fixture::new();
    let rebuild = select(&fixture.complete_pull());
    let old = &rebuild.volumes[0].assignment;
    let backups = fixture.directory.path().join("backups");
    for _ in 0..2 {
        assert!(rebuild.import("mars", &backups).unwrap());
    }
    assert!(
        select(&fixture.complete_pull())
            .import("mars", &backups)
            .is_err()
    );
    fs::File::open(backups.join(".imported"))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    assert!(!rebuild.import("mars", &backups).unwrap());
    let store = Store::new(backups, 0);
    let id = old.id().to_string();
    assert_eq!(store.catalog(&id).unwrap().len(), 1);
    let new: Assignment = serde_json::from_value(store.info(&id).unwrap().metadata.extra).unwrap();
    assert!(new.version.supersedes(old.version) && new.primary == "mars" && !new.may_adopt);
    assert!(Keys::new(KEY.to_owned().into()).verify(&new));
}

#[test]
fn claim_that_was_deleted_and_purged_is_reported_by_the_pull_and_the_rebuild() {
    let mut fixture = Fixture::new();
    let mut assignment = Assignment::new(fixtures::claim("data"), "venus");
    assignment.lifecycle = Lifecycle::Deleted(START);
    Keys::new(KEY.to_owned().into()).sign(&mut assignment);
    let metadata = to_vec(&hepto_volume::repository::metadata(&assignment)).unwrap();
    fixture.on("pluto").insert(METADATA.into(), metadata);
    let last = fixture.complete_pull();
    fixture.parts.retain(|volume, _| volume.is_none());
    assert_eq!(
        fixture.pull().unwrap().warnings[0].code(),
        Code::W_PULL_HISTORY
    );
    assert!(
        select(&fixture.root()).warnings[0]
            .message()
            .contains("blog/data")
    );
    assert_eq!(select(&last).volumes.len(), 1);
}
