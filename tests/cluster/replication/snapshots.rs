//! Snapshots under writes are crash-consistent, and the freeze does not disturb the pods.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{PodFreezer, RepositoryCopy, Transactions, ensure, parameter};
use serde_json::json;

use super::database::{DATABASES, Database};
use super::shop::{FILES, Shop, Size};
use crate::TIMEOUT;
use crate::check::{retry, seconds, seconds_since, wait_for};
use crate::node::wait_for_state;
use crate::objects::{elements, get, kubectl};
use crate::report::Report;

/// Each stores its own snapshot of a shared capture.
const BACKUP_NODES: [&str; 2] = ["mars", "pluto"];
const FREEZE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this many failed backups, the test stops taking more.
const MAX_FAILED_BACKUPS: usize = 3;

/// A snapshot of one database that waits to be checked.
struct Snapshot {
    database: Database,
    id: String,
    repository: RepositoryCopy,
    /// What was acknowledged before the backup started.
    acknowledged: Transactions,
}

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut shop = Shop::start(report, Size::from_environment(), &json!({}));
    let count: usize = parameter("snapshots", 100);
    let freezer = PodFreezer::of(shop.node("venus"));
    let is_done = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(2 * DATABASES.len());
    thread::scope(|scope| {
        let freezes = scope.spawn(|| measure_freezes(&freezer, &is_done));
        let results = scope.spawn(|| {
            // This applies to the thread and its children, which must not prolong a freeze.
            rustix::process::setpriority_process(None, 19).expect("lower the priority");
            let check = |snapshot: Snapshot| (snapshot.database.name, check_snapshot(&snapshot));
            receiver.into_iter().map(check).collect::<Vec<_>>()
        });
        let stop = StopOnDrop(&is_done);
        report.check(&format!("{count} snapshots under writes"), || {
            take_snapshots(&shop, count, sender)
        });
        drop(stop);
        let results = results.join().expect("the checks do not panic");
        for (name, tool) in [("postgres", "pg_amcheck"), ("sqlite", "integrity_check")] {
            let what = format!(
                "{name}: each snapshot, restored by stock restic, passes {tool} and holds a gapless prefix of the transactions"
            );
            let own = results.iter().filter(|result| result.0 == name);
            report.check(&what, || summarize(own.map(|result| &result.1), count));
        }
        report.check("the pods are frozen for the snapshots", || {
            summarize_freezes(freezes.join().expect("the measurement does not panic"))
        });
    });
    report.check("no liveness probe fails", || check_probes(&shop));
    report.check("the last snapshot of the files is restored exactly", || {
        let repository = shop.copy_repository(&shop.volume_id(FILES)?, "pluto");
        let target = tempfile::tempdir_in(hepto_tests::directory()).expect("a directory");
        shop.check_files(&repository.restore("latest", target.path())?)
    });
    report.check(
        "the pods thaw after SIGKILL of hepto-node and its worker during a freeze",
        || crash_during_freeze(&mut shop, &freezer),
    );
    report.check("no pod restarts", || check_restarts(&shop));
    report.check("no transaction is lost", || {
        shop.check_nothing_lost("venus")
    });
    shop.cluster.stop(report);
}

/// Ends the measurement even after a panic, which would otherwise wait for its thread forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn take_snapshots(
    shop: &Shop,
    count: usize,
    sender: SyncSender<Snapshot>,
) -> Result<String, String> {
    let mut volume_ids = Vec::new();
    for database in DATABASES {
        volume_ids.push(shop.volume_id(&database.volume())?);
    }
    let mut durations = Vec::new();
    let mut errors = Vec::new();
    let mut seen = BTreeSet::new();
    let mut live = 0;
    while durations.len() * BACKUP_NODES.len() < count && errors.len() < MAX_FAILED_BACKUPS {
        let acknowledged = DATABASES.map(|database| shop.acknowledged(database));
        let start = Instant::now();
        if let Err(error) = shop.master().volume("backup shop") {
            errors.push(error);
            continue;
        }
        durations.push(start.elapsed());
        println!("backup {}: {}", durations.len(), seconds_since(start));
        for (index, database) in DATABASES.into_iter().enumerate() {
            let history = shop.master().volume_history(&database.volume())?;
            for node in BACKUP_NODES {
                let newest = history.iter().find(|entry| entry["node"] == node);
                let newest = newest.ok_or(format!("no snapshot on {node}"))?;
                let id = newest["snapshot"].as_str().unwrap_or_default().to_owned();
                if !seen.insert(id.clone()) {
                    return Err(format!("the backup has added no snapshot after {newest}"));
                }
                live += usize::from(newest["consistent"] != true);
                let snapshot = Snapshot {
                    database,
                    id,
                    repository: shop.copy_repository(&volume_ids[index], node),
                    acknowledged: acknowledged[index].clone(),
                };
                sender.send(snapshot).map_err(|_| "the checks have ended")?;
            }
        }
    }
    durations.sort();
    let median = durations.get(durations.len() / 2).copied();
    let summary = format!(
        "{} backups to two nodes: median {}, max {}; {live} snapshots were copied live",
        durations.len(),
        seconds(median.unwrap_or_default()),
        seconds(durations.last().copied().unwrap_or_default()),
    );
    ensure(
        errors.is_empty() && live == 0,
        format!("{summary}; {errors:?}"),
    )?;
    Ok(summary)
}

