//! The lab of `make bench-disks` and `make bench-applications`: three homes behind NAT routers. A
//! Python package adds the disks and runs the cluster.

use std::env;
use std::time::Duration;

use hepto_tests::Lab;
use serde_json::json;

use crate::cluster::program_under_test;
use crate::ingress::homes::Homes;
use crate::python_lab;

pub fn disks() {
    run("disk_benchmark", Duration::ZERO);
}

pub fn applications() {
    let milliseconds = match env::var("ROUND_TRIP_MS") {
        Ok(text) if !text.is_empty() => text.parse().expect("ROUND_TRIP_MS is a number"),
        _ => 0,
    };
    run("application_benchmark", Duration::from_millis(milliseconds));
}

fn run(package: &str, round_trip: Duration) {
    let lab = Lab::new(&program_under_test());
    lab.serve_dns_roots();
    let homes = Homes::new(&lab);
    let machines = homes.machines(&lab);
    if !round_trip.is_zero() {
        python_lab::add_delay(&homes, &machines, round_trip);
    }
    let anchor = homes.public_ipv4(0).to_string();
    python_lab::describe(&lab, &homes, &machines, json!({ "anchor": anchor }));
    let has_finished = python_lab::run(&lab, package, "run");
    let has_stopped = python_lab::run(&lab, package, "stop");
    assert!(has_finished, "a step failed");
    assert!(has_stopped, "the machines did not stop");
}
