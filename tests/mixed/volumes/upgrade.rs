//! Upgrades and rollbacks in place.

use std::collections::BTreeSet;
use std::thread;

use hepto_tests::{isolated_for, until, within};
use serde_json::{Value, json};

use super::TEST_TIMEOUT;
use crate::OPERATION_TIMEOUT;
use crate::application::{DATA, POD};
use crate::cluster::Version::{Current, Released};
use crate::fixture::{Cluster, NODES, text};

fn snapshots(cluster: &Cluster) -> BTreeSet<String> {
    let history = cluster.master().volume_history(DATA).unwrap_or_default();
    history
        .iter()
        .map(|entry| text(entry, "snapshot").to_owned())
        .collect()
}

#[test]
fn history_protection_and_pod_survive_an_upgrade_and_a_rollback() {
    isolated_for(TEST_TIMEOUT, || {
        let cluster = Cluster::start_blog([Released; 3]);
        for version in [Current, Released] {
            let content = format!("before {version:?}");
            cluster.write_notes(&content);
            cluster.run("backup blog");
            let newest = cluster.master().volume_history(DATA).unwrap().remove(0);
            cluster.write_notes("damaged");
            let history = snapshots(&cluster);
            let pod = cluster.pod_uid();
            for name in NODES {
                cluster.reload_as(name, version);
                cluster.wait_until_protected("venus");
                within(OPERATION_TIMEOUT, "the history is complete", || {
                    let missing = &history - &snapshots(&cluster);
                    if missing.is_empty() {
                        Ok(())
                    } else {
                        Err(format!("{missing:?}"))
                    }
                });
            }
            cluster.wait_for_problem("blog", false);
            assert_eq!(cluster.pod_uid(), pod);

            let snapshot = text(&newest, "snapshot");
            let restore = format!("restore {DATA} --snapshot {snapshot} --path note --yes");
            cluster.with_installed("mars", version, || cluster.run(&restore));
            assert_eq!(cluster.notes(), [&content, "damaged"]);
            cluster.assert_nothing_lost("venus");
        }
        assert_eq!(cluster.copy_repository(DATA, "pluto").check(), Ok(()));
        cluster.stop();
    });
}

#[test]
fn restore_is_completed_by_the_other_version() {
    isolated_for(TEST_TIMEOUT, || {
        let cluster = Cluster::start_blog([Released; 3]);
        let set_finalizers = |finalizers: Value| {
            let patch = json!({ "metadata": { "finalizers": finalizers } });
            cluster.api("PATCH", POD, &patch).unwrap();
        };
        let step = || cluster.record().unwrap_or_default()["operation"]["step"].take();
        for version in [Current, Released] {
            cluster.back_up_and_damage_notes();
            // The operation waits until the pod is gone.
            set_finalizers(json!(["example.org/hold"]));
            thread::scope(|scope| {
                scope.spawn(|| cluster.run("restore blog/data --path note --yes"));
                until(OPERATION_TIMEOUT, "the pod is being stopped", || {
                    step() == "stop-pods"
                });
                cluster.reload_as("mars", version);
                cluster.reload_as("venus", version);
                assert_eq!(step(), "stop-pods");
                set_finalizers(Value::Null);
            });
            assert_eq!(cluster.notes(), ["saved", "damaged"]);
            cluster.assert_nothing_lost("venus");
        }
        cluster.stop();
    });
}
