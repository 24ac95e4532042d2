//! Tests with real pods, on nodes in separate homes.
//!
//! `docs/development/cluster-tests.md` explains how to run them. Most are listed in [`cases`].
//! A cluster takes a minute to start, so each test runs many checks on one cluster. All checks run
//! and are reported, and the test fails at the end if any of them failed.

mod admin;
mod apps;
mod benchmark;
mod broken_masters;
mod cases;
mod certificates;
mod check;
mod cluster;
mod conformance;
mod cordon;
mod coredns;
mod damaged_files;
mod data_safety;
mod defragmentation;
mod demo;
mod disk_full;
mod disk_layouts;
mod disk_pressure;
mod etcd;
mod firewall;
mod gitea;
mod guides;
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
mod onboarding;
mod one_address;
mod owner;
mod pod_check;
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

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");

/// Default timeout. It allows for dozens of processes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for a whole test.
const TEST_TIMEOUT: Duration = Duration::from_secs(2400);

#[test]
fn cluster_life() {
    report::run("The life of a cluster", life::TIMEOUT, life::check);
}

#[test]
#[ignore = "make test-conformance"]
fn conformance() {
    report::run("Conformance", conformance::TIMEOUT, conformance::check);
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
