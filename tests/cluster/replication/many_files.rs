//! The stall that a backup causes with a million empty files beside two busy databases.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hepto_tests::{ensure, parameter};
use serde_json::{Value, json};

use super::database::{ACKNOWLEDGED, DATABASES};
use super::shop::{FILES, Shop, Size, VOLUMES, digest};
use crate::check::{seconds_since, wait_for};
use crate::node::data_dir;
use crate::pods;
use crate::report::Report;

const BACKUPS: u32 = 5;
/// Logs the time in microseconds, every 10 ms.
const CLOCK: &str = "trap exit TERM; exec 3<> <(:) >>/out/clock; \
    while :; do echo ${EPOCHREALTIME/./}; read -t 0.01 -u 3; done";
/// A shorter gap in that log is scheduling latency.
const MIN_STALL: Duration = Duration::from_millis(40);

/// Runs all checks.
pub fn check(report: &mut Report) {
    let size = Size {
        files: parameter("files", 1_000_000),
        file_bytes: 0,
        ..Size::SMALL
    };
    let mut shop = Shop::start(report, size, &json!({}));
    pods::create(shop.master(), &[clock()]);
    wait_for(|| ensure(clock_log(&shop).exists(), "no log")).expect("the clock starts");
    let (_, directory) = shop.locate(FILES).expect("the volume");
    for number in 1..=BACKUPS {
        fs::write(directory.join(format!("0/{number}")), "changed").expect("change a file");
        let what = format!("backup {number} to two nodes is consistent, without a full listing");
        report.check(&what, || back_up(&shop));
    }
    shop.files_digest = digest(&directory);
    report.check("a move restores the files exactly", || {
        let start = Instant::now();
        shop.master().volume("move shop pluto --yes")?;
        let took = seconds_since(start);
        let (node, restored) = shop.locate(FILES)?;
        ensure(node == "pluto", node)?;
        Ok(format!("{} in {took}", shop.check_files(&restored)?))
    });
    report.check("no transaction is lost", || {
        shop.check_nothing_lost("pluto")
    });
    shop.cluster.stop(report);
}

/// Builds a Deployment that mounts the files and PostgreSQL's volume, and runs [`CLOCK`].
fn clock() -> Value {
    let mut deployment = DATABASES[0].deployment(&["files"]);
    deployment["metadata"]["name"] = "clock".into();
    let spec = &mut deployment["spec"];
    spec["selector"]["matchLabels"]["app"] = "clock".into();
    spec["template"]["metadata"]["labels"]["app"] = "clock".into();
    let container = &mut spec["template"]["spec"]["containers"][0];
    container["command"] = json!(["/usr/bin/bash", "-c", CLOCK]);
    container["resources"] = json!({ "requests": { "cpu": "500m" } });
    container["startupProbe"].take();
    container["livenessProbe"].take();
    deployment
}

fn clock_log(shop: &Shop) -> PathBuf {
    let directory = data_dir(shop.node("venus")).join(ACKNOWLEDGED);
    directory.join("clock")
}

fn back_up(shop: &Shop) -> Result<String, String> {
    let read_clock = || fs::read_to_string(clock_log(shop)).expect("read the clock's log");
    let old_ticks = read_clock().lines().count();
    let old_log = shop.node("venus").log().len();
    let start = Instant::now();
    shop.master().volume("backup shop")?;
    let took = seconds_since(start);
    let ticks = read_clock();
    let ticks: Vec<_> = ticks
        .lines()
        .skip(old_ticks)
        .flat_map(str::parse::<u64>)
        .collect();
    ensure(ticks.len() > 1, "the clock has stopped")?;
    let gaps = ticks
        .windows(2)
        .map(|pair| Duration::from_micros(pair[1].saturating_sub(pair[0])));
    let stalls: Vec<_> = gaps.filter(|gap| *gap >= MIN_STALL).collect();
    let log = shop.node("venus").log().split_off(old_log);
    println!("{log}");
    ensure(!log.contains("listing all files"), &log)?;
    // That line is not repeated while its reason stays the same.
    let problem = shop.node("venus").problem("W-BACKUP-FULL-LISTING");
    ensure(problem.is_none(), format!("{problem:?}"))?;
    for volume in VOLUMES {
        for snapshot in shop.master().volume_history(volume)?.iter().take(2) {
            ensure(snapshot["consistent"] == true, snapshot)?;
        }
    }
    Ok(format!("{took}; the pod stalled for {stalls:.1?}"))
}