/// Returns the number of transactions in a good snapshot.
fn check_snapshot(snapshot: &Snapshot) -> Result<usize, String> {
    let check = || {
        let target = tempfile::tempdir_in(hepto_tests::directory()).expect("a directory");
        let mode = fs::Permissions::from_mode(0o755);
        fs::set_permissions(target.path(), mode).expect("change the mode");
        let directory = snapshot.repository.restore(&snapshot.id, target.path())?;
        let stored = snapshot.database.check(&directory)?;
        stored.check_contains(&snapshot.acknowledged)?;
        Ok(stored.0.len())
    };
    let result = check().map_err(|error: String| format!("{}: {error}", snapshot.id));
    println!("{}: {result:?}", snapshot.database.name);
    result
}

fn summarize<'a>(
    results: impl Iterator<Item = &'a Result<usize, String>>,
    expected: usize,
) -> Result<String, String> {
    let (good, bad): (Vec<_>, Vec<_>) = results.partition(|result| result.is_ok());
    let lengths = || good.iter().copied().flatten();
    let summary = format!(
        "{} of {}, with {} to {} transactions",
        good.len(),
        good.len() + bad.len(),
        lengths().min().unwrap_or(&0),
        lengths().max().unwrap_or(&0),
    );
    ensure(
        bad.is_empty() && good.len() >= expected,
        format!("{summary}; first failure: {:?}", bad.first()),
    )?;
    Ok(summary)
}

/// Returns the duration of each freeze, as seen in the pods' cgroups.
fn measure_freezes(freezer: &PodFreezer, is_done: &AtomicBool) -> Vec<Duration> {
    let mut durations = Vec::new();
    let mut frozen_since = None;
    while !is_done.load(Ordering::Relaxed) {
        if freezer.is_frozen() {
            frozen_since.get_or_insert_with(Instant::now);
        } else {
            durations.extend(frozen_since.take().map(|start| start.elapsed()));
        }
        thread::sleep(FREEZE_POLL_INTERVAL);
    }
    durations.extend(frozen_since.map(|start| start.elapsed()));
    durations
}

fn summarize_freezes(mut durations: Vec<Duration>) -> Result<String, String> {
    durations.sort();
    let max = *durations.last().ok_or("no freeze was observed")?;
    let percentile = |percent: usize| durations[durations.len() * percent / 100].as_millis();
    Ok(format!(
        "{} freezes: median {} ms, 95th percentile {} ms, max {} ms",
        durations.len(),
        percentile(50),
        percentile(95),
        max.as_millis()
    ))
}

fn check_probes(shop: &Shop) -> Result<String, String> {
    let events = get(
        shop.master(),
        "events -n shop --field-selector=reason=Unhealthy",
    )?;
    let messages = elements(&events["items"])
        .map(|event| format!("{} times {}", event["count"], event["message"]));
    let failures: Vec<String> = messages
        .filter(|message| message.contains("Liveness"))
        .collect();
    ensure(failures.is_empty(), failures.join("\n"))?;
    Ok("a query in each pod every 5 s, with a timeout of 5 s".into())
}

fn check_restarts(shop: &Shop) -> Result<String, String> {
    let counts = "--output=jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    let counts = shop
        .master()
        .kubectl(&["get", "pods", "--namespace=shop", counts])?;
    match counts.trim() {
        "0 0" => Ok("0 restarts".into()),
        _ => Err(format!("restart counts: {counts}")),
    }
}

fn crash_during_freeze(shop: &mut Shop, freezer: &PodFreezer) -> Result<String, String> {
    // A backup's only freeze is short enough to be missed, so schedule more.
    let annotate = "annotate namespace shop hepto-node/backup-interval=60s";
    kubectl(shop.master(), annotate)?;
    shop.master().volume("backup shop --no-wait")?;
    shop.node_mut("venus").crash_during_freeze(TIMEOUT);
    let thawed = retry(TIMEOUT / 5, || ensure(!freezer.is_frozen(), "still frozen"));
    let running = shop.wait_for_writes("venus");
    shop.node_mut("venus").start();
    wait_for_state(shop.node("venus"), "ready");
    let ((), took) = thawed?;
    running?;
    wait_for(|| shop.master().volume("backup shop"))?;
    Ok(format!(
        "within {}; backups resume after a restart",
        seconds(took)
    ))
}
