//! The benchmark of idle nodes: disk writes, network traffic and memory. Each node has its own ext4,
//! and writes are counted on the block device, because the journal wears an SD card as much as data
//! does.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Node, NodeSpec};
use nix::sys::stat::{major, minor};
use rustix::fs::{Advice, fadvise};
use serde_json::Value;

use crate::check::verdict;
use crate::cluster::{Cluster, PROGRAM_ENV, program_under_test};
use crate::etcd::EtcdMetrics;
use crate::masters::observation_period;
use crate::pods;
use crate::report::Report;
use crate::traffic::{Meter, Source, Usage};

/// Time for the startup activity to end. The datastore's first checkpoint is after five minutes.
const SETTLE_TIME: Duration = Duration::from_secs(310);
/// Long enough for every periodic Kubernetes task to run once. `idle-seconds` can extend it.
const MIN_OBSERVATION: Duration = Duration::from_secs(300);
/// An agent writes so little that its status history matters, which is saved every quarter hour.
const MIN_AGENT_OBSERVATION: Duration = Duration::from_secs(900);
/// Lease writes are counted for this long at the end of the settle time, so that kubectl does not
/// run during the observation.
const LEASE_OBSERVATION: Duration = Duration::from_secs(120);
/// Limits in GB a month, sent and received.
const MAX_OWN_TRAFFIC: f64 = 0.5;
const MAX_AGENT_TRAFFIC: f64 = 2.3;
const MAX_AGENT_MIB: f64 = 24.0;
/// A master also has the watched cache.
const MAX_MASTER_MIB: f64 = 48.0;
const MIB: f64 = 1024.0 * 1024.0;
const OWN_SOURCES: [(Source, &str); 4] = [
    (Source::Rendezvous, "rendezvous and handshakes"),
    (Source::Probes, "probes"),
    (Source::Gossip, "gossip"),
    (Source::OwnApi, "API server"),
];
const K3S_SOURCES: [(Source, &str); 3] = [
    (Source::EtcdPeers, "etcd on 2380"),
    (Source::EtcdClients, "etcd on 2379"),
    (Source::K3sApi, "k3s on 6443"),
];
/// Without their images, the add-ons would keep logging errors and writing events.
const NO_ADD_ONS: &str =
    r#"args = ["--disable=traefik,servicelb,coredns,local-storage,metrics-server"]"#;

/// Measures three nodes, of which the first `masters` are masters, against their limits.
pub fn check(report: &mut Report, masters: usize, max_mb_per_day: [u64; 3]) {
    let layout = [(1, "mars"), (2, "venus"), (3, "pluto")];
    let names: Vec<String> = layout[..masters]
        .iter()
        .map(|(_, name)| (*name).to_owned())
        .collect();
    let mut cluster = Cluster::with_layout(&layout, |_, spec| {
        let spec = NodeSpec {
            masters: names.clone(),
            ..spec
        };
        if names.contains(&spec.name) {
            spec.with("k3s", NO_ADD_ONS)
        } else {
            spec
        }
    });
    evict_program_from_page_cache();
    cluster.nodes.iter_mut().for_each(Node::start);
    let meter = Meter::start(&cluster.nodes);
    cluster.wait_for_ready_status();
    pods::start(&cluster, report);
    thread::sleep(SETTLE_TIME - LEASE_OBSERVATION);
    report.check("Lease writes per minute", || lease_writes(cluster.master()));
    let sample = || {
        let written = [0, 1, 2].map(|index| bytes_written(&cluster.nodes[index].spec.storage));
        (written, meter.sample(&cluster.nodes), Instant::now())
    };
    let (written_before, usage_before, start) = sample();
    let min_observation = if masters < layout.len() {
        MIN_AGENT_OBSERVATION
    } else {
        MIN_OBSERVATION
    };
    thread::sleep(min_observation.max(observation_period()));
    let (written, usage, end) = sample();
    drop(meter);
    let seconds = (end - start).as_secs();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let is_agent = index >= masters;
        let role = match masters {
            _ if is_agent => "agent",
            1 => "master",
            _ if EtcdMetrics::read(node).is_ok_and(|etcd| etcd.is_leader) => "etcd leader",
            _ => "etcd follower",
        };
        let name = node.name();
        let limit = max_mb_per_day[index];
        let what = format!("the {role} {name} writes at most {limit} MB a day");
        report.check(&what, || {
            let daily = (written[index] - written_before[index]) * 86_400 / seconds / 1_000_000;
            let seen = format!("{daily} MB, extrapolated from {seconds} s");
            verdict(daily <= limit, seen)
        });
        let usage = usage[index].since(&usage_before[index]);
        check_traffic(report, name, is_agent, &usage, end - start);
        check_memory(report, node, is_agent);
    }
    cluster.stop(report);
}

