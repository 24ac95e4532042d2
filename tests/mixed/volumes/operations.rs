//! Backup, restore, move and failover, with each version in each role.

use hepto_tests::{isolated_for, until, within};
use serde_json::json;

use super::TEST_TIMEOUT;
use crate::OPERATION_TIMEOUT;
use crate::application::{DATA, journal, selected_node};
use crate::cluster::Version::{self, Current, Released};
use crate::fixture::{Cluster, text};

/// Moves the application from venus to mars and pluto, and fails over to venus. Commands run with
/// the master's version.
fn check_operations(versions: [Version; 3]) {
    let [mars, _, pluto] = versions;
    let mut cluster = Cluster::start_blog(versions);
    let backed_up = cluster.with_installed("mars", mars, || {
        cluster.back_up_and_damage_notes();
        cluster.run("restore blog/data --path note --yes");
        assert_eq!(cluster.notes(), ["saved", "damaged"]);
        cluster.assert_nothing_lost("venus");
        for target in ["mars", "pluto"] {
            cluster.write_notes(target);
            cluster.run(&format!("move blog {target} --yes"));
            assert_eq!(cluster.notes(), [target; 2]);
            cluster.assert_nothing_lost(target);
            cluster.wait_until_protected(target);
        }
        let acknowledged = cluster.acknowledged();
        cluster.write_notes("saved");
        cluster.run("backup blog");
        acknowledged
    });

    cluster.node_mut("pluto").power_off();
    cluster.write_notes("diverged");
    cluster.with_installed("mars", mars, || {
        cluster.run_with_retries("failover blog --to venus --yes")
    });
    cluster.wait_for_write("venus");
    assert_eq!(cluster.notes(), ["saved"; 2]);
    assert_eq!(
        journal(&cluster.directory(DATA)).check_contains(&backed_up),
        Ok(())
    );

    cluster.restart_as("pluto", pluto);
    cluster.with_installed("mars", mars, || check_diverged_copy(&cluster));
    assert_eq!(
        cluster.acknowledged().writers(),
        ["venus", "mars", "pluto", "venus"]
    );
    for node in ["mars", "pluto"] {
        assert_eq!(cluster.copy_repository(DATA, node).check(), Ok(()));
    }
    cluster.stop();
}

fn check_diverged_copy(cluster: &Cluster) {
    let (entry, _) = within(OPERATION_TIMEOUT, "the diverged copy is backed up", || {
        let history = cluster.master().volume_history(DATA)?;
        let found = history.iter().find(|entry| entry["kind"] == "diverged");
        found.cloned().ok_or(format!("{history:?}"))
    });
    let snapshot = text(&entry, "snapshot");
    cluster.run_with_retries(&format!(
        "restore {DATA} --snapshot {snapshot} --into rescued"
    ));
    assert_eq!(cluster.note("blog/rescued"), "diverged");
}

#[test]
fn released_master_with_current_agents() {
    isolated_for(TEST_TIMEOUT, || {
        check_operations([Released, Current, Current])
    });
}

#[test]
fn current_master_with_released_agents() {
    isolated_for(TEST_TIMEOUT, || {
        check_operations([Current, Released, Released])
    });
}

fn check_automatic_failover(versions: [Version; 3]) {
    let policy = json!({ "hepto-node/failover": "automatic", "hepto-node/failover-delay": "40s" });
    let cluster = Cluster::start_blog_with(versions, &policy);
    until(OPERATION_TIMEOUT, "the leases are confirmed", || {
        let record = cluster.record().unwrap_or_default();
        record["volumes"].as_object().is_some_and(|volumes| {
            volumes
                .values()
                .all(|entry| entry["assignment"]["is_lease_confirmed"] == true)
        })
    });
    cluster.write_notes("saved");
    cluster.run("backup blog");
    let home = cluster.node("venus").home();
    cluster.lab.internet.cut(home).expect("disconnect the home");
    until(2 * OPERATION_TIMEOUT, "another node takes over", || {
        cluster.acknowledged().writers().len() > 1
    });
    assert_eq!(cluster.notes(), ["saved"; 2]);

    cluster.lab.internet.heal(home).expect("reconnect the home");
    cluster.wait_until_ready();
    cluster.wait_for_volume(DATA, "has diverged", |volume| {
        volume["diverged"] == json!(["venus"])
    });
    let volume = cluster.persistent_volume(DATA);
    assert_eq!(
        cluster.acknowledged().writers(),
        ["venus", selected_node(&volume)]
    );
    cluster.stop();
}

#[test]
fn released_master_fails_over_from_a_current_primary_automatically() {
    isolated_for(TEST_TIMEOUT, || {
        check_automatic_failover([Released, Current, Current])
    });
}

#[test]
fn current_master_fails_over_from_a_released_primary_automatically() {
    isolated_for(TEST_TIMEOUT, || {
        check_automatic_failover([Current, Released, Released])
    });
}
