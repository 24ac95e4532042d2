//! Switchover and manual failover of 1 GB.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use hepto_tests::parameter;
use serde_json::json;

use super::shop::{FILES, Shop, Size, VOLUMES, for_each_database};
use crate::TIMEOUT;
use crate::check::{retry, seconds, seconds_since, verdict, wait_for};
use crate::node::wait_for_state;
use crate::report::Report;

/// The backup interval before the failover.
const INTERVAL: Duration = Duration::from_secs(60);

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut size = Size::from_environment();
    let total_mb: u64 = parameter("total-mb", 1000);
    size.file_bytes = (total_mb.saturating_sub(2 * size.database_mb) * 1_000_000) / size.files;
    let mut shop = Shop::start(report, size, &json!({}));

    report.check("switchover: volume move", || {
        let start = Instant::now();
        shop.master().volume("move shop pluto --yes")?;
        Ok(format!("{}, to a backup node", seconds_since(start)))
    });
    report.check("switchover: nothing is lost", || {
        shop.check_nothing_lost("pluto")
    });
    report.check("switchover: the time between two transactions", || {
        for_each_database(|database| {
            let acknowledged = shop.acknowledged(database);
            let (last, first) = acknowledged.last_handover().ok_or("it has not moved")?;
            Ok(seconds(elapsed(last.time, first.time)))
        })
    });
    report.check("switchover: the files are unchanged", || {
        shop.check_files(&shop.locate(FILES)?.1)
    });

    // A failed switchover must not prevent the failover.
    let (primary, _) = shop.locate(FILES).expect("the volume is on a node");
    let other = if primary == "pluto" { "venus" } else { "pluto" };
    report.check(
        "the old primary gets its first backups, without the rate limit",
        || {
            let start = Instant::now();
            shop.limit_uploads(false);
            let seeded = shop.wait_for_backups(&["mars", other]);
            shop.limit_uploads(true);
            seeded.map(|_| seconds_since(start))
        },
    );
    check_failover(&mut shop, report, &primary, other);
    shop.cluster.stop(report);
}

fn check_failover(shop: &mut Shop, report: &mut Report, primary: &str, target: &str) {
    let directories = VOLUMES.map(|name| shop.locate(name).expect("the volume is on a node").1);
    let mut manual_backup_end = SystemTime::now();
    report.check("failover: the transfer of one interval's writes", || {
        let start = Instant::now();
        wait_for(|| shop.master().volume("backup shop"))?;
        let transfer = start.elapsed();
        manual_backup_end = SystemTime::now();
        wait_until_next_backup_is_due(shop)?;
        Ok(seconds(transfer))
    });
    shop.sync_acknowledged(primary);
    let failure = SystemTime::now();
    shop.node_mut(primary).power_off();
    for directory in directories {
        fs::remove_dir_all(directory).expect("remove the volume");
    }
    report.check(
        "failover: one command, after the primary and its disk are gone",
        || {
            // It is refused until the other nodes have lost the primary.
            let command = format!("failover shop --to {target} --yes");
            wait_for(|| shop.master().volume(&command))?;
            let took = seconds(elapsed(failure, SystemTime::now()));
            Ok(format!("done {took} after the failure"))
        },
    );
    report.check("failover: from the failure to the first write", || {
        shop.wait_for_writes(target)?;
        for_each_database(|database| {
            let acknowledged = shop.acknowledged(database);
            let first = acknowledged
                .0
                .iter()
                .find(|write| write.time > failure && write.node == target);
            Ok(seconds(elapsed(failure, first.ok_or("no write")?.time)))
        })
    });
    report.check(
        "failover: the scheduled backup is restored, with an interval of 60 s",
        || {
            for_each_database(|database| {
                let stored = shop.stored(database)?;
                stored.check_gapless()?;
                let restored = stored
                    .last_on(primary)
                    .ok_or("no transaction of the primary")?;
                let lost = seconds(elapsed(restored.time, failure));
                verdict(restored.time > manual_backup_end, format!("{lost} lost"))
            })
        },
    );
    report.check("failover: the files are unchanged", || {
        shop.check_files(&shop.locate(FILES)?.1)
    });
    // Only a running node can remove its namespaces and cgroups.
    shop.node_mut(primary).start();
    wait_for_state(shop.node(primary), "ready");
}

/// Sets the interval, and returns shortly before a scheduled backup would complete, when a failure
/// loses the most.
fn wait_until_next_backup_is_due(shop: &Shop) -> Result<(), String> {
    let interval = format!("hepto-node/backup-interval={}s", INTERVAL.as_secs());
    shop.master()
        .kubectl(&["annotate", "namespace", "shop", &interval])?;
    let newest = || {
        let history = shop.master().volume_history(VOLUMES[0])?;
        history.into_iter().next().ok_or("no backup".to_owned())
    };
    let manual = newest()?;
    // A poll takes seconds on a busy machine. The backup arrived after the last one that missed it.
    let mut missed = Instant::now();
    retry(2 * INTERVAL + TIMEOUT, || {
        let polled = Instant::now();
        if newest()? != manual {
            return Ok(());
        }
        missed = polled;
        std::thread::sleep(Duration::from_secs(2));
        Err("no scheduled backup".to_owned())
    })?;
    std::thread::sleep((INTERVAL * 3 / 4).saturating_sub(missed.elapsed()));
    Ok(())
}

fn elapsed(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}
