//! What nodes write and send while nothing happens. Each has an ext4 of its own, and its device counts: the journal of the
//! file system wears a card as data does.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Node, Recipe};
use nix::sys::stat::{major, minor};
use serde_json::Value;

use crate::cluster::{Cluster, reaches};
use crate::masters::calm_spell;
use crate::pods;
use crate::report::Report;
use crate::small::is_kubelab;

/// Until what follows a start is over: the datastore's first checkpoint comes after five minutes.
const SETTLES: Duration = Duration::from_secs(310);
/// All that Kubernetes does by the clock happens once in this time. `HEPTO_CALM` may ask for more.
const WATCHED: Duration = Duration::from_secs(300);
/// They would write of their missing images, where the test is given none.
const NO_ADD_ONS: &str =
    r#"args = ["--disable=traefik,servicelb,coredns,local-storage,metrics-server"]"#;

/// Watches three nodes, of which the first `masters` are such. None may write more than `most` MB a day.
pub fn check(report: &mut Report, masters: usize, most: [u64; 3]) {
    if is_kubelab() {
        return report.saw("checked with a real k3s alone", "what nodes write");
    }
    let places = [(1, "mars"), (2, "venus"), (3, "pluto")];
    let names: Vec<String> = places[..masters]
        .iter()
        .map(|(_, name)| (*name).to_owned())
        .collect();
    // Before the homes are made, which see the mounts of that moment.
    let disks = places.map(|(_, name)| hepto_tests::directory().join(format!("disk-of-{name}")));
    disks.iter().for_each(|disk| mount_disk(disk));
    let mut cluster = Cluster::placed(&places, |number, recipe| {
        let recipe = Recipe {
            storage: disks[usize::from(number) - 1].clone(),
            masters: names.clone(),
            ..recipe
        };
        match names.contains(&recipe.name) {
            true => recipe.with("k3s", NO_ADD_ONS),
            false => recipe,
        }
    });
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.nodes.iter().for_each(|node| reaches(node, "ready"));
    pods::start(&cluster, report);
    thread::sleep(SETTLES);
    let look = || disks.each_ref().map(|disk| written(disk));
    let (before, start) = (look(), Instant::now());
    let earlier: Vec<u64> = cluster.nodes.iter().map(traffic).collect();
    thread::sleep(WATCHED.max(calm_spell()));
    let (after, seconds) = (look(), start.elapsed().as_secs());
    for (at, (_, name)) in places.iter().enumerate() {
        let role = if at < masters { "master" } else { "agent" };
        let what = format!("the {role} {name} writes at most {} MB a day", most[at]);
        report.check(&what, || {
            let daily = (after[at] - before[at]) * 86_400 / seconds / 1_000_000;
            let seen = format!("{daily} MB, by {seconds} s");
            (daily <= most[at]).then(|| seen.clone()).ok_or(seen)
        });
        let monthly = (traffic(&cluster.nodes[at]) - earlier[at]) * 30 * 86_400 / seconds;
        report.saw(
            "it sends and receives",
            &format!("{:.1} GB a month", monthly as f64 / 1e9),
        );
    }
    cluster.stop(report);
}

/// Bytes on the node's link to its home, both ways.
fn traffic(node: &Node) -> u64 {
    let said = node.exec_net(&["ip", "-json", "-stats", "link", "show", "uplink"]);
    let links: Value = serde_json::from_str(&said.expect("an uplink")).expect("JSON");
    let bytes = |way| links[0]["stats64"][way]["bytes"].as_u64().expect("bytes");
    bytes("rx") + bytes("tx")
}

/// Its loop device goes with the test's mounts.
fn mount_disk(point: &Path) {
    let script = r#"mkdir "$1"
        truncate -s 4G "$1.img"
        mke2fs -q -t ext4 -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 "$1.img"
        mount -o loop,noatime "$1.img" "$1""#;
    let done = Command::new("sh")
        .args(["-ec", script, "sh"])
        .arg(point)
        .status();
    assert!(done.expect("a shell").success(), "a disk for a node");
}

/// Bytes since it was made. The seventh figure is sectors of 512 (the kernel's block/stat.rst).
fn written(point: &Path) -> u64 {
    let folder = File::open(point).expect("a disk");
    rustix::fs::syncfs(&folder).expect("it is written out");
    let device = folder.metadata().expect("its device").dev();
    let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let figures = fs::read_to_string(file).expect("its figures");
    let sectors = figures.split_whitespace().nth(6).expect("sectors");
    sectors.parse::<u64>().expect("a number") * 512
}
