//! Three masters in three homes, of which any may go dark. With a real k3s alone: kubelab knows one master.

use std::collections::HashSet;
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hepto_net::lab::Internet;
use hepto_tests::{Filter, Home, Node, Recipe, Router, SlowDisks, SlowLine};

use crate::PATIENCE;
use crate::cluster::{
    Cluster, ask, end_of_log, k3s, number, reaches, ready, run, soon, this_k3s, within_limit,
};
use crate::etcd::Etcd;
use crate::life::same;
use crate::pods;
use crate::report::Report;
use crate::small::is_kubelab;
use crate::writer::{Writer, Written};
use crate::{certificates, rollback};

const NAMES: [&str; 3] = ["mars", "venus", "pluto"];
/// From one home to another and back, milliseconds, unless `HEPTO_ROUND_TRIP` says so.
const ROUND_TRIP: u64 = 100;
/// What a slow memory card takes to sync.
const SYNC: Duration = Duration::from_millis(50);
/// How long nothing may be written after a home went dark: etcd's election.
const ELECTION: Duration = Duration::from_secs(5);
/// How long the cluster is watched in a calm spell, seconds, unless `HEPTO_CALM` says so.
const CALM: u64 = 60;
/// By then a k3s has ended that could not renew its leases.
const LEASE: Duration = Duration::from_secs(45);
/// How long a home is dark.
const DARK: Duration = Duration::from_secs(30);

/// A master and two agents become three masters.
pub fn grow(report: &mut Report) {
    if is_kubelab() {
        return report.saw("checked with a real k3s alone", "a master becomes three");
    }
    let mut cluster = placed(&[], |recipe| recipe);
    cluster.nodes.iter_mut().for_each(Node::start);
    are_ready(&cluster.nodes);
    pods::start(&cluster, report);
    report.check(
        "a master becomes the first of three by reloads: the same cluster, 0 pod restarts",
        || {
            let lives = pods::lives(cluster.master())?;
            let before = number(&cluster.nodes[..1])?;
            let start = Instant::now();
            for node in &cluster.nodes {
                let text = fs::read_to_string(&node.config).map_err(|error| error.to_string())?;
                let text = text.replace("master = \"mars\"", &format!("masters = {NAMES:?}"));
                fs::write(&node.config, text).map_err(|error| error.to_string())?;
                ask(node, &["reload"])?;
            }
            soon(3 * PATIENCE, || {
                let after = number(&cluster.nodes)?;
                (after == before)
                    .then_some(())
                    .ok_or_else(|| format!("{before} and {after}"))
            })?;
            are_ready(&cluster.nodes);
            let took = start.elapsed().as_secs_f64();
            same(&cluster, &lives)?;
            Ok(format!("after {took:.1} s"))
        },
    );
    cluster.stop(report);
}

/// Three masters whose certificates expire, and an upgrade that cannot be rolled back.
pub fn maintenance(report: &mut Report) {
    if is_kubelab() {
        return report.saw(
            "checked with a real k3s alone",
            "maintenance of three masters",
        );
    }
    let mut cluster = placed(&NAMES, |recipe| recipe);
    cluster.nodes.iter_mut().for_each(Node::start);
    are_ready(&cluster.nodes);
    pods::start(&cluster, report);
    certificates::check_masters(&cluster, report);
    rollback::check(&cluster, report);
    cluster.stop(report);
}

/// Two of three masters are behind routers that are given another address, as some providers do each night.
pub fn redial(report: &mut Report) {
    if is_kubelab() {
        return report.saw("checked with a real k3s alone", "masters at new addresses");
    }
    // The founder leads, and is one of them.
    let as_master = |recipe| Recipe {
        masters: ["venus", "mars", "pluto"].map(str::to_owned).into(),
        ..recipe
    };
    let mut cluster = Cluster::placed(&[(1, "mars")], |_, recipe| as_master(recipe));
    let routers = [(2, "venus"), (3, "pluto")].map(|(number, name)| {
        let (router, home) = Router::lay(&cluster.lab, number);
        router.lose("ip6");
        cluster.add(&home, as_master(router.recipe(&cluster.lab, name)));
        router
    });
    let start = Instant::now();
    cluster.nodes.iter_mut().for_each(Node::start);
    are_ready(&cluster.nodes);
    let took = format!("{:.1} s", start.elapsed().as_secs_f64());
    report.saw(
        "from start to three ready masters, on lines without delay",
        &took,
    );
    pods::start(&cluster, report);
    for (router, moved) in routers.iter().zip(&cluster.nodes[1..]) {
        let name = moved.name();
        let what = format!(
            "the home of {name} gets another address: the others write on within 5 s, nothing is lost, its k3s and all pods run on"
        );
        report.check(&what, || {
            let (lives, pid) = (pods::lives(cluster.master())?, k3s(moved)?);
            let ((), written) = Writer::by(cluster.master())?.during(name, || {
                router.redial();
                thread::sleep(LEASE);
            });
            has_all(moved, &written)?;
            same(&cluster, &lives)?;
            if k3s(moved)? != pid {
                return Err(end_of_log(moved));
            }
            within_limit(written.silence, ELECTION)
        });
    }
    cluster.stop(report);
}

