//! Another program changes the network during every pass of a convergence.

use std::fs;

use hepto_diagnostic::{Code, Diagnostic};
use hepto_net::Event;

use crate::firewall::program;
use crate::host_link::start;
use crate::lab::*;

/// Runs `change` in the node's namespace before each observation, and then stops doing so. `show`
/// prints what it changes.
async fn assert_retried(change: &str, show: &str) {
    let mut network = start().await;
    let before = inside(show);
    // Each observation starts by listing the firewall, so a wrapper of nft always wins the race.
    let nft = program("nft");
    fs::copy(&nft, "/run/nft").unwrap();
    let wrapper = format!("#!/bin/sh\n{change}\nexec /run/nft \"$@\"\n");
    fs::write("/run/wrapper", wrapper).unwrap();
    run("chmod", "+x /run/wrapper");
    run("mount", &format!("--bind /run/wrapper {nft}"));

    for expected in [&[][..], &[Code::W_NET_DRIFT]] {
        converge(&mut network).await;
        assert_ne!(inside(show), before);
        let codes: Vec<_> = network.diagnostics().iter().map(Diagnostic::code).collect();
        assert_eq!(codes, expected);
        expect_event(&mut network, Event::RetryDue).await;
    }

    run("umount", &format!("--lazy {nft}"));
    converge(&mut network).await;
    assert_eq!(inside(show), before);
    assert_eq!(network.diagnostics(), []);
    close(network).await;
}

#[test]
fn host_link_routes_are_retried() {
    isolated(|| assert_retried("ip -4 route flush dev host0", "ip -4 route show 192.0.2.10"));
}

#[test]
fn default_route_is_retried() {
    isolated(|| assert_retried("ip -4 route del default", "ip -4 route show default"));
}

#[test]
fn firewall_is_retried() {
    isolated(|| assert_retried("/run/nft flush ruleset", "nft list tables"));
}
