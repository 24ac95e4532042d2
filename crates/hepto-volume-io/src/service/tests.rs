//! Runs whole services on loopback addresses, with real worker processes. The tests act as the
//! master.

mod access;
mod backups;
mod disks;
mod fences;
mod maintenance;
mod protection;
mod released;
mod rounds;
mod state_files;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_restic::{CaptureLimits, Password, Slice};
use hepto_rpc::{Error, Reason, Request, Route, Service};
use hepto_volume::model::{
    Assignment, BackupTask, LocalState, Phase, Snapshot, SnapshotKind, TaskId, VolumeReport,
    fixtures,
};
use hepto_volume::requests::{Delivery, HistoryRequest, SyncRequest};
use hepto_volume::sandbox::Sandbox;
use tempfile::TempDir;

use super::Volumes;
use super::settings::Settings;
use crate::launcher::Launcher;
use crate::worker::store::StoreSettings;

const TIMEOUT: Duration = Duration::from_secs(120);
const NODES: [&str; 4] = ["master", "sleepy", "happy", "grumpy"];
const BOTH: [&str; 2] = ["happy", "sleepy"];

#[test]
#[ignore = "the entry point of the helper processes that the other tests start"]
fn helper_process() {
    if std::env::args().next().as_deref() == Some("hepto-node") {
        crate::worker_main();
        std::process::exit(0);
    }
}

fn launcher() -> Launcher {
    let arguments = ["--ignored", "--exact", "service::tests::helper_process"];
    Launcher(arguments.map(Into::into).into())
}

fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn wait_until(what: &str, mut check: impl FnMut() -> bool) {
    wait_for(what, || if check() { Some(()) } else { None });
}

fn stop(volumes: Volumes) {
    let requests = volumes.shared.requests.clone();
    assert!(!hepto_service::Service::has_failed(&volumes) && !requests.has_failed());
    requests.stop();
    drop(volumes);
    wait_until("all threads exit", || Arc::strong_count(&requests) == 1);
}

/// The files and addresses of some nodes, and one volume whose primary is `sleepy`.
struct Cluster {
    directory: TempDir,
    /// Separates the addresses of tests that run at the same time.
    subnet: [u8; 2],
    /// `backup.directory`, relative to a node's directory.
    store: &'static str,
    slice: Slice,
    password: Password,
    assignment: Assignment,
}

impl Cluster {
    fn new() -> Cluster {
        let mut assignment = Assignment::new(fixtures::claim("data"), "sleepy");
        assignment.backup_nodes = vec!["happy".into()];
        let cluster = Cluster {
            directory: tempfile::tempdir().unwrap(),
            subnet: hepto_base::testing::loopback_subnet(),
            store: "backups",
            slice: Slice::DEFAULT,
            password: Password::generate(),
            assignment,
        };
        fs::create_dir_all(cluster.data("sleepy")).unwrap();
        fs::write(cluster.data("sleepy").join("file"), "first").unwrap();
        cluster
    }

    fn path(&self, node: &str, path: &str) -> PathBuf {
        self.directory.path().join(node).join(path)
    }

    fn data(&self, node: &str) -> PathBuf {
        self.path(node, "init/root/volumes/data")
    }

    fn address(&self, node: &str) -> IpAddr {
        let index = NODES.iter().position(|name| *name == node).unwrap_or(100);
        Ipv4Addr::new(127, self.subnet[0], self.subnet[1], index as u8 + 1).into()
    }

    fn route(&self, from: &str, to: &str) -> Route {
        Route {
            source: self.address(from),
            target: self.address(to),
        }
    }

    fn settings(&self, node: &str) -> Settings {
        Settings {
            name: node.parse().unwrap(),
            masters: vec!["master".parse().unwrap()],
            node_directory: self.directory.path().join(node),
            run_directory: self.path(node, "run"),
            store: StoreSettings {
                directory: self.path(node, self.store),
                offered: 16 << 20,
                reserve: Some(0),
            },
            volumes: "/volumes".into(),
            bulk_storage: None,
            disk_limit: None,
            data: Vec::new(),
            include: Vec::new(),
            eviction_thresholds: String::new(),
            launcher: launcher(),
            limits: CaptureLimits {
                settle_time: Duration::from_millis(50),
                freeze_timeout: TIMEOUT,
                ..CaptureLimits::default()
            },
            slice: self.slice,
            sandbox: Some(Sandbox {
                init: self.path(node, "init"),
                cgroups: Default::default(),
            }),
        }
    }

