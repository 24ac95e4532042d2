use std::net::Ipv4Addr;

use hepto_config::Mode;
use hepto_diagnostic::Code;
use hepto_net::{Connection, DefaultRoute, Interface};
use ipnet::IpNet;

use super::*;
use crate::LocalNodes;
use crate::uplink::NatReason;

fn route(address: &str, router: &str, is_autoconfigured: bool) -> Option<DefaultRoute> {
    let address: IpNet = address.parse().expect("an address with its prefix");
    Some(DefaultRoute {
        router: router.parse().expect("an address"),
        address,
        network: address,
        is_autoconfigured,
        metric: 100,
    })
}

fn connection(name: &str, ipv4: Option<DefaultRoute>, ipv6: Option<DefaultRoute>) -> Connection {
    let interface = Interface {
        name: name.to_owned(),
        addresses: ipv4
            .iter()
            .chain(&ipv6)
            .map(|family| family.address)
            .collect(),
        ..Interface::default()
    };
    Connection {
        interface,
        ipv4,
        ipv6,
    }
}

/// A machine with a dual-stack cable, and Wi-Fi to another network.
pub fn home() -> [Connection; 2] {
    let ipv6 = route("2001:db8:1::7/64", "fe80::1", true);
    [
        connection(
            "ens1",
            route("192.168.1.7/24", "192.168.1.254", false),
            ipv6,
        ),
        connection("wlan0", route("10.0.0.7/24", "10.0.0.1", false), None),
    ]
}

pub struct TestMachine {
    connections: Vec<Connection>,
    local_nodes: LocalNodes,
}

impl TestMachine {
    pub fn new(connections: &[Connection]) -> TestMachine {
        TestMachine {
            connections: connections.to_vec(),
            local_nodes: LocalNodes::default(),
        }
    }

    pub fn machine(&self) -> Machine<'_> {
        Machine {
            connections: &self.connections,
            local_nodes: &self.local_nodes,
            names: ["acides", "mars"],
            needs_ipv6: false,
            probe_unused: &|batch: &[Ipv4Addr], _| batch.to_vec(),
        }
    }

    fn try_plan(&self, options: &Options) -> Result<Plan, Diagnostic> {
        Plan::new(true, DEFAULT_PORT).resolve(options, &self.machine())
    }

    fn plan(&self, options: &Options) -> Plan {
        self.try_plan(options).expect("a plan")
    }
}

pub fn options(addresses: &[&str]) -> Options {
    let addresses = addresses.iter().map(|text| text.parse());
    Options {
        addresses: addresses.collect::<Result<_, _>>().expect("addresses"),
        ..Options::default()
    }
}

pub fn addresses(uplink: &Uplink) -> Vec<String> {
    let family = |family: &crate::uplink::FamilyConfig| match family.gateway {
        Some(gateway) if gateway.onlink => format!("{} via {} onlink", family.address, gateway.via),
        Some(gateway) => format!("{} via {}", family.address, gateway.via),
        None => family.address.to_string(),
    };
    uplink.families().map(family).collect()
}

fn uplink(plan: &Plan) -> &Uplink {
    plan.uplink().expect("a resolved plan")
}

fn anchors(plan: &Plan) -> &[String] {
    plan.anchors.as_ref().expect("a plan for `create`")
}

#[test]
fn detects_a_dual_stack_home() {
    let mut plan = TestMachine::new(&home()).plan(&Options::default());
    assert_eq!(uplink(&plan).interface, "ens1");
    assert_eq!(
        addresses(uplink(&plan)),
        ["auto", "192.168.1.237/24 via 192.168.1.254"]
    );
    // The SLAAC address is derived from the names, so it is known in advance.
    assert_eq!(anchors(&plan), ["2001:db8:1:0:bc1f:6d78:981e:b516"]);
    assert!(plan.lacks_ipv4_anchor());
    let mapped = ["[2001:db8:1::9]:51820", "203.0.113.5:4000"];
    plan.add_router_endpoints(mapped.iter().map(|text| text.parse().expect("an address")));
    assert_eq!(anchors(&plan)[1..], ["203.0.113.5:4000"]);
    assert!(!plan.lacks_ipv4_anchor());
}

#[test]
fn an_option_replaces_only_its_own_family() {
    let host = TestMachine::new(&home());
    assert_eq!(
        addresses(uplink(&host.plan(&options(&["192.168.1.99"])))),
        ["auto", "192.168.1.99/24 via 192.168.1.254"]
    );
    let fixed = host.plan(&options(&["2001:db8:1::10"]));
    assert_eq!(
        addresses(uplink(&fixed))[0],
        "2001:db8:1::10/64 via fe80::1"
    );
    assert_eq!(anchors(&fixed), ["2001:db8:1::10"]);
    let wifi = Options {
        interface: Some("wlan0".to_owned()),
        ..Options::default()
    };
    let moved = fixed.resolve(&wifi, &host.machine()).expect("a plan");
    assert_eq!(addresses(uplink(&moved)), ["10.0.0.237/24 via 10.0.0.1"]);
    assert!(anchors(&moved).is_empty());
}

#[test]
fn second_node_avoids_the_address_of_the_first_and_takes_its_mode() {
    let first =
        "[network]\ninterface = \"ens1\"\nmode = \"macvlan\"\naddresses = [\"192.168.1.237/24\"]";
    let host = TestMachine {
        local_nodes: LocalNodes::of(&[first]),
        ..TestMachine::new(&home())
    };
    let plan = host.plan(&Options::default());
    assert_eq!(uplink(&plan).mode, Mode::Macvlan);
    assert_eq!(
        addresses(uplink(&plan))[1],
        "192.168.1.236/24 via 192.168.1.254"
    );
}

