//! Backups, restores, moves and failovers of volumes.

use crate::report::run;
use crate::{TEST_TIMEOUT, data_safety, guides, replication};

#[test]
fn volume_with_a_million_files() {
    run(
        "A million files beside two databases",
        2 * TEST_TIMEOUT,
        replication::many_files::check,
    );
}

#[test]
fn volume_snapshots_under_writes() {
    run(
        "Snapshots of databases under writes",
        2 * TEST_TIMEOUT,
        replication::snapshots::check,
    );
}

#[test]
fn volume_switchover_and_failover() {
    run(
        "Switchover and failover of volumes",
        2 * TEST_TIMEOUT,
        replication::relocation::check,
    );
}

#[test]
fn volume_automatic_failover() {
    run(
        "Automatic failover and the return of the old home",
        2 * TEST_TIMEOUT,
        replication::automatic::check,
    );
}

#[test]
fn volume_operations_resume() {
    run(
        "Backups and moves resume",
        2 * TEST_TIMEOUT,
        replication::interruptions::check,
    );
}

#[test]
fn volume_first_backup_causes_no_etcd_election() {
    run(
        "A first backup beside three masters",
        TEST_TIMEOUT,
        replication::first_backup::check,
    );
}

#[test]
fn volume_of_the_local_path_provisioner() {
    run(
        "A volume of the local-path provisioner",
        TEST_TIMEOUT,
        replication::provisioner::check,
    );
}

#[test]
fn claim_fills_its_disk() {
    run(
        "A claim fills its disk",
        TEST_TIMEOUT,
        replication::full_claim::check,
    );
}

#[test]
fn volume_pull_with_gitea() {
    run(
        "A pulled copy rebuilds Gitea",
        2 * TEST_TIMEOUT,
        replication::pull::check,
    );
}

#[test]
fn volumes_on_two_disks() {
    run(
        "An application on two disks",
        2 * TEST_TIMEOUT,
        replication::two_disks::check,
    );
}

#[test]
fn volume_standby_with_gitea() {
    run(
        "Gitea with a standby copy",
        2 * TEST_TIMEOUT,
        replication::standby::check,
    );
}

#[test]
fn volume_guide_with_gitea() {
    run(
        "The volume guide with Gitea and PostgreSQL",
        2 * TEST_TIMEOUT,
        replication::guide::check,
    );
}

#[test]
fn application_guides_with_gitea() {
    run(
        "The guides for applications",
        2 * TEST_TIMEOUT,
        guides::applications::check,
    );
}

#[test]
fn recovery_guides_with_gitea() {
    run(
        "The guides for lost nodes",
        2 * TEST_TIMEOUT,
        guides::recovery::check,
    );
}

#[test]
fn key_guides_with_gitea() {
    run(
        "The guides for lost and leaked keys",
        TEST_TIMEOUT,
        guides::keys::check,
    );
}

#[test]
fn disk_guides_with_gitea() {
    run("The guides for disks", TEST_TIMEOUT, guides::disks::check);
}

#[test]
fn departure_guides_with_gitea() {
    run(
        "The guides for departing nodes",
        TEST_TIMEOUT,
        guides::departure::check,
    );
}

#[test]
fn migration_guide_with_gitea() {
    run(
        "The migration from Podman",
        TEST_TIMEOUT,
        guides::migration::check,
    );
}

#[test]
fn volume_incidents_with_gitea() {
    run(
        "Mistakes and faults with Gitea and PostgreSQL",
        2 * TEST_TIMEOUT,
        replication::incidents::check,
    );
}

#[test]
fn data_safety() {
    run("Data safety", data_safety::TIMEOUT, data_safety::check);
}
