//! Tests with real pods, on nodes in separate homes.
//!
//! The k3s binary comes from the environment, because cargo does not build it: see `make test-k3s`.
//! A cluster takes a minute to start, so each test runs many checks on one cluster. All checks run
//! and are reported, and the test fails at the end if any of them failed.

mod admin;
mod apps;
mod benchmark;
mod certificates;
mod check;
mod cluster;
mod cordon;
mod coredns;
mod damaged_files;
mod data_safety;
mod demo;
mod disk_full;
mod disk_layouts;
mod disk_pressure;
mod etcd;
mod firewall;
mod gitea;
mod host;
mod idle;
mod ingress;
mod life;
mod lifecycle;
mod masters;
mod masters_change;
mod masters_reset;
mod monitoring;
mod moved;
mod network;
mod node;
mod objects;
mod offline;
mod offline_copy;
mod one_address;
mod owner;
mod pods;
mod postgresql;
mod power_cut;
mod privileges;
mod process;
mod python_lab;
mod reconcilers;
mod replicas;
mod replication;
mod report;
mod revocation;
mod rollback;
mod rollout;
mod server_settings;
mod shared_host;
mod small;
mod soak;
mod survival;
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
const TEST_TIMEOUT: Duration = Duration::from_secs(2400);

#[test]
fn a_cluster_of_three_homes() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Three nodes in three homes").run(|report| {
            let sysctls = Sysctls::now();
            let mut cluster = Cluster::new(&["mars", "venus", "pluto"]);
            let empty = cluster.home(4);
            cluster.start(report);
            pods::start(&cluster, report);
            network::check(&cluster, report);
            firewall::check(&cluster, report);
            coredns::check(&cluster, report);
            lifecycle::check(&mut cluster, report);
            upgrade::check(&cluster, report);
            owner::check(&cluster, report);
            volunteer::check(&cluster, report);
            moved::check(&mut cluster, &empty, report);
            let what =
                "no token or key is in a command line, environment, log or world-readable file";
            report.check(what, || host::secrets(&cluster));
            report.check("the host's sysctls are unchanged", || sysctls.unchanged());
            cluster.stop(report);
        });
    });
}

/// A minimal smoke test. `make vm` runs it on cgroup v2.
#[test]
#[ignore = "a part of a_cluster_of_three_homes, for slow machines"]
fn a_master_and_an_agent() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master and an agent").run(|report| {
            let mut cluster = Cluster::new(&["mars", "venus"]);
            cluster.start(report);
            pods::start(&cluster, report);
            network::check_pod_to_pod(&cluster, report);
            cluster.stop(report);
        });
    });
}

#[test]
fn demo_recovers_an_application() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("The demo loses a home").run(demo::check);
    });
}

#[test]
fn one_address_server_and_homes_behind_cgnat() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A one-address server and two homes behind CGNAT").run(one_address::check);
    });
}

#[test]
fn administrators_with_a_master_behind_cgnat() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Administrators with a master behind CGNAT").run(admin::behind_cgnat);
    });
}

#[test]
fn administrators_with_a_master_offline() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Administrators with a master offline").run(admin::three_masters);
    });
}

#[test]
fn three_masters() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        Report::new("Three masters in three homes").run(masters::check);
    });
}

#[test]
fn reconcilers_converge() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("The reconcilers converge").run(reconcilers::check);
    });
}

#[test]
fn masters_reset_their_cluster() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Disaster recovery with three masters").run(masters_reset::check);
    });
}

#[test]
fn one_master_becomes_three() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master becomes the first of three").run(masters::grow);
    });
}

#[test]
fn masters_keep_equal_server_settings() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master with Traefik becomes three").run(server_settings::check);
    });
}

#[test]
fn masters_renew_certificates_and_refuse_a_rollback() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Certificates and rollback with three masters").run(masters::maintenance);
    });
}

#[test]
fn certificates_are_renewed() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Certificates expire").run(certificates::check);
    });
}

#[test]
fn masters_at_new_addresses() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Three masters whose public addresses change").run(masters::redial);
    });
}

#[test]
fn masters_change() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("The masters change").run(masters_change::check);
    });
}

#[test]
fn a_home_stays_offline() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A home stays offline").run(offline::check);
    });
}

#[test]
fn replicas_in_different_homes() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Replicas in different homes").run(replicas::check);
    });
}

#[test]
fn a_node_is_revoked() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A node is revoked and rejoins with a new disk").run(revocation::check);
    });
}

#[test]
fn two_clusters_on_one_host() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Two nodes of two clusters on one host").run(shared_host::check);
    });
}

#[test]
fn a_small_master() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master with little memory, without CAP_SYS_RESOURCE").run(small::check);
    });
}

#[test]
fn a_pod_fills_the_disk() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A pod that fills the disk of its node").run(disk_full::check);
    });
}

#[test]
fn eviction_follows_the_disk_limit() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Eviction follows the disk limit").run(disk_pressure::check);
    });
}

#[test]
fn kubelet_measures_the_disk_in_every_layout() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Disk layouts").run(disk_layouts::check);
    });
}

#[test]
fn power_cut_drops_unwritten_data() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A power cut").run(power_cut::check);
    });
}