/// Three nodes, of which these are the masters, or else the first; none is started.
fn placed(masters: &[&str], settings: impl Fn(Recipe) -> Recipe) -> Cluster {
    let places = [(1, NAMES[0]), (2, NAMES[1]), (3, NAMES[2])];
    Cluster::placed(&places, |_, recipe| {
        settings(Recipe {
            masters: masters.iter().map(|name| (*name).to_owned()).collect(),
            anchors: (1..=3)
                .map(|home| format!("2001:db8:77::1:{home}"))
                .collect(),
            ..recipe
        })
    })
}

/// Checks all of it, on lines as homes have them: 100 ms there and back with a loss of 4 %, 10 Mbit/s up.
pub fn check(report: &mut Report) {
    if is_kubelab() {
        return report.saw("checked with a real k3s alone", "three masters");
    }
    let disks = SlowDisks::prepare();
    let mut cluster = placed(&NAMES, |recipe| {
        recipe.with("network", "open = [\"tcp/6443\"]")
    });
    let homes: Vec<Arc<Home>> = cluster
        .nodes
        .iter()
        .map(|node| node.home().clone())
        .collect();
    let lab = &cluster.lab.internet;
    let round_trip = wanted("HEPTO_ROUND_TRIP").unwrap_or(ROUND_TRIP);
    for home in &homes {
        // Each packet passes two homes' lines.
        SlowLine::lay(lab, home, Duration::from_millis(round_trip) / 4);
    }
    let lines: Vec<[Filter<'_>; 2]> = homes
        .iter()
        .map(|home| [Filter::loss(lab, home, 1), Filter::upload(lab, home, 1250)])
        .collect();
    let start = Instant::now();
    cluster.nodes.iter_mut().for_each(Node::start);
    are_ready(&cluster.nodes);
    let took = start.elapsed().as_secs_f64();
    let what = format!("from start to three ready masters, {round_trip} ms from one another");
    report.saw(&what, &format!("{took:.1} s"));
    report.check("they are one cluster, and each governs it", || {
        number(&cluster.nodes)
    });
    report.check(
        "a computer that is no node governs it by each, with the kubeconfig of one",
        || from_elsewhere(&cluster),
    );
    pods::start(&cluster, report);
    disks.slow_down(SYNC);
    let minutes = calm_spell().as_secs() / 60;
    let what = format!("disks become slow; a calm spell of {minutes} min: no election");
    report.check(&what, || calm(&cluster));
    for (home, name) in NAMES.iter().enumerate() {
        let what = format!(
            "the home of {name} is dark for 30 s: the others write on within 5 s, nothing is lost, 0 pod restarts"
        );
        report.check(&what, || dark(&cluster, lab, home));
    }
    let before = number(&cluster.nodes);
    let nodes = &mut cluster.nodes;
    report.check("all stop, and start at once: the same cluster", || {
        for node in nodes.iter_mut() {
            let status = node.stop(PATIENCE);
            if !status.success() {
                return Err(format!("{status}\n{}", node.log()));
            }
        }
        let start = Instant::now();
        nodes.iter_mut().for_each(Node::start);
        are_ready(nodes);
        let after = number(nodes);
        (before == after)
            .then(|| format!("after {:.1} s", start.elapsed().as_secs_f64()))
            .ok_or_else(|| format!("{before:?} and {after:?}"))
    });
    drop(lines);
    cluster.stop(report);
}

/// Waits until all are ready, by the cluster's word and their own.
fn are_ready(nodes: &[Node]) {
    // They join one after the other, each with its images.
    let all = soon(3 * PATIENCE, || {
        let ready = ready(&nodes[0])?;
        (ready.len() == NAMES.len()).then_some(()).ok_or_else(|| {
            let logs: String = nodes.iter().map(end_of_log).collect();
            format!("Ready are {ready:?}\n{logs}")
        })
    });
    all.unwrap_or_else(|refusal| panic!("three masters are Ready: {refusal}"));
    for node in nodes {
        reaches(node, "ready");
    }
}

/// From a home without a node.
fn from_elsewhere(cluster: &Cluster) -> Result<String, String> {
    let servers = cluster
        .nodes
        .iter()
        .map(|node| node.recipe.uplink[0].to_string());
    let servers: Vec<String> = servers.collect();
    let mut words = vec!["kubeconfig"];
    words.extend(servers.iter().map(String::as_str));
    let output = cluster.master().ask(&words);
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
            return Err(format!("{server} says: {nodes}"));
        }
    }
    Ok(servers.join(", "))
}

