//! Bridge filtering is configured per namespace.

use std::fs;

use crate::lab::*;

/// Resolved in the calling thread's namespace.
const CALL: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

#[test]
fn only_the_nodes_bridges_are_filtered() {
    isolated(async || {
        setup_lan();
        fs::write(CALL, "0").expect("this kernel has br_netfilter: modprobe br_netfilter");
        let mut wanted = settings();
        wanted.filter_bridges = true;
        let mut network = open(wanted).await;
        inside("sysctl -q -w net.bridge.bridge-nf-call-iptables=0");
        converge(&mut network).await;
        assert_eq!(inside(&format!("cat {CALL}")).trim(), "1");
        assert_eq!(fs::read_to_string(CALL).unwrap().trim(), "0");
        assert!(converge(&mut network).await.steps.is_empty());
        close(network).await;
    });
}

#[test]
fn bridges_are_not_filtered_without_pods() {
    isolated(async || {
        setup_lan();
        let mut network = open(settings()).await;
        inside("sysctl -q -w net.bridge.bridge-nf-call-iptables=0");
        converge(&mut network).await;
        assert_eq!(inside(&format!("cat {CALL}")).trim(), "0");
        close(network).await;
    });
}
