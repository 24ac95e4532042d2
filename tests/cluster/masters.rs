//! Three masters in three homes, any of which may go offline.

use std::collections::HashSet;
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Filter, Home, Node, NodeSpec, Router, SlowDisks, SlowLink, ensure, parameter};

use crate::check::{retry, seconds, seconds_since, verdict, wait_for};
use crate::cluster::{Cluster, check_same_cluster, cluster_id, this_k3s};
use crate::etcd::EtcdMetrics;
use crate::lifecycle::assert_undisturbed;
use crate::node::{k3s_log_tail, k3s_pid, run_cli, set_masters, stop, wait_for_state};
use crate::process::run;
use crate::report::Report;
use crate::writer::{Writer, Writes};
use crate::{TIMEOUT, certificates, pods, rollback};

/// The masters, in the order of the config.
pub const NAMES: [&str; 3] = ["mars", "venus", "pluto"];
/// fsync latency of a slow SD card.
const SLOW_FSYNC: Duration = Duration::from_millis(50);
/// Time after which a k3s that cannot renew its leases has exited.
const LEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// Duration of a home's outage.
const OFFLINE_DURATION: Duration = Duration::from_secs(30);

/// Turns a master and two agents into three masters.
pub fn grow(report: &mut Report) {
    let mut cluster = Cluster::with_masters(&NAMES, &[], |spec| spec);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    pods::start(&cluster, report);
    report.check(
        "a master becomes the first of three by reloads: the same cluster, 0 pod restarts",
        || {
            let pod_states = pods::list(cluster.master())?;
            let before = cluster_id(&cluster.nodes[..1])?;
            let start = Instant::now();
            set_masters(&cluster.nodes, &NAMES);
            for node in &cluster.nodes {
                run_cli(node, &["reload"])?;
            }
            retry(3 * TIMEOUT, || check_same_cluster(&cluster.nodes, &before))?;
            cluster.wait_until_ready();
            let took = start.elapsed().as_secs_f64();
            assert_undisturbed(&cluster, &pod_states)?;
            Ok(format!("after {took:.1} s"))
        },
    );
    cluster.stop(report);
}

/// Checks certificate expiry, and an upgrade that cannot be rolled back, on three masters.
pub fn maintenance(report: &mut Report) {
    let mut cluster = Cluster::with_masters(&NAMES, &NAMES, |spec| spec);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    pods::start(&cluster, report);
    certificates::check_masters(&cluster, report);
    rollback::check(&cluster, report);
    cluster.stop(report);
}

/// Changes the public addresses of two of three masters, as some ISPs do every night.
pub fn redial(report: &mut Report) {
    // The first master is the etcd leader, and is one of the two.
    let as_master = |spec| NodeSpec {
        masters: ["venus", "mars", "pluto"].map(str::to_owned).into(),
        ..spec
    };
    let mut cluster = Cluster::with_layout(&[(1, "mars")], |_, spec| as_master(spec));
    let routers = [(2, "venus"), (3, "pluto")].map(|(number, name)| {
        let (router, home) = Router::create(&cluster.lab, number);
        router.drop_family("ip6");
        cluster.add(&home, as_master(router.spec(&cluster.lab, name)));
        router
    });
    let start = Instant::now();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let took = seconds_since(start);
    report.record(
        "from start to three ready masters, without added latency",
        &took,
    );
    pods::start(&cluster, report);
    for (router, moved) in routers.iter().zip(&cluster.nodes[1..]) {
        let name = moved.name();
        let what = format!(
            "the home of {name} gets a new address: writes resume, none is lost, its k3s and all pods keep running"
        );
        report.check(&what, || {
            let pod_states = pods::list(cluster.master())?;
            let pid = k3s_pid(moved)?;
            let writer = Writer::new(cluster.master())?;
            let ((), written) = writer.during(name, || {
                router.change_public_address();
                thread::sleep(LEASE_TIMEOUT);
            });
            writer.wait_for_write(&format!("resumed-{name}"))?;
            wait_for_writes(moved, &written)?;
            assert_undisturbed(&cluster, &pod_states)?;
            if k3s_pid(moved)? != pid {
                return Err(k3s_log_tail(moved));
            }
            Ok(format!("no write for {}", seconds(written.longest_gap)))
        });
    }
    cluster.stop(report);
}

