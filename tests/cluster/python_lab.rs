//! Hands a lab over to a Python package of this directory, which runs the cluster in it.

use std::fs;
use std::process::Command;
use std::time::Duration;

use hepto_tests::{Lab, Machine, Namespaces, SlowLink, shell};
use serde_json::{Value, json};

use crate::cluster::program_under_test;
use crate::ingress::homes::Homes;

const PYTHON_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/cluster");
/// Only guards against a hang: the packages have a timeout for every step.
pub const TIMEOUT: Duration = Duration::from_secs(7 * 86_400);
/// The slow link adds a bridge to the router, which must neither respond to ARP nor filter.
const TRANSPARENT_BRIDGES: &str = "cd /proc/sys/net; echo 1 >ipv4/conf/all/arp_ignore
    [ ! -d bridge ] || echo 0 | tee bridge/bridge-nf-call-*";

/// Sets the round-trip time between any two homes.
pub fn add_delay(homes: &Homes, machines: &[Machine<'_>; 3], round_trip: Duration) {
    for (lan, machine) in homes.lans.iter().zip(machines) {
        shell(lan.router(), TRANSPARENT_BRIDGES);
        // A round trip crosses two links twice.
        SlowLink::insert(lan.segment(), &machine.home, round_trip / 4);
    }
}

/// Writes `lab.json`: the fields of `description`, and those that every lab has.
pub fn describe(lab: &Lab, homes: &Homes, machines: &[Machine<'_>; 3], mut description: Value) {
    let machines = machines.each_ref();
    description["cluster"] = json!(lab.cluster);
    description["program"] = json!(program_under_test());
    description["directories"] = json!(machines.map(|machine| &machine.directory));
    description["machines"] = json!(machines.map(|machine| hold(machine.home.space())));
    description["routers"] = json!(homes.lans.each_ref().map(|lan| hold(lan.router())));
    fs::write(lab.directory.join("lab.json"), description.to_string()).expect("write lab.json");
}

/// Runs a package's command on the lab's Internet. Returns whether it has succeeded.
pub fn run(lab: &Lab, package: &str, command: &str) -> bool {
    let mut python = Command::new("python3");
    python.args(["-B", "-m", package]).args(command.split(' '));
    python.env("PYTHONPATH", PYTHON_PATH);
    let mut child = lab.internet.space().spawn(&mut python).expect("python3");
    child.wait().expect("wait for python3").success()
}

/// Returns the PID of a process in these namespaces, for `nsenter`. It dies with the test.
pub fn hold(space: &Namespaces) -> u32 {
    let child = space.spawn(Command::new("sleep").arg("infinity"));
    child.map(|child| child.id()).expect("spawn sleep")
}