/// How long the cluster is watched.
pub fn calm_spell() -> Duration {
    Duration::from_secs(wanted("HEPTO_CALM").unwrap_or(CALM))
}

/// The number that a variable has.
fn wanted(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok();
    text.map(|text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{variable} has a number"))
    })
}

/// Leaves the cluster alone.
fn calm(cluster: &Cluster) -> Result<String, String> {
    let look = || -> Result<Vec<Etcd>, String> { cluster.nodes.iter().map(Etcd::of).collect() };
    let before = look()?;
    thread::sleep(calm_spell());
    let after = look()?;
    let pairs = || after.iter().zip(&before);
    let elections = pairs().map(|(after, before)| after.leaders - before.leaders);
    if let Some(elections @ 1..) = elections.max() {
        return Err(format!("{elections} elections"));
    }
    let sync = pairs().map(|(after, before)| after.mean_sync_since(before));
    let shown: Vec<String> = sync
        .clone()
        .map(|time| format!("{:.1}", 1e3 * time))
        .collect();
    let seen = format!("a sync takes {} ms", shown.join(", "));
    // One may have begun before.
    let is_slow = sync.clone().all(|time| time > 0.9 * SYNC.as_secs_f64());
    is_slow.then(|| seen.clone()).ok_or(seen)
}

/// A client writes by another master while a home is dark; all that was confirmed is there when the home is back, by its own word.
fn dark(cluster: &Cluster, internet: &Internet, home: usize) -> Result<String, String> {
    let lost = &cluster.nodes[home];
    let writer = Writer::by(&cluster.nodes[(home + 1) % NAMES.len()])?;
    let lives = pods::lives(cluster.master())?;
    let (refused, written) = writer.during(&format!("without-{}", lost.name()), || {
        thread::sleep(Duration::from_secs(2));
        let _dark = Filter::dark(internet, lost.home());
        let start = Instant::now();
        // It has lost the others: what it took now would be another cluster's.
        thread::sleep(DARK / 2);
        let alone = ["create", "configmap", "alone", "--request-timeout=5s"];
        let refused = lost.kubectl(&alone).is_err();
        thread::sleep(DARK.saturating_sub(start.elapsed()));
        refused
    });
    if !refused {
        return Err(format!("{} took a write by itself", lost.name()));
    }
    let start = Instant::now();
    has_all(lost, &written)?;
    reaches(lost, "ready");
    let back = start.elapsed();
    same(cluster, &lives)?;
    within_limit(written.silence, ELECTION)?;
    Ok(format!(
        "nothing written for {:.1} s; {} written in all; back after {:.1} s",
        written.silence.as_secs_f64(),
        written.names.len(),
        back.as_secs_f64()
    ))
}

/// Waits until a master has all that was confirmed.
fn has_all(master: &Node, written: &Written) -> Result<(), String> {
    soon(PATIENCE, || {
        let there = master.kubectl(&["get", "configmaps", "-o", "name", "--request-timeout=5s"])?;
        let there: HashSet<&str> = there
            .lines()
            .filter_map(|line| line.strip_prefix("configmap/"))
            .collect();
        let missing = written.names.iter();
        let missing: Vec<&String> = missing
            .filter(|name| !there.contains(name.as_str()))
            .collect();
        missing
            .is_empty()
            .then_some(())
            .ok_or_else(|| format!("{missing:?} are missing"))
    })
    .map(drop)
}
