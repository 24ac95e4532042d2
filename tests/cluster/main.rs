//! Tests with real pods, on nodes in separate homes.
//!
//! The k3s binary comes from the environment, because cargo does not build it: `make test-cluster`
//! builds and uses kubelab (`tests/kubelab`), and `make test-k3s` uses a real k3s. A cluster takes
//! a minute to start, so each test runs many checks on one cluster. All checks run and are
//! reported, and the test fails at the end if any of them failed.

mod apps;
mod certificates;
mod cluster;
mod cordon;
mod coredns;
mod damaged_files;
mod disk_full;
mod disk_pressure;
mod etcd;
mod firewall;
mod gitea;
mod host;
mod idle;
mod ingress;
mod lifecycle;
mod masters;
mod masters_change;
mod masters_reset;
mod moved;
mod network;
mod offline;
mod one_address;
mod owner;
mod pods;
mod reconcilers;
mod replicas;
mod replication;
mod report;
mod revocation;
mod rollback;
mod server_settings;
mod shared_host;
mod small;
mod terminal;
mod traffic;
mod upgrade;
mod volumes;
mod volunteer;
mod writer;

use std::time::Duration;

use hepto_tests::isolated_for;

use crate::cluster::Cluster;
use crate::host::Sysctls;
use crate::report::Report;

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");

/// Default timeout. It allows for dozens of processes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for a whole test.
const TEST_TIMEOUT: Duration = Duration::from_secs(1800);

#[test]
fn a_cluster_of_three_homes() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Three nodes in three homes");
        let sysctls = Sysctls::now();
        let mut cluster = Cluster::new(&["mars", "venus", "pluto"]);
        let empty = cluster.home(4);
        cluster.start(&mut report);
        pods::start(&cluster, &mut report);
        network::check(&cluster, &mut report);
        firewall::check(&cluster, &mut report);
        coredns::check(&cluster, &mut report);
        lifecycle::check(&mut cluster, &mut report);
        upgrade::check(&cluster, &mut report);
        owner::check(&cluster, &mut report);
        volunteer::check(&cluster, &mut report);
        moved::check(&mut cluster, &empty, &mut report);
        let what = "no token or key is in a command line, environment, log or world-readable file";
        report.check(what, || host::secrets(&cluster));
        report.check("the host's sysctls are unchanged", || sysctls.unchanged());
        cluster.stop(&mut report);
        report.finish();
    });
}

/// A minimal smoke test. `make vm` runs it on cgroup v2.
#[test]
#[ignore = "a part of a_cluster_of_three_homes, for slow machines"]
fn a_master_and_an_agent() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A master and an agent");
        let mut cluster = Cluster::new(&["mars", "venus"]);
        cluster.start(&mut report);
        pods::start(&cluster, &mut report);
        network::check_pod_to_pod(&cluster, &mut report);
        cluster.stop(&mut report);
        report.finish();
    });
}

#[test]
fn one_address_server_and_homes_behind_cgnat() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A one-address server and two homes behind CGNAT");
        one_address::check(&mut report);
        report.finish();
    });
}

#[test]
fn three_masters() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        let mut report = Report::new("Three masters in three homes");
        masters::check(&mut report);
        report.finish();
    });
}

#[test]
fn reconcilers_converge() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("The reconcilers converge");
        reconcilers::check(&mut report);
        report.finish();
    });
}

#[test]
fn masters_reset_their_cluster() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Disaster recovery with three masters");
        masters_reset::check(&mut report);
        report.finish();
    });
}

#[test]
fn one_master_becomes_three() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A master becomes the first of three");
        masters::grow(&mut report);
        report.finish();
    });
}

#[test]
fn masters_keep_equal_server_settings() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A master with Traefik becomes three");
        server_settings::check(&mut report);
        report.finish();
    });
}

#[test]
fn masters_renew_certificates_and_refuse_a_rollback() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Certificates and rollback with three masters");
        masters::maintenance(&mut report);
        report.finish();
    });
}

#[test]
fn certificates_are_renewed() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Certificates expire");
        certificates::check(&mut report);
        report.finish();
    });
}

