//! The token carries addresses and keys that the new node can use.

use std::fs;

use hepto_tests::{
    Families, Lan, TIMEOUT, assert_contains, isolated, isolated_for, minutes, stand_in, until,
};
use serde_json::json;

use super::{FORWARDED, Master, lab_with_internet, wait_for_peer};
use crate::PROGRAM;

#[test]
fn joins_from_the_masters_lan_and_machine_without_hairpinning() {
    isolated_for(minutes(4), || {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        // It recognizes its public address before any peer could report it.
        mars.node
            .wait_for_field("/mesh/anchors/0/state", "is this node");

        let neighbor = mars.lan.machine(lab, 3, Families::Ipv4);
        let venus = mars.add(&neighbor, "venus", &[]);
        let anchors = format!("anchors = [\"11.0.1.2\", \"{FORWARDED}\"]");
        assert!(neighbor.config("venus").contains(&anchors));
        let _pluto = mars.add(&mars.machine, "pluto", &[]);
        wait_for_peer(&venus, "pluto");
        mars.node.wait_for_field("/problems", json!([]));
    });
}

#[test]
fn member_that_responds_replaces_an_offline_anchor() {
    isolated_for(minutes(4), || {
        let lab = &lab_with_internet();
        let mut mars = Master::with_port_forward(lab);
        let lans = [2, 3].map(|number| Lan::new(lab, number, "192.168.1"));
        lans[0].forward_port(FORWARDED);
        let [second, third] = lans
            .each_ref()
            .map(|lan| lan.machine(lab, 2, Families::Ipv4));
        let venus = mars.add(&second, "venus", &["--address", FORWARDED]);
        wait_for_peer(&mars.node, "venus");
        let token = mars.invite("pluto");
        until(TIMEOUT, "venus knows the invitation", || {
            second.invite(&venus, &["--list"]).text.contains("pluto")
        });
        mars.node.shut_down();

        third.join(&token, &[]).assert(0, &[]);
        wait_for_peer(&third.start("pluto"), "venus");
    });
}

#[test]
fn joins_a_master_whose_prefix_has_changed_with_a_legacy_token() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_ipv6(lab, &["--address", "2001:db8:1::10"]);
        // The anchor of an earlier prefix is still in its config.
        let current = "anchors = [\"2001:db8:1::";
        let earlier = "anchors = [\"2001:db8:9::";
        mars.machine.edit("mars", current, earlier);
        mars.node.reload();
        let lan = Lan::new(lab, 2, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Ipv6);
        let invited = mars
            .machine
            .invite(&mars.node, &["venus", "--legacy-token"]);
        machine.join(&invited.token(), &[]).assert(0, &[]);
        wait_for_peer(&machine.start("venus"), "mars");
    });
}

#[test]
fn ipv4_only_home_joins_a_dual_stack_master_through_its_port_mapping() {
    isolated_for(minutes(3), || {
        let lab = &lab_with_internet();
        let mut lan = Lan::new(lab, 1, "192.168.1");
        lan.enable_upnp(lab);
        let mars = Master::create(lab, lan, Families::Both, &[]);
        let config = mars.machine.config("mars");
        assert_contains(&config, &["[\"2001:db8:1:", "\"11.0.1.2\"]"]);
        let lan = Lan::new(lab, 2, "192.168.1");
        mars.add(&lan.machine(lab, 2, Families::Ipv4), "venus", &[]);
    });
}

#[test]
fn rejoin_sends_the_agent_key_to_a_running_node_that_lacks_it() {
    isolated_for(minutes(4), || {
        let lab = &lab_with_internet();
        let mut mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        let mut venus = mars.add(&machine, "venus", &[]);
        // What an earlier release left after joining a cluster without k3s.
        let key = machine.file(&format!("{}.agent.key", lab.cluster));
        machine.edit("venus", &format!("agent_key_file = {key:?}\n"), "");
        for file in [&key, &machine.file("venus.toml.setup")] {
            fs::remove_file(file).expect("join wrote it");
        }
        let k3s = format!("binary = {:?}", stand_in(PROGRAM));
        machine.edit("venus", "enabled = false", &k3s);
        let refused = venus.run(&["reload"]).stderr;
        assert_contains(&refused, &["E-CONFIG-MISSING", "--rejoin"]);

        wait_for_peer(&mars.node, "venus");
        let invite = |arguments| mars.machine.invite(&mars.node, arguments);
        invite(&["venus"]).assert(1, &["E-INVITE-TAKEN"]);
        let token = invite(&["venus", "--rejoin"]).token();
        machine.join(&token, &[]).assert(0, &["Restart the node"]);
        mars.machine.edit("mars", "enabled = false", &k3s);
        for node in [&mut mars.node, &mut venus] {
            node.shut_down();
            node.start();
        }
        venus.wait_for_field("/k3s/ready", true);
        for node in [&mut venus, &mut mars.node] {
            node.shut_down();
        }
    });
}
