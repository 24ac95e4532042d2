//! `admin remove` ends open streams, and survives a restore beside a gateway that missed it.

use std::time::{Duration, Instant};

use hepto_tests::{Laptop, ensure};

use super::query;
use super::tools::{Stream, apply_pod};
use crate::check::{retry, seconds_since, time_until, wait_for};
use crate::cluster::Cluster;
use crate::node::{
    restore_master, stop, take_master_snapshot, wait_for_diagnostic, wait_for_state,
};
use crate::report::Report;

/// The guarantee in the reference.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

pub fn check(cluster: &mut Cluster, alice: &Laptop, carol: &Laptop, report: &mut Report) {
    carol.enroll(cluster.master(), &["carol"]);
    wait_for(|| query(cluster, carol, "pluto")).expect("the second gateway works");
    let snapshot = cluster.lab.directory.join("before-removal.age");
    take_master_snapshot(cluster.master(), &snapshot).expect("a snapshot");
    cluster.disconnect(cluster.node("pluto"));
    report.check(
        "admin remove ends logs -f, exec, port-forward, a watch and a command",
        || {
            apply_pod(carol, "mars")?;
            let mut streams = [
                Stream::open(carol, "kubectl logs -f tools -c logger", "no space")?,
                Stream::open(
                    carol,
                    "kubectl exec tools -c pod -- /pod fill /dev/full",
                    "no space",
                )?,
                Stream::open(carol, "kubectl port-forward tools 8080", "Forwarding")?,
                Stream::open(carol, "kubectl get pods --watch", "tools")?,
                Stream::open(carol, "hepto-node logs mars --follow", "carol")?,
            ];
            let start = Instant::now();
            cluster
                .master()
                .run(&["admin", "remove", "carol"])
                .assert(0, &["W-ADMIN-PENDING", "pluto"]);
            retry(STREAM_TIMEOUT.saturating_sub(start.elapsed()), || {
                let ended = streams.each_mut().map(Stream::has_ended);
                ensure(!ended.contains(&false), format!("{ended:?}"))
            })?;
            Ok(format!(
                "all clients exited within {}",
                seconds_since(start)
            ))
        },
    );
    report.check(
        "a restored master refuses her while it reaches only the stale gateway",
        || {
            cluster.disconnect(cluster.node("venus"));
            stop(cluster.node_mut("mars"))?;
            std::fs::remove_dir_all(cluster.master().spec.storage.join("mars"))
                .expect("lose the disk");
            restore_master(cluster.master(), &snapshot, &[])?;
            cluster.reconnect(cluster.node("pluto"));
            cluster.node_mut("mars").start();
            wait_for_state(cluster.master(), "ready");
            wait_for_diagnostic(cluster.master(), "W-ADMIN-SUSPENDED")?;
            cluster
                .master()
                .run(&["admin", "list"])
                .assert(0, &["carol"]);
            carol
                .run(&["admin", "list"])
                .assert(3, &["no master admits you"]);
            ensure(query(cluster, carol, "pluto").is_err(), "the API responds")?;
            Ok("W-ADMIN-SUSPENDED".into())
        },
    );
    report.check(
        "once all nodes are online, the others have access and she has none",
        || {
            cluster.reconnect(cluster.node("venus"));
            only_one_returns(cluster, "pluto", alice, carol)
        },
    );
}

/// Waits until `kept` gets through a gateway. `removed` never may, and loses the tunnel too.
pub fn only_one_returns(
    cluster: &Cluster,
    gateway: &str,
    kept: &Laptop,
    removed: &Laptop,
) -> Result<String, String> {
    let assert_refused = || {
        assert!(
            query(cluster, removed, gateway).is_err(),
            "the removal is lost"
        )
    };
    let took = time_until(|| {
        assert_refused();
        query(cluster, kept, gateway)
    })?;
    assert_refused();
    wait_for(|| {
        let outcome = removed.run(&["admin", "list"]);
        ensure(
            outcome.code == 3 && !outcome.text.contains("gateway responds"),
            outcome.text,
        )
    })?;
    Ok(took)
}
