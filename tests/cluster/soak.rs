//! The lab of `make soak`: three homes behind NAT routers, DNS, a certificate authority and a
//! visitor. The Python package in `soak/` adds the disks and runs the cluster.

use std::env;
use std::time::Duration;

use hepto_tests::{Lab, SlowLink};
use serde_json::json;

use crate::ingress::dns::DNS_TOKEN;
use crate::ingress::homes::Homes;
use crate::ingress::services::Services;
use crate::ingress::visitor::Visitor;
use crate::python_lab;
use crate::report::{ROWS_ENV, selected_rows};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const UPLOAD_MBITS: u32 = 20;

/// [`ROWS_ENV`] selects the package's commands. With a FIFO, the cluster outlives a run.
pub fn run(program: &str) {
    let lab = Lab::new(program);
    let services = Services::start(&lab);
    let homes = Homes::new(&lab);
    let visitor = Visitor::new(&lab);
    let machines = homes.machines(&lab);
    python_lab::add_delay(&homes, &machines, ROUND_TRIP);
    for (lan, machine) in homes.lans.iter().zip(&machines) {
        SlowLink::limit_upload(lan.segment(), &machine.home, Some(UPLOAD_MBITS));
    }
    let description = json!({
        "acme_flags": services.acme_flags(),
        "dns_token_file": lab.secret("dns.token", DNS_TOKEN),
        "visitor": python_lab::hold(visitor.space()),
    });
    python_lab::describe(&lab, &homes, &machines, description);

    let succeeds = |step: &str| python_lab::run(&lab, "soak", step);
    let is_interactive = env::var(ROWS_ENV).is_ok_and(|steps| steps.starts_with('/'));
    let mut steps = selected_rows("set-up,run");
    let failed = steps.find(|step| !succeeds(step) && !is_interactive);
    assert!(succeeds("stop"), "the machines did not stop");
    assert_eq!(failed, None, "a step failed");
}
