//! `invite` warns about a token that will not work, and `join` reports the true cause.

use hepto_tests::{Families, Lan, TIMEOUT, isolated, isolated_for, minutes};

use super::{FORWARDED, Master, lab_with_internet, wait_for_peer};

#[test]
fn each_obstacle_to_an_ipv4_only_home_is_named_until_it_joins() {
    isolated_for(minutes(5), || {
        let lab = &lab_with_internet();
        let lan = Lan::new(lab, 1, "192.168.1");
        let mars = Master::create(lab, lan, Families::Both, &["--address", FORWARDED]);
        let lan = Lan::new(lab, 2, "192.168.2");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        let invite = || mars.machine.invite(&mars.node, &["venus"]);
        let token = invite()
            .assert(0, &["W-INVITE-PORT", "W-INVITE-IPV4"])
            .token();
        machine
            .join(&token, &[])
            .assert(1, &["E-JOIN-NETWORK", "]:51820"]);

        // The administrator declares the public address, but has not forwarded the port yet.
        let endpoint = "[mesh]\nendpoints = [\"11.0.1.2:51820\"]\n[k3s]";
        mars.machine.edit("mars", "[k3s]", endpoint);
        mars.node.reload();
        mars.lan.add_rule("input", "udp dport 51820 reject");
        let token = invite().token();
        // Each address is listed with its own outcome.
        let closed = "11.0.1.2:51820: the port is closed";
        let no_ipv6 = "]:51820: not tried";
        machine
            .join(&token, &[])
            .assert(1, &["E-JOIN-SILENCE", closed, no_ipv6]);

        mars.lan.forward_port(FORWARDED);
        machine.join(&token, &[]).assert(0, &[]);
        wait_for_peer(&machine.start("venus"), "mars");
    });
}

#[test]
fn ipv6_only_machine_is_told_that_the_cluster_has_only_ipv4() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Ipv6);
        let expected = ["E-JOIN-NETWORK", "11.0.1.2:51820"];
        machine
            .join(&mars.invite("venus"), &[])
            .assert(1, &expected);
    });
}

#[test]
fn anchor_error_about_the_masters_own_address_ends_once_a_peer_observes_it() {
    isolated(|| {
        let lab = &lab_with_internet();
        let lan = Lan::new(lab, 1, "192.168.1");
        lan.forward_port(FORWARDED);
        let anchors = ["--anchor=11.0.1.2", "--anchor=2001:db8:1::10"];
        let addresses = ["--address", FORWARDED, "--address=2001:db8:1::10"];
        let mars = Master::create(
            lab,
            lan,
            Families::Both,
            &[&anchors[..], &addresses].concat(),
        );
        // A config that an earlier release wrote has no endpoint.
        mars.machine.edit("mars", "endpoints = [", "# [");
        mars.node.reload();
        mars.node.wait_for_problem("E-MESH-ANCHORS", 3 * TIMEOUT);
        let lan = Lan::new(lab, 2, "192.168.2");
        let _venus = mars.add(&lan.machine(lab, 2, Families::Ipv4), "venus", &[]);
        mars.node.wait_for_no_problem("E-MESH-ANCHORS", TIMEOUT);
    });
}

#[test]
fn master_known_only_by_a_dns_name_or_not_at_all_is_created() {
    isolated(|| {
        let lab = &lab_with_internet();
        let lan = Lan::new(lab, 1, "192.168.1");
        let mut mars = Master::create(lab, lan, Families::Ipv4, &[]);
        let invited = mars.machine.invite(&mars.node, &["venus"]);
        invited.assert(0, &["W-INVITE-LOCAL"]);

        mars.node.shut_down();
        let create = || {
            mars.machine
                .create("mars", &["--no-k3s", "--anchor=mars.example.org"])
        };
        create().assert(0, &[]);
        let _node = mars.machine.start("mars");
        create().assert(0, &["find this home at mars.example.org"]);
    });
}
