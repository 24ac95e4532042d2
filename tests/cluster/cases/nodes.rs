//! Nodes and their hosts: networking, lifecycle, limits and idle cost.

use crate::cluster::Cluster;
use crate::host::Sysctls;
use crate::report::run;
use crate::{
    TEST_TIMEOUT, cordon, coredns, disk_full, disk_layouts, disk_pressure, firewall, host, idle,
    lifecycle, masters, moved, network, offline, one_address, owner, pod_check, pods, power_cut,
    revocation, shared_host, small, upgrade, volumes, volunteer,
};

#[test]
fn a_cluster_of_three_homes() {
    run("Three nodes in three homes", TEST_TIMEOUT, |report| {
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
        let what = "no token or key is in a command line, environment, log or world-readable file";
        report.check(what, || host::secrets(&cluster));
        report.check("the host's sysctls are unchanged", || sysctls.unchanged());
        cluster.stop(report);
    });
}

/// A minimal smoke test. `make vm` runs it on cgroup v2.
#[test]
#[ignore = "a part of a_cluster_of_three_homes, for slow machines"]
fn a_master_and_an_agent() {
    run("A master and an agent", TEST_TIMEOUT, |report| {
        let mut cluster = Cluster::new(&["mars", "venus"]);
        cluster.start(report);
        pods::start(&cluster, report);
        network::check_pod_to_pod(&cluster, report);
        cluster.stop(report);
    });
}

#[test]
fn nodes_that_cannot_start_pods() {
    run(
        "Nodes that cannot start pods",
        TEST_TIMEOUT,
        pod_check::check,
    );
}

#[test]
fn one_address_server_and_homes_behind_cgnat() {
    run(
        "A one-address server and two homes behind CGNAT",
        TEST_TIMEOUT,
        one_address::check,
    );
}

#[test]
fn a_home_stays_offline() {
    run("A home stays offline", TEST_TIMEOUT, offline::check);
}

#[test]
fn a_node_is_revoked() {
    run(
        "A node is revoked and rejoins with a new disk",
        TEST_TIMEOUT,
        revocation::check,
    );
}

#[test]
fn two_clusters_on_one_host() {
    run(
        "Two nodes of two clusters on one host",
        TEST_TIMEOUT,
        shared_host::check,
    );
}

#[test]
fn a_small_master() {
    run(
        "A master with little memory, without CAP_SYS_RESOURCE",
        TEST_TIMEOUT,
        small::check,
    );
}

#[test]
fn a_pod_fills_the_disk() {
    run(
        "A pod that fills the disk of its node",
        TEST_TIMEOUT,
        disk_full::check,
    );
}

#[test]
fn eviction_follows_the_disk_limit() {
    run(
        "Eviction follows the disk limit",
        TEST_TIMEOUT,
        disk_pressure::check,
    );
}

#[test]
fn kubelet_measures_the_disk_in_every_layout() {
    run("Disk layouts", TEST_TIMEOUT, disk_layouts::check);
}

#[test]
fn power_cut_drops_unwritten_data() {
    run("A power cut", TEST_TIMEOUT, power_cut::check);
}

#[test]
fn cordons_and_volumes() {
    run("Cordons and volumes", TEST_TIMEOUT, |report| {
        let mut cluster = Cluster::new(&["mars", "venus"]);
        cluster.start(report);
        cordon::check(&mut cluster, report);
        volumes::check(&cluster, report);
        cluster.stop(report);
    });
}

#[test]
fn idle_with_one_master() {
    run(
        "Idle writes and traffic with one master",
        TEST_TIMEOUT + masters::observation_period(),
        |report| idle::check(report, 1, [1400, 60, 60]),
    );
}

#[test]
fn idle_with_several_masters() {
    run(
        "Idle writes and traffic with three masters",
        TEST_TIMEOUT + masters::observation_period(),
        |report| {
            idle::check(report, 3, [4500; 3]);
        },
    );
}
