//! Machines that are not in a private LAN with SLAAC.

use std::fs;

use hepto_tests::{
    Addressing, Families, LAN, Lan, Machine, Provider, assert_contains, assert_lacks, isolated,
    isolated_for, minutes,
};

use super::{Master, lab_with_internet, wait_for_peer};
use crate::PROGRAM;

#[test]
fn one_address_server_creates_a_cluster_for_homes_behind_cgnat() {
    isolated_for(minutes(3), || {
        let lab = &lab_with_internet();
        let provider = Provider::new(lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let server = Machine::new(lab, "server", server.home);
        let expected = [
            "mode = \"nat\"",
            "anchors = [\"2001:db8:100::10\", \"198.51.100.10\"]",
        ];
        server.create("mars", &["--no-k3s"]).assert(0, &expected);
        let mars = server.start("mars");
        let homes = [(2, "venus"), (3, "pluto")].map(|(number, name)| {
            let lan = Lan::new(lab, number, "192.168.1");
            lan.randomize_ports();
            let machine = lan.machine(lab, 2, Families::Ipv4);
            let invited = server.invite(&mars, &[name]);
            assert!(!invited.text.contains("W-INVITE"), "{}", invited.text);
            machine.join(&invited.token(), &[]).assert(0, &[]);
            (machine.start(name), lan)
        });
        wait_for_peer(&homes[0].0, "pluto");
        homes[0].0.wait_for_peer("pluto", "relay", "mars");
    });
}

/// The rented server of "Anchors" in `docs/cluster/maintenance.md`.
#[test]
fn cluster_behind_cgnat_gains_a_server_as_its_anchor() {
    isolated_for(minutes(3), || {
        let lab = &lab_with_internet();
        let [first, second] = [1, 2].map(|number| Lan::new(lab, number, "192.168.1"));
        first.randomize_ports();
        second.randomize_ports();
        let mars = Master::create(lab, first, Families::Ipv4, &[]);
        let provider = Provider::new(lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let server = Machine::new(lab, "server", server.home);
        let anchors = "anchors = [\"198.51.100.10\"]";
        set_up_agent_by_hand(&lab.cluster, &mars, &server, anchors);
        let _venus = server.start("venus");

        let section = format!("[cluster]\n{anchors}");
        mars.machine.edit("mars", "[cluster]", &section);
        mars.node.reload();
        wait_for_peer(&mars.node, "venus");

        let machine = second.machine(lab, 2, Families::Ipv4);
        let pluto = mars.add(&machine, "pluto", &[]);
        pluto.wait_for_peer("mars", "relay", "venus");
    });
}

/// Gives `server` the keys and the config of the agent `venus`.
fn set_up_agent_by_hand(cluster: &str, mars: &Master<'_>, server: &Machine<'_>, anchors: &str) {
    let key = |kind: &str| format!("{cluster}.{kind}.key");
    let overlay_key = server.file(&key("overlay"));
    let agent_key = server.file(&key("agent"));
    fs::create_dir_all(server.file("")).expect("create the directory");
    fs::copy(mars.machine.file(&key("overlay")), &overlay_key).expect("copy the key");
    mars.machine.run(&format!(
        "{PROGRAM} keys derive-agent --cluster {cluster} --from {} --out {}",
        mars.machine.file(&key("cluster")).display(),
        agent_key.display(),
    ));
    let storage = &server.node("venus").spec.storage;
    let config = format!(
        r#"
        node = {{ name = "venus", storage = {storage:?} }}
        network = {{ interface = "{LAN}", mode = "nat" }}
        k3s.enabled = false

        [cluster]
        name = "{cluster}"
        master = "mars"
        {anchors}
        overlay_key_file = {overlay_key:?}
        agent_key_file = {agent_key:?}
        "#
    );
    fs::write(server.file("venus.toml"), config).expect("write the config");
}

#[test]
fn server_in_a_shared_subnet_takes_no_other_customers_address() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let provider = Provider::new(lab);
        let server = provider.rent(10, Addressing::SharedSubnet);
        let server = Machine::new(lab, "server", server.home);
        mars.add(&server, "venus", &[]);
        let config = server.config("venus");
        assert_contains(&config, &["mode = \"nat\""]);
        assert_lacks(&config, &["addresses"]);
    });
}

#[test]
fn server_with_an_additional_address_uses_the_on_link_gateway() {
    isolated(|| {
        let lab = &lab_with_internet();
        let provider = Provider::new(lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let server = Machine::new(lab, "server", server.home);
        let address = format!("--address={}", provider.assign(11)[0]);
        let expected = [
            "198.51.100.11/32",
            "onlink = true",
            "anchors = [\"198.51.100.11\"]",
        ];
        server
            .create("mars", &["--no-k3s", &address])
            .assert(0, &expected);
    });
}

#[test]
fn guest_network_that_blocks_a_second_address_gets_nat() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.1");
        lan.add_rule("forward", "iifname lab0 ip saddr != 192.168.1.2 drop");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        mars.add(&machine, "venus", &[]);
        assert!(machine.config("venus").contains("mode = \"nat\""));
    });
}

#[test]
fn dhcpv6_without_slaac_gives_an_anchor_that_the_node_has() {
    isolated(|| {
        let lab = &lab_with_internet();
        // Most DHCPv6 clients configure a /128; some add the prefix length of the link.
        for (number, length) in [(1, 128), (2, 64)] {
            let lan = Lan::new(lab, number, "192.168.1");
            let machine = lan.machine(lab, 2, Families::Ipv4);
            let lease = "valid_lft 3600 preferred_lft 3600 nodad";
            machine.run(&format!(
                "ip address add 2001:db8:{number}::2/{length} dev {LAN} {lease}"
            ));
            machine.run(&format!("ip route add default via fe80::1 dev {LAN}"));
            machine.create("mars", &["--no-k3s"]).assert(0, &[]);
            let mut node = machine.start("mars");
            node.wait_for_field("/mesh/anchors/0/state", "is this node");
            assert_contains(node.field("/mesh/anchors/0/anchor"), &["[2001:db8:"]);
            node.shut_down();
        }
    });
}

#[test]
fn vpn_that_blocks_the_machines_ipv6_does_not_stop_join() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_ipv6(lab, &[]);
        let lan = Lan::new(lab, 2, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Both);
        machine.run("nft add table ip6 vpn");
        machine
            .run("nft add chain ip6 vpn out { type filter hook output priority 0; policy drop; }");
        mars.add(&machine, "venus", &[]);
    });
}
