//! `ingress status` names the reason why a node is unreachable.

use std::net::TcpListener;

use hepto_tests::{ensure, enter, serve_http, write_response};

use super::homes::Homes;
use super::outages::VENUS;
use super::site::{Site, ingress, wait_for_states};
use crate::process::nft;
use crate::report::Report;

/// The router serves its own page on IPv4, ahead of any port mapping, and blocks IPv6.
const FAULTY_ROUTER: &str = "
table inet faulty {
    chain prerouting {
        type nat hook prerouting priority -110;
        iifname wan0 meta nfproto ipv4 tcp dport { 80, 443 } redirect to :8080
    }
    chain forward {
        type filter hook forward priority -1;
        iifname wan0 meta nfproto ipv6 tcp dport { 80, 443 } drop
    }
}";

/// Breaks the router of the second ingress node. Call it before that node opts in.
pub fn break_router(homes: &Homes) {
    let router = homes.lans[VENUS].router();
    let listener = enter(router, || TcpListener::bind("0.0.0.0:8080"));
    serve_http(listener, None, |_, _, stream| {
        write_response(stream, 200, "", "Router login")
    });
    nft(router, FAULTY_ROUTER);
}

pub fn repair_router(homes: &Homes) {
    nft(homes.lans[VENUS].router(), "delete table inet faulty\n");
}

/// Checks the diagnosis of the broken router and of the home behind CGNAT.
pub fn check(site: &Site, report: &mut Report) {
    let what = "`ingress status` names another device (IPv4) and a closed port (IPv6)";
    report.check(what, || {
        let venus = &site.cluster.nodes[VENUS];
        wait_for_states(venus, ["another-device-answers", "port-closed"])?;
        site.wait_for_status_row("venus", &["another device answers", "port closed"])
    });
    report.check("`ingress status` names CGNAT", || {
        site.wait_for_status_row("pluto", &["cgnat"])
    });
    report.check("`ingress status` shows the active node", || {
        site.wait_for_status_row("mars", &["reachable", "active"])
    });
    report.check("`ingress status` explains each cause", || {
        let status = ingress(site.master(), &["status"])?;
        println!("{status}");
        let codes = ["W-INGRESS-DEVICE", "W-INGRESS-CLOSED", "W-INGRESS-CGNAT"];
        ensure(codes.iter().all(|code| status.contains(code)), status)?;
        Ok(codes.join(", "))
    });
}