    /// Starts a node. Its sandbox is a directory, without pods.
    fn start(&self, node: &str) -> Volumes {
        for path in ["run", "init/root/volumes"] {
            fs::create_dir_all(self.path(node, path)).unwrap();
        }
        fs::write(self.path(node, "init/mountinfo"), "").unwrap();
        let settings = self.settings(node);
        let requests = Service::start(settings.masters.clone(), true, "lo", || Ok(())).unwrap();
        let members = [node].into_iter().chain(NODES);
        let members = members.map(|name| (name.parse().unwrap(), vec![self.address(name)]));
        requests.set_members(&members.collect::<Vec<_>>());
        let volumes = Volumes::with_settings(settings, Arc::new(|| Ok(())), requests).unwrap();
        let poll = || self.call("master", node, &SyncRequest::default()).ok();
        wait_for("the node listens", poll);
        volumes
    }

    fn call<R: Request>(&self, from: &str, to: &str, request: &R) -> Result<R::Response, Error> {
        self.route(from, to).call_blocking(request)
    }

    fn delivery(&self) -> SyncRequest {
        SyncRequest {
            deliveries: vec![Delivery {
                rank: None,
                source_password: None,
                exclusions: None,
                assignment: self.assignment.clone(),
                password: Some(self.password.clone()),
                fork: None,
                recovery_key: Some(hex::encode("sealed")),
            }],
            ..SyncRequest::default()
        }
    }

    /// Changes the assignment, and sends it to some nodes.
    fn assign(&mut self, nodes: &[&str], change: impl FnOnce(&mut Assignment)) {
        change(&mut self.assignment);
        self.assignment.version.revision += 1;
        for node in nodes {
            // Like a master, it retries after a timeout.
            let deliver = || self.call("master", node, &self.delivery());
            let is_final = |result: &Result<_, _>| !matches!(result, Err(Error::Io(_)));
            wait_for("a response", || Some(deliver()).filter(is_final)).unwrap();
        }
    }

    fn set_phase(&mut self, nodes: &[&str], phase: Phase) {
        self.assign(nodes, |assignment| assignment.version.phase = phase);
    }

    fn set_interval(&mut self, nodes: &[&str], seconds: u64) {
        let interval = Some(Duration::from_secs(seconds));
        self.assign(nodes, |assignment| assignment.interval = interval);
    }

    /// Sends `nodes` the task of a backup to the node `to`.
    fn request_backup(&mut self, nodes: &[&str], to: &str, kind: SnapshotKind) -> TaskId {
        let id = TaskId(hepto_volume::system::random());
        let task = BackupTask {
            id,
            nodes: vec![to.into()],
            kind,
        };
        self.assign(nodes, |assignment| assignment.backup = Some(task));
        id
    }

    /// Takes a backup. Returns the task and the snapshot's ID.
    fn back_up(&mut self, nodes: &[&str], to: &str, kind: SnapshotKind) -> (TaskId, String) {
        let id = self.request_backup(nodes, to, kind);
        let report = self.wait_for_report("sleepy", |report| report.task(id).is_some());
        (id, report.task(id).unwrap().snapshots[to].clone())
    }

    fn wait_for_state(&self, node: &str, state: LocalState) -> VolumeReport {
        self.wait_for_report(node, |report| report.state == state)
    }

    fn wait_for_report(&self, node: &str, check: impl Fn(&VolumeReport) -> bool) -> VolumeReport {
        let request = SyncRequest::default();
        let mut last = None;
        wait_for("a report", || {
            let response = self.call("master", node, &request).ok()?;
            let report = response.report?.volumes.remove(&self.assignment.id())?;
            let errors = Some((report.failure.clone(), report.facts.errors.clone()));
            if std::mem::replace(&mut last, errors) != last {
                println!("{node}: {last:?}");
            }
            Some(report).filter(&check)
        })
    }

    fn history(&self, node: &str) -> Vec<Snapshot> {
        let request = HistoryRequest(self.assignment.id());
        wait_for("a history", || self.call("master", node, &request).ok())
    }
}

fn read(directory: &Path) -> String {
    fs::read_to_string(directory.join("file")).unwrap()
}