#[test]
fn existing_config_is_kept_including_a_family_that_it_omits() {
    let config = "[node]\nstorage = \"/data\"\n[mesh]\nport = 51830\n\
                  [cluster]\nanchors = [\"mars.example.org\"]\n[network]\ninterface = \"ens1\"\n\
                  addresses = [\"192.168.1.77/24\"]\ngateways = [{ via = \"192.168.0.1\", onlink = true }]";
    let existing = Plan::from_config(&config.parse().expect("TOML"), true);
    let host = TestMachine::new(&home());
    let plan = existing.resolve(&Options::default(), &host.machine());
    assert_eq!(plan.expect("a plan"), existing);
    assert_eq!(
        addresses(uplink(&existing)),
        ["192.168.1.77/24 via 192.168.0.1 onlink"]
    );
    assert_eq!(
        (existing.port, existing.storage.to_str()),
        (51830, Some("/data"))
    );
}

#[test]
fn no_address_is_picked_outside_a_private_lan() {
    let ipv6 = route("2001:db8:9::2/64", "fe80::1", false);
    for (address, router, reason) in [
        ("198.51.100.7/24", "198.51.100.1", NatReason::NotPrivate),
        ("198.51.100.7/32", "172.31.1.1", NatReason::NotPrivate),
        ("100.64.3.7/10", "100.64.0.1", NatReason::NotPrivate),
        ("10.128.0.7/32", "10.128.0.1", NatReason::NoFreeAddress),
    ] {
        let host = TestMachine::new(&[connection("ens1", route(address, router, false), ipv6)]);
        let plan = host.plan(&Options::default());
        assert_eq!(
            *uplink(&plan),
            Uplink::nat("ens1", Some(reason)),
            "{address}"
        );
        let public = ["2001:db8:9::2", "198.51.100.7"];
        let count = if address.starts_with("198") { 2 } else { 1 };
        assert_eq!(anchors(&plan), &public[..count]);
        let macvlan = Options {
            mode: Some(Mode::Macvlan),
            ..Options::default()
        };
        let error = host.try_plan(&macvlan).expect_err("no address");
        assert_eq!(error.code(), Code::E_SETUP_ADDRESS);
    }
    let shared = route("2001:db8:9::2/124", "2001:db8:9::1", false);
    let plan = TestMachine::new(&[connection("ens1", None, shared)]).plan(&Options::default());
    assert_eq!(uplink(&plan).mode, Mode::Nat);
}

#[test]
fn additional_address_of_a_server_gets_the_on_link_gateway() {
    let ipv4 = route("198.51.100.7/32", "172.31.1.1", false);
    let host = TestMachine::new(&[connection("ens1", ipv4, None)]);
    let detected = host.plan(&Options::default());
    let plan = detected.resolve(&options(&["203.0.113.9"]), &host.machine());
    let plan = plan.expect("a plan");
    assert_eq!(
        addresses(uplink(&plan)),
        ["203.0.113.9/32 via 172.31.1.1 onlink"]
    );
    assert_eq!(anchors(&plan), ["203.0.113.9"]);
}

#[test]
fn named_anchors_get_the_port_and_forwarded_ones_become_endpoints() {
    let named = [
        "203.0.113.7",
        "mars.example.org",
        "2001:db8:1::10",
        "x.example.org:7",
    ];
    let options = Options {
        anchors: named.map(str::to_owned).to_vec(),
        port: Some(51821),
        ..options(&["2001:db8:1::10"])
    };
    let plan = TestMachine::new(&home()).plan(&options);
    assert_eq!(
        anchors(&plan).join(" "),
        "203.0.113.7:51821 mars.example.org:51821 [2001:db8:1::10]:51821 x.example.org:7"
    );
    assert_eq!(
        plan.endpoints,
        ["203.0.113.7:51821".parse().expect("an address")]
    );
}

#[test]
fn named_anchors_follow_the_port_and_keep_other_endpoints() {
    let host = TestMachine::new(&home());
    let named = Options {
        anchors: vec!["203.0.113.7".to_owned()],
        ..Options::default()
    };
    let mut plan = host.plan(&named);
    let [by_hand, moved] =
        ["203.0.113.9:7", "203.0.113.7:51821"].map(|text| text.parse().expect("an address"));
    plan.endpoints.push(by_hand);
    let port = Options {
        port: Some(51821),
        ..Options::default()
    };
    let plan = plan.resolve(&port, &host.machine()).expect("a plan");
    assert_eq!(anchors(&plan), ["203.0.113.7:51821"]);
    assert_eq!(plan.endpoints, [by_hand, moved]);
}

#[test]
fn impossible_options_have_their_own_codes() {
    let error = TestMachine::new(&[]).try_plan(&Options::default());
    assert_eq!(error.expect_err("no route").code(), Code::E_SETUP_ROUTER);
    let contradictory = Options {
        mode: Some(Mode::Nat),
        ..options(&["192.168.1.99"])
    };
    let error = TestMachine::new(&home()).try_plan(&contradictory);
    assert_eq!(
        error.expect_err("an address with NAT").code(),
        Code::E_SETUP_MODE
    );
}
