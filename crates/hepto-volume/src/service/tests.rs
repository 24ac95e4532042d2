//! Runs whole services on loopback addresses, with real worker processes. The tests act as the
//! master.

mod access;
mod backups;
mod disks;
mod fences;
mod protection;
mod released;

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_config::VOLUME_PORT;
use hepto_restic::{CaptureLimits, Password};
use tempfile::TempDir;

use super::Volumes;
use super::settings::Settings;
use crate::host::Sandbox;
use crate::message::{Delivery, Request, Response, SyncRequest};
use crate::model::{Assignment, Snapshot, Source, Volume, VolumeId, VolumeReport};
use crate::process::Launcher;
use crate::wire::client::call_blocking;
use crate::wire::remote::Route;
use crate::worker::store::StoreSettings;

const TIMEOUT: Duration = Duration::from_secs(120);
const NODES: [&str; 4] = ["master", "sleepy", "happy", "grumpy"];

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
    Launcher {
        arguments: arguments.map(Into::into).into(),
        ..Launcher::default()
    }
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
    wait_for(what, || check().then_some(()));
}

fn stop(volumes: Volumes) {
    let shared = Arc::downgrade(&volumes.shared);
    assert!(!volumes.has_failed());
    drop(volumes);
    wait_until("all threads exit", || shared.strong_count() == 0);
}

/// The files and addresses of some nodes, and one volume whose primary is `sleepy`.
struct Cluster {
    directory: TempDir,
    /// Separates the addresses of tests that run at the same time.
    subnet: [u8; 2],
    /// `backup.directory`, relative to a node's directory.
    store: &'static str,
    password: Password,
    assignment: Assignment,
}

impl Cluster {
    fn new() -> Cluster {
        let volume = Volume {
            id: VolumeId::of_claim("uid"),
            path: "/volumes/data".into(),
            source: Source::Claim {
                namespace: "blog".into(),
                name: "data".into(),
                capacity: "1Mi".into(),
                class: "local-path".into(),
            },
        };
        let mut assignment = Assignment::new(volume, "sleepy");
        assignment.backup_nodes = vec!["happy".into()];
        let [a, b, ..] = crate::system::random().to_be_bytes();
        let cluster = Cluster {
            directory: tempfile::tempdir().unwrap(),
            subnet: [a.max(1), b],
            store: "backups",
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
        let index = NODES.iter().position(|it| *it == node).unwrap_or(100);
        Ipv4Addr::new(127, self.subnet[0], self.subnet[1], index as u8 + 1).into()
    }

    fn route(&self, from: &str, to: &str) -> Route {
        Route {
            source: self.address(from),
            address: SocketAddr::new(self.address(to), VOLUME_PORT),
        }
    }

    /// Starts a node. Its sandbox is a directory, without pods.
    fn start(&self, node: &str) -> Volumes {
        for path in ["run", "init/root/volumes"] {
            fs::create_dir_all(self.path(node, path)).unwrap();
        }
        fs::write(self.path(node, "init/mountinfo"), "").unwrap();
        let settings = Settings {
            name: node.into(),
            masters: vec!["master".into()],
            node_directory: self.directory.path().join(node),
            run_directory: self.path(node, "run"),
            store: StoreSettings {
                directory: self.path(node, self.store),
                offered: 16 << 20,
                reserve: Some(0),
            },
            volumes: "/volumes".into(),
            data: Vec::new(),
            include: Vec::new(),
            eviction_thresholds: String::new(),
            launcher: launcher(),
            limits: CaptureLimits {
                settle_time: Duration::from_millis(50),
                freeze_timeout: TIMEOUT,
                ..CaptureLimits::default()
            },
            sandbox: Some(Sandbox {
                init: self.path(node, "init"),
                cgroups: Default::default(),
            }),
        };
        let volumes = Volumes::with_settings(settings, Arc::new(|| Ok(()))).unwrap();
        let members = [node].into_iter().chain(NODES);
        let members = members.map(|it| (it.parse().unwrap(), vec![self.address(it)]));
        volumes.set_members(&members.collect::<Vec<_>>());
        let request = Request::Sync(SyncRequest::default());
        wait_for("the node listens", || self.call("master", node, &request));
        volumes
    }

    fn call(&self, from: &str, to: &str, request: &Request) -> Option<Response> {
        let route = self.route(from, to);
        call_blocking(route.source, route.address, request, TIMEOUT).ok()
    }

    fn delivery(&self) -> Request {
        Request::Sync(SyncRequest {
            deliveries: vec![Delivery {
                assignment: self.assignment.clone(),
                password: Some(self.password.clone()),
                recovery_key: Some(hex::encode("sealed")),
            }],
            ..SyncRequest::default()
        })
    }

    /// Changes the assignment, and sends it to some nodes.
    fn assign(&mut self, nodes: &[&str], change: impl FnOnce(&mut Assignment)) {
        change(&mut self.assignment);
        self.assignment.version.revision += 1;
        for node in nodes {
            let response = self.call("master", node, &self.delivery());
            assert!(
                matches!(response, Some(Response::Report(_))),
                "{response:?}"
            );
        }
    }

    fn wait_for_report(&self, node: &str, check: impl Fn(&VolumeReport) -> bool) -> VolumeReport {
        let (request, mut last) = (Request::Sync(SyncRequest::default()), None);
        wait_for("a report", || {
            let Response::Report(response) = self.call("master", node, &request)? else {
                return None;
            };
            let report = response.report?.volumes.remove(&self.assignment.id())?;
            let errors = Some((report.failure.clone(), report.facts.errors.clone()));
            if std::mem::replace(&mut last, errors) != last {
                println!("{node}: {last:?}");
            }
            Some(report).filter(&check)
        })
    }

    fn history(&self, node: &str) -> Vec<Snapshot> {
        match self.call("master", node, &Request::History(self.assignment.id())) {
            Some(Response::History(snapshots)) => snapshots,
            other => panic!("{other:?}"),
        }
    }
}

fn read(directory: &Path) -> String {
    fs::read_to_string(directory.join("file")).unwrap()
}
