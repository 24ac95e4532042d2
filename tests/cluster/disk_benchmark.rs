//! The lab of `make bench-disks`: three homes behind NAT routers. The Python package in
//! `disk_benchmark/` adds the disks and runs the cluster.

use hepto_tests::Lab;
use serde_json::json;

use crate::cluster::program_under_test;
use crate::ingress::homes::Homes;
use crate::python_lab;

const PACKAGE: &str = "disk_benchmark";

pub fn run() {
    let lab = Lab::new(&program_under_test());
    lab.serve_dns_roots();
    let homes = Homes::new(&lab);
    let machines = homes.machines(&lab);
    let anchor = homes.public_ipv4(0).to_string();
    python_lab::describe(&lab, &homes, &machines, json!({ "anchor": anchor }));
    let has_finished = python_lab::run(&lab, PACKAGE, "run");
    let has_stopped = python_lab::run(&lab, PACKAGE, "stop");
    assert!(has_finished, "a step failed");
    assert!(has_stopped, "the machines did not stop");
}