/// Makes the nodes read their binary from the disk, as after a reboot. Linux may cache a file that
/// was just written in large folios, which it maps whole, so unused code would count as resident.
fn evict_program_from_page_cache() {
    let program = File::open(program_under_test()).expect("open the binary");
    program.sync_all().expect("write the binary back");
    fadvise(&program, 0, None, Advice::DontNeed).expect("evict the binary");
}

fn check_memory(report: &mut Report, node: &Node, is_agent: bool) {
    let limit = if is_agent {
        MAX_AGENT_MIB
    } else {
        MAX_MASTER_MIB
    };
    let memory = node.memory();
    let resident = memory.resident as f64 / MIB;
    let anonymous = memory.anonymous as f64 / MIB;
    let seen = format!("{resident:.1} MiB resident, of which {anonymous:.1} MiB anonymous");
    let name = node.name();
    let what = format!("{name}: hepto-node's memory is under {limit} MiB");
    if report.require_path(&what, "release-build", PROGRAM_ENV) {
        report.check(&what, || verdict(resident < limit, seen));
    }
}

/// Records a node's monthly traffic by source, and checks it against the limits.
fn check_traffic(report: &mut Report, name: &str, is_agent: bool, usage: &Usage, period: Duration) {
    let monthly = |bytes: u64| (bytes * 30 * 86_400 / period.as_secs()) as f64 / 1e9;
    let summarize = |sources: &[(Source, &str)]| {
        let part =
            |(source, label): &(Source, &str)| format!("{label} {:.2}", monthly(usage.of(*source)));
        let parts: Vec<String> = sources.iter().map(part).collect();
        let sum = sources.iter().map(|(source, _)| usage.of(*source)).sum();
        (monthly(sum), parts.join(", "))
    };
    let (own, own_parts) = summarize(&OWN_SOURCES);
    let (k3s, k3s_parts) = summarize(&K3S_SOURCES);
    let total = monthly(usage.total);
    // The rest includes the error of the estimate, so it can be slightly negative.
    let rest = total - own - k3s;
    let seen = format!("{total:.2} GB: hepto-node {own:.2}, {k3s_parts}, the rest {rest:.2}");
    if is_agent {
        let what = format!("{name} sends and receives at most {MAX_AGENT_TRAFFIC} GB a month");
        report.check(&what, || verdict(total <= MAX_AGENT_TRAFFIC, seen));
    } else {
        report.record(&format!("{name} sends and receives per month"), &seen);
    }
    let what = format!("{name}: hepto-node's share is at most {MAX_OWN_TRAFFIC} GB a month");
    report.check(&what, || {
        let seen = format!("{own:.2} GB: {own_parts}");
        if is_agent && usage.of(Source::OwnApi) == 0 {
            return Err(format!("its API connections were not recognized; {seen}"));
        }
        verdict(own <= MAX_OWN_TRAFFIC, seen)
    });
}

/// Watches all Leases, and returns their writes per minute by kind.
fn lease_writes(master: &Node) -> Result<String, String> {
    let seconds = LEASE_OBSERVATION.as_secs();
    let path = format!("/apis/coordination.k8s.io/v1/leases?watch=true&timeoutSeconds={seconds}");
    let events = master.kubectl(&["get", "--raw", &path])?;
    let mut rates = BTreeMap::<String, f64>::new();
    for event in serde_json::Deserializer::from_str(&events).into_iter::<Value>() {
        let event = event.map_err(|error| error.to_string())?;
        let metadata = &event["object"]["metadata"];
        let kind = match metadata["name"].as_str().unwrap_or_default() {
            _ if metadata["namespace"] == "kube-node-lease" => "nodes",
            name if name.starts_with("apiserver-") => "API server identity",
            name => name,
        };
        // The watch starts with an ADDED event for each existing Lease.
        if event["type"] == "MODIFIED" {
            *rates.entry(kind.to_owned()).or_default() += 60.0 / seconds as f64;
        }
    }
    let total: f64 = rates.values().sum();
    let parts: Vec<_> = rates
        .iter()
        .map(|(kind, rate)| format!("{kind} {rate:.1}"))
        .collect();
    Ok(format!("{total:.1}: {}", parts.join(", ")))
}

/// Returns the bytes written to the device so far. The seventh field counts 512-byte sectors
/// (block/stat.rst in the kernel documentation).
fn bytes_written(mount_point: &Path) -> u64 {
    let dir = File::open(mount_point).expect("a disk");
    rustix::fs::syncfs(&dir).expect("syncfs");
    let device = dir.metadata().expect("its device").dev();
    let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let stats = fs::read_to_string(file).expect("read the device statistics");
    let sectors = stats.split_whitespace().nth(6).expect("sectors");
    sectors.parse::<u64>().expect("a number") * 512
}