#[test]
fn masters_at_new_addresses() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Three masters whose public addresses change");
        masters::redial(&mut report);
        report.finish();
    });
}

#[test]
fn masters_change() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("The masters change");
        masters_change::check(&mut report);
        report.finish();
    });
}

#[test]
fn a_home_stays_offline() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A home stays offline");
        offline::check(&mut report);
        report.finish();
    });
}

#[test]
fn replicas_in_different_homes() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Replicas in different homes");
        replicas::check(&mut report);
        report.finish();
    });
}

#[test]
fn a_node_is_revoked() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A node is revoked and rejoins with a new disk");
        revocation::check(&mut report);
        report.finish();
    });
}

#[test]
fn two_clusters_on_one_host() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Two nodes of two clusters on one host");
        shared_host::check(&mut report);
        report.finish();
    });
}

#[test]
fn a_small_master() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A master with little memory, without CAP_SYS_RESOURCE");
        small::check(&mut report);
        report.finish();
    });
}

#[test]
fn a_pod_fills_the_disk() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A pod that fills the disk of its node");
        disk_full::check(&mut report);
        report.finish();
    });
}

#[test]
fn eviction_follows_the_disk_limit() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Eviction follows the disk limit");
        disk_pressure::check(&mut report);
        report.finish();
    });
}

#[test]
fn cordons_and_volumes() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Cordons and volumes");
        let mut cluster = Cluster::new(&["mars", "venus"]);
        cluster.start(&mut report);
        cordon::check(&mut cluster, &mut report);
        volumes::check(&cluster, &mut report);
        cluster.stop(&mut report);
        report.finish();
    });
}

#[test]
fn volume_snapshots_under_writes() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Snapshots of databases under writes");
        replication::snapshots::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_switchover_and_failover() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Switchover and failover of volumes");
        replication::relocation::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_automatic_failover() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Automatic failover and the return of the old home");
        replication::automatic::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_operations_resume() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Backups and moves resume");
        replication::interruptions::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_first_backup_causes_no_etcd_election() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A first backup beside three masters");
        replication::first_backup::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_of_the_local_path_provisioner() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A volume of the local-path provisioner");
        replication::provisioner::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_guide_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("The volume guide with Gitea and PostgreSQL");
        replication::guide::check(&mut report);
        report.finish();
    });
}

#[test]
fn volume_incidents_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Mistakes and faults with Gitea and PostgreSQL");
        replication::incidents::check(&mut report);
        report.finish();
    });
}

#[test]
fn idle_with_one_master() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        let mut report = Report::new("Idle writes and traffic with one master");
        idle::check(&mut report, 1, [1400, 60, 60]);
        report.finish();
    });
}

#[test]
fn idle_with_several_masters() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        let mut report = Report::new("Idle writes and traffic with three masters");
        idle::check(&mut report, 3, [4500; 3]);
        report.finish();
    });
}

#[test]
fn what_people_install() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("Common applications");
        apps::check(&mut report);
        report.finish();
    });
}

#[test]
fn ingress_in_three_homes() {
    isolated_for(3 * TEST_TIMEOUT, || {
        let mut report = Report::new("A website in three homes");
        ingress::check_three_homes(&mut report);
        report.finish();
    });
}

#[test]
fn ingress_with_three_masters() {
    isolated_for(3 * TEST_TIMEOUT, || {
        let mut report = Report::new("A website with three masters");
        ingress::check_three_masters(&mut report);
        report.finish();
    });
}

#[test]
fn ingress_on_a_one_address_server() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("A website behind a one-address server");
        ingress::check_one_address_server(&mut report);
        report.finish();
    });
}

#[test]
fn ingress_maintenance() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let mut report = Report::new("Failed upgrades and certificate changes");
        ingress::maintenance::check(&mut report);
        report.finish();
    });
}

#[test]
fn ingress_tutorial() {
    isolated_for(TEST_TIMEOUT, || {
        let mut report = Report::new("The website tutorial");
        ingress::tutorial::check(&mut report);
        report.finish();
    });
}