#[test]
fn cordons_and_volumes() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Cordons and volumes").run(|report| {
            let mut cluster = Cluster::new(&["mars", "venus"]);
            cluster.start(report);
            cordon::check(&mut cluster, report);
            volumes::check(&cluster, report);
            cluster.stop(report);
        });
    });
}

#[test]
fn volume_with_a_million_files() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("A million files beside two databases").run(replication::many_files::check);
    });
}

#[test]
fn volume_snapshots_under_writes() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Snapshots of databases under writes").run(replication::snapshots::check);
    });
}

#[test]
fn volume_switchover_and_failover() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Switchover and failover of volumes").run(replication::relocation::check);
    });
}

#[test]
fn volume_automatic_failover() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Automatic failover and the return of the old home")
            .run(replication::automatic::check);
    });
}

#[test]
fn volume_operations_resume() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Backups and moves resume").run(replication::interruptions::check);
    });
}

#[test]
fn volume_first_backup_causes_no_etcd_election() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A first backup beside three masters").run(replication::first_backup::check);
    });
}

#[test]
fn privileged_components_stay_on_masters() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Privileged components stay on the masters").run(privileges::check);
    });
}

#[test]
fn volume_of_the_local_path_provisioner() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A volume of the local-path provisioner").run(replication::provisioner::check);
    });
}

#[test]
fn volume_pull_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("A pulled copy rebuilds Gitea").run(replication::pull::check);
    });
}

#[test]
fn volumes_on_two_disks() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("An application on two disks").run(replication::two_disks::check);
    });
}

#[test]
fn volume_standby_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Gitea with a standby copy").run(replication::standby::check);
    });
}

#[test]
fn volume_guide_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("The volume guide with Gitea and PostgreSQL").run(replication::guide::check);
    });
}

#[test]
fn volume_incidents_with_gitea() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Mistakes and faults with Gitea and PostgreSQL")
            .run(replication::incidents::check);
    });
}

#[test]
fn whole_applications_survive() {
    isolated_for(survival::TIMEOUT, || {
        Report::new("Whole applications survive").run(survival::check);
    });
}

#[test]
fn cluster_life() {
    isolated_for(life::TIMEOUT, || {
        Report::new("The life of a cluster").run(life::check);
    });
}

#[test]
fn data_safety() {
    isolated_for(data_safety::TIMEOUT, || {
        Report::new("Data safety").run(data_safety::check);
    });
}

#[test]
fn monitoring_with_gitea() {
    isolated_for(3 * TEST_TIMEOUT, || {
        Report::new("Notifications, cluster status and logs").run(monitoring::check);
    });
}

#[test]
fn monitoring_with_gitea_of_workloads() {
    isolated_for(3 * TEST_TIMEOUT, || {
        Report::new("Workloads that do not run").run(monitoring::workloads::check);
    });
}

#[test]
fn monitoring_of_operators() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Pods that an operator does not create").run(monitoring::operators::check);
    });
}

#[test]
fn idle_with_one_master() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        Report::new("Idle writes and traffic with one master")
            .run(|report| idle::check(report, 1, [1400, 60, 60]));
    });
}

#[test]
fn postgresql_in_three_homes() {
    isolated_for(postgresql::TIMEOUT, || {
        Report::new("PostgreSQL in three homes").run(postgresql::check);
    });
}

#[test]
fn idle_with_several_masters() {
    isolated_for(TEST_TIMEOUT + masters::observation_period(), || {
        Report::new("Idle writes and traffic with three masters").run(|report| {
            idle::check(report, 3, [4500; 3]);
        });
    });
}

#[test]
fn what_people_install() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("Common applications").run(apps::check);
    });
}

#[test]
fn ingress_in_three_homes() {
    isolated_for(3 * TEST_TIMEOUT, || {
        Report::new("A website in three homes").run(ingress::check_three_homes);
    });
}

#[test]
fn ingress_with_three_masters() {
    isolated_for(3 * TEST_TIMEOUT, || {
        Report::new("A website with three masters").run(ingress::check_three_masters);
    });
}

#[test]
fn ingress_on_a_one_address_server() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A website behind a one-address server").run(ingress::check_one_address_server);
    });
}

#[test]
fn ingress_by_gateway_api() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("A website by the Gateway API").run(ingress::gateway::check);
    });
}

#[test]
fn ingress_maintenance() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("Failed upgrades and certificate changes").run(ingress::maintenance::check);
    });
}

#[test]
fn ingress_tutorial() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("The two tutorials").run(ingress::tutorial::check);
    });
}

#[test]
fn ingress_after_a_takeover() {
    isolated_for(3 * TEST_TIMEOUT, || {
        Report::new("The tutorial's master is lost").run(ingress::takeover::check);
    });
}

#[test]
#[ignore = "make bench-disks"]
fn disk_benchmark() {
    isolated_for(python_lab::TIMEOUT, benchmark::disks);
}

#[test]
#[ignore = "make bench-applications"]
fn application_benchmark() {
    isolated_for(python_lab::TIMEOUT, benchmark::applications);
}

#[test]
#[ignore = "make soak"]
fn soak() {
    isolated_for(python_lab::TIMEOUT, || {
        soak::run(&cluster::program_under_test());
    });
}
