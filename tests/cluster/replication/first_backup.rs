//! A first backup fills the uplink of the etcd leader's home, and causes no election.

use std::fs::{self, File};
use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use hepto_tests::{Node, NodeSpec, Router, SlowLink, local_path_volume};
use serde_json::json;

use super::homes;
use crate::check::{retry, seconds};
use crate::cluster::Cluster;
use crate::etcd::EtcdMetrics;
use crate::report::Report;
use crate::writer::Writer;
use crate::{TIMEOUT, pods};

/// The first master bootstraps etcd, and so is its leader. It holds the volume.
const MASTERS: [&str; 3] = ["venus", "mars", "pluto"];
const ROUND_TRIP: Duration = Duration::from_millis(40);
const UPLOAD_MEGABITS: u32 = 20;
const QUEUE_DELAY: Duration = Duration::from_millis(300);
/// Two copies take more than two minutes.
const VOLUME_BYTES: u64 = 150_000_000;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs all checks.
pub fn check(report: &mut Report) {
    let (mut cluster, _router) = start();
    let venus = &cluster.nodes[2];
    let read_metrics = || -> Result<Vec<EtcdMetrics>, String> {
        cluster.nodes.iter().map(EtcdMetrics::read).collect()
    };
    let before = read_metrics().expect("etcd's metrics");
    assert!(before[2].is_leader, "venus is not the etcd leader");

    report.check("the first backups use the leader's uplink", || {
        let writer = Writer::new(cluster.master())?;
        create_volume(venus).map_err(|error| error.to_string())?;
        let (result, written) = writer.during("backup", || wait_for_backups(venus));
        Ok(format!(
            "{}; {} writes through another master, at most {} apart",
            result?,
            written.names.len(),
            seconds(written.longest_gap),
        ))
    });
    report.check("no etcd election takes place", || {
        let after = read_metrics()?;
        let members = before.iter().zip(&after);
        let changes = members.map(|(before, after)| after.leader_changes - before.leader_changes);
        match changes.sum() {
            0 if after[2].is_leader => Ok("0 leader changes on 3 members".into()),
            count => Err(format!("{count} leader changes on 3 members")),
        }
    });
    cluster.stop(report);
}

/// Returns the ready nodes mars, pluto and venus, and the router of venus.
fn start() -> (Cluster, Router) {
    let as_master = |spec: NodeSpec| {
        let spec = NodeSpec {
            masters: MASTERS.map(str::to_owned).into(),
            ..spec
        };
        spec.with("backup", "space = \"8G\"")
    };
    let mut cluster = Cluster::with_layout(&[(1, "mars"), (3, "pluto")], |_, spec| as_master(spec));
    let (router, home) = Router::create(&cluster.lab, 4);
    // The lab's public IPv4 addresses are in a private range, which the node never limits.
    router.drop_family("ip");
    cluster.add(&home, as_master(router.spec(&cluster.lab, "venus")));
    for node in &cluster.nodes[..2] {
        SlowLink::insert(&cluster.lab.internet, node.home(), ROUND_TRIP / 2);
    }
    router.limit_upload(UPLOAD_MEGABITS, QUEUE_DELAY);
    cluster.nodes.iter_mut().for_each(Node::start);
    homes::wait_until_ready(&cluster);
    (cluster, router)
}

fn create_volume(node: &Node) -> io::Result<()> {
    let [volume, claim] = local_path_volume("archive", "files", node.name());
    let directory = node.volume_directory(&volume);
    fs::create_dir_all(&directory)?;
    let mut random = File::open("/dev/urandom")?.take(VOLUME_BYTES);
    io::copy(&mut random, &mut File::create(directory.join("random"))?)?;
    let metadata = json!({ "name": "archive" });
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
    pods::create(node, &[namespace, volume, claim]);
    Ok(())
}

/// Reports the upload rate, which shows how much of the uplink the backups used.
fn wait_for_backups(primary: &Node) -> Result<String, String> {
    let mut rates = Vec::new();
    let (_, took) = retry(2 * TIMEOUT, || {
        thread::sleep(POLL_INTERVAL);
        let rate = primary.status()?["limits"]["shaping"]["upload"]["backups_bits_s"].as_u64();
        rates.extend(rate.filter(|rate| *rate > 0));
        primary.check_backups("archive/files", &MASTERS[1..])
    })?;
    rates.sort_unstable();
    let median = *rates.get(rates.len() / 2).ok_or("no upload was seen")? as f64 / 1e6;
    Ok(format!(
        "two copies of {} MB in {}, at a median of {median:.1} of {UPLOAD_MEGABITS} Mbit/s",
        VOLUME_BYTES / 1_000_000,
        seconds(took)
    ))
}