/// Runs all checks on typical home connections: 100 ms round trip with 4 % loss, and 10 Mbit/s
/// upstream.
pub fn check(report: &mut Report) {
    let disks = SlowDisks::prepare();
    let mut cluster = Cluster::with_masters(&NAMES, &NAMES, |spec| {
        spec.with("network", "open = [\"tcp/6443\"]")
    });
    let homes: Vec<Arc<Home>> = cluster
        .nodes
        .iter()
        .map(|node| node.home().clone())
        .collect();
    let lab = &cluster.lab.internet;
    let round_trip = Duration::from_millis(parameter("round-trip-ms", 100));
    for home in &homes {
        // Each packet crosses the uplinks of two homes.
        SlowLink::insert(lab, home, round_trip / 4);
    }
    let filters: Vec<[Filter<'_>; 2]> = homes
        .iter()
        .map(|home| {
            [
                Filter::loss(lab, home, 1),
                Filter::limit_upload(lab, home, 1250),
            ]
        })
        .collect();
    let start = Instant::now();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let took = start.elapsed().as_secs_f64();
    let what = format!("from start to three ready masters, {round_trip:?} from one another");
    report.record(&what, &format!("{took:.1} s"));
    report.check("they form one cluster, and each serves its API", || {
        cluster_id(&cluster.nodes)
    });
    report.check(
        "a host outside the cluster reaches the API of each, with one kubeconfig",
        || check_remote_kubectl(&cluster),
    );
    pods::start(&cluster, report);
    disks.slow_down(SLOW_FSYNC);
    let minutes = observation_period().as_secs() / 60;
    let what = format!("{minutes} min idle on slow disks: no election");
    report.check(&what, || check_no_election(&cluster));
    for (home, name) in NAMES.iter().enumerate() {
        let what = format!(
            "the home of {name} is offline for 30 s: writes resume, none is lost, 0 pod restarts"
        );
        report.check(&what, || check_offline_master(&cluster, home));
    }
    let before = cluster_id(&cluster.nodes);
    let stopped = cluster.nodes.iter_mut().try_for_each(stop);
    stopped.expect("all masters stop");
    let start = Instant::now();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    report.check("all stop, and start at once: the same cluster", || {
        check_same_cluster(&cluster.nodes, &before?)?;
        Ok(format!("after {}", seconds_since(start)))
    });
    drop(filters);
    cluster.stop(report);
}

/// Runs kubectl against each master from a home without a node.
fn check_remote_kubectl(cluster: &Cluster) -> Result<String, String> {
    let servers = cluster
        .nodes
        .iter()
        .map(|node| node.spec.uplink[0].to_string());
    let servers: Vec<String> = servers.collect();
    let mut args = vec!["kubeconfig"];
    args.extend(servers.iter().map(String::as_str));
    let output = cluster.master().cli(&args);
    let file = cluster.lab.directory.join("elsewhere.yaml");
    fs::write(&file, &output.stdout).map_err(|error| error.to_string())?;
    let home = cluster.lab.home(7);
    for server in &servers {
        let mut command = Command::new(this_k3s());
        command
            .args(["kubectl", "get", "nodes", "-o", "name", "--kubeconfig"])
            .arg(&file)
            .arg(format!("--context={server}:6443"));
        let nodes = run(&home, &mut command)?;
        if nodes.lines().count() != NAMES.len() {
            return Err(format!("{server} lists: {nodes}"));
        }
    }
    Ok(servers.join(", "))
}

/// Returns the duration of the idle observation.
pub fn observation_period() -> Duration {
    Duration::from_secs(parameter("idle-seconds", 60))
}

/// Observes the idle cluster. No election may occur.
fn check_no_election(cluster: &Cluster) -> Result<String, String> {
    let sample = || -> Result<Vec<EtcdMetrics>, String> {
        cluster.nodes.iter().map(EtcdMetrics::read).collect()
    };
    let before = sample()?;
    thread::sleep(observation_period());
    let after = sample()?;
    let pairs = || after.iter().zip(&before);
    let elections = pairs().map(|(after, before)| after.leader_changes - before.leader_changes);
    if let Some(elections @ 1..) = elections.max() {
        return Err(format!("{elections} elections"));
    }
    let sync = pairs().map(|(after, before)| after.mean_sync_since(before));
    let millis: Vec<String> = sync
        .clone()
        .map(|time| format!("{:.1}", 1e3 * time))
        .collect();
    let seen = format!("a sync takes {} ms", millis.join(", "));
    // Allow for a sync that began before the disks were slowed down.
    let is_slow = sync
        .clone()
        .all(|time| time > 0.9 * SLOW_FSYNC.as_secs_f64());
    verdict(is_slow, seen)
}

/// Writes through another master while a home is offline. Once it returns, its master must have
/// every acknowledged write.
fn check_offline_master(cluster: &Cluster, home: usize) -> Result<String, String> {
    let lost = &cluster.nodes[home];
    let writer = Writer::new(&cluster.nodes[(home + 1) % NAMES.len()])?;
    let pod_states = pods::list(cluster.master())?;
    let (refused, written) = writer.during(&format!("without-{}", lost.name()), || {
        thread::sleep(Duration::from_secs(2));
        let _offline = Filter::offline(&cluster.lab.internet, lost.home());
        let start = Instant::now();
        // Without a quorum it must reject writes, which would split the cluster.
        thread::sleep(OFFLINE_DURATION / 2);
        let alone = ["create", "configmap", "alone", "--request-timeout=5s"];
        let refused = lost.kubectl(&alone).is_err();
        thread::sleep(OFFLINE_DURATION.saturating_sub(start.elapsed()));
        let resumed = writer.wait_for_write(&format!("resumed-{}", lost.name()));
        resumed.map(|()| refused)
    });
    if !refused? {
        return Err(format!("{} accepted a write without a quorum", lost.name()));
    }
    let start = Instant::now();
    wait_for_writes(lost, &written)?;
    wait_for_state(lost, "ready");
    let back = start.elapsed();
    assert_undisturbed(cluster, &pod_states)?;
    Ok(format!(
        "nothing written for {:.1} s; {} written in all; back after {:.1} s",
        written.longest_gap.as_secs_f64(),
        written.names.len(),
        back.as_secs_f64()
    ))
}

/// Waits until a master has every acknowledged write.
fn wait_for_writes(master: &Node, written: &Writes) -> Result<(), String> {
    wait_for(|| {
        let present =
            master.kubectl(&["get", "configmaps", "-o", "name", "--request-timeout=5s"])?;
        let present: HashSet<&str> = present
            .lines()
            .filter_map(|line| line.strip_prefix("configmap/"))
            .collect();
        let missing = written.names.iter();
        let missing: Vec<&String> = missing
            .filter(|name| !present.contains(name.as_str()))
            .collect();
        ensure(missing.is_empty(), format!("{missing:?} are missing"))
    })
}
