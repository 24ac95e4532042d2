//! Compares the tunnel and the backups of the release builds in `HEPTO_RELEASED` and `HEPTO_NODE`.
//! One cluster alternates between them, so that background load affects both alike.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use hepto_tests::{Node, isolated_for, minutes, throughput, wait_for_mesh};
use serde_json::json;

use crate::application::{BLOG, DATA};
use crate::cluster::Version;
use crate::fixture::{Cluster, random_bytes};

const ROUNDS: usize = 3;
const STREAM_DURATION: Duration = Duration::from_secs(4);
const LARGE_FILE_BYTES: usize = 64 << 20;
const SMALL_FILES: usize = 5000;
const METRICS: [&str; 4] = [
    "tunnel, Gbit/s",
    "tunnel, CPU s/Gbit",
    "backup, s",
    "backup, CPU s",
];

#[test]
#[ignore = "a measurement: see bench/README.md"]
fn compare() {
    isolated_for(minutes(10), || {
        let cluster = Cluster::start_mixed([Version::Released; 3], |spec| {
            let spec = spec.with("limits", "auto_shaping = false");
            match spec.name.as_str() {
                "mars" => spec.with("backup", "space = \"2G\""),
                _ => spec,
            }
        });
        cluster.create_namespace(BLOG, &json!({ "hepto-node/backup-interval": "7d" }));
        cluster.create_volume(DATA, &json!({}));
        let mut released = Vec::new();
        let mut current = Vec::new();
        for _ in 0..ROUNDS {
            released.push(measure(&cluster, Version::Released));
            current.push(measure(&cluster, Version::Current));
        }
        println!("{:20} released  current    ratio", "median");
        for (index, name) in METRICS.iter().enumerate() {
            let old = median(released.iter().map(|sample| sample[index]).collect());
            let new = median(current.iter().map(|sample| sample[index]).collect());
            println!("{name:20} {old:8.2} {new:8.2} {:8.2}", new / old);
        }
        cluster.stop();
    });
}

/// Returns the values of [`METRICS`].
fn measure(cluster: &Cluster, version: Version) -> [f64; 4] {
    let sender = cluster.node("venus");
    let receiver = cluster.master();
    cluster.reload_as(sender.name(), version);
    cluster.reload_as(receiver.name(), version);
    wait_for_mesh(&cluster.nodes);
    // The measured backup must not wait for the controller to start.
    cluster.run_with_retries("backup blog");
    let cpu = || cpu_seconds(sender) + cpu_seconds(receiver);

    let before = cpu();
    let address = receiver.overlay()[0];
    let rate = throughput(&sender.space(), &receiver.space(), address, STREAM_DURATION);
    let rate = rate.expect("a TCP stream") / 1e9;
    let tunnel_cpu = (cpu() - before) / (rate * STREAM_DURATION.as_secs_f64());

    replace_files(&cluster.directory(DATA));
    let before = cpu();
    let start = Instant::now();
    cluster.run("backup blog");
    let sample = [
        rate,
        tunnel_cpu,
        start.elapsed().as_secs_f64(),
        cpu() - before,
    ];
    println!("{version:?}: {sample:.2?}");
    sample
}

fn replace_files(directory: &Path) {
    let mut bytes = random_bytes(LARGE_FILE_BYTES);
    fs::write(directory.join("random"), &bytes).expect("write a file");
    for (number, content) in bytes.chunks(512).take(SMALL_FILES).enumerate() {
        fs::write(directory.join(number.to_string()), content).expect("write a file");
    }
    bytes.chunks_mut(64).for_each(|row| row[16..].fill(b' '));
    fs::write(directory.join("compressible"), &bytes).expect("write a file");
}

/// Returns the CPU time of a node and its finished workers: fields 14 to 17 in proc_pid_stat(5).
fn cpu_seconds(node: &Node) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).expect("a process");
    let (_, fields) = stat.rsplit_once(") ").expect("its name");
    let times = fields.split(' ').skip(11).take(4);
    let ticks: f64 = times
        .map(|time| time.parse::<f64>().expect("a number"))
        .sum();
    ticks / rustix::param::clock_ticks_per_second() as f64
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
