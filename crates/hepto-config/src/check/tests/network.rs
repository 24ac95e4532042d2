//! Semantic errors in `[network]` and in the ports of `[mesh]`.

use hepto_diagnostic::Code;
use hepto_net::Interface;

use super::{Fixture, address, output_after, output_with};

#[test]
fn interface_and_modes() {
    insta::assert_snapshot!(output_after(&[
        ("\"ens1\"", "\"\""),
        ("\"ens1\"", &format!("\"{}\"", "long-".repeat(26))),
        ("\"ens1\"", "\"ens10\""),
        ("\"ens1\"", "\"a b\""),
        ("\"ens1\"", "\"lo\""),
        ("mode = \"ipvlan\"", "mode = \"vlan\""),
        ("mtu = 1400", "mtu = 1400\nfirewall = \"off\""),
        ("mtu = 1400", "mtu = 1400\nfirewall = \"none\""),
        (
            "mtu = 1400",
            "mtu = 1400\nopen = [\"tcp/0\", \"80\", \"sctp/80\", \"udp/7947\"]"
        ),
    ]));
}

#[test]
fn alternative_interface_names_are_accepted() {
    for name in ["enp3s0", "a-very-long-name"] {
        let fixture = Fixture::new().edit("\"ens1\"", &format!("\"{name}\""));
        assert_eq!(fixture.output(), "");
        // Alternative names also work when matching the host's addresses.
        let linked = fixture.edit(
            "mtu = 1400",
            "mtu = 1400\nhost_link = true\ndns = [\"192.168.1.2\"]",
        );
        assert_eq!(linked.output(), "");
    }
}

#[test]
fn addresses() {
    let with = |list| format!("addresses = [{list}]\n#");
    let cases: Vec<String> = [
        "",
        r#""192.168.1.2/24""#,
        r#""2001:db8:1::1", "192.168.1.123""#,
        r#""2001:db8:1::1/64", "2001:db8:1:0::1/48", "nonsense", "192.168.1.123/33""#,
        r#""::1/128", "fe80::1/64", "ff02::1/64", "::ffff:1.2.3.4/120", "127.0.0.1/8", "0.0.0.0/0""#,
        r#""192.168.1.0/24", "192.168.1.255/24", "2001:db8:1::/64", "255.255.255.255/32", "9.9.9.9/0""#,
    ]
    .map(with)
    .to_vec();
    insta::assert_snapshot!(output_with("addresses = ", &cases));
}

#[test]
fn nat_mode_takes_no_addresses_and_opens_no_ports_by_default() {
    let nat = || Fixture::new().edit("\"ipvlan\"", "\"nat\"");
    assert_eq!(nat().codes(), [Code::E_NET_NAT_ADDR; 2]);
    let fixture = nat().edit("addresses =", "#").edit("gateways =", "#");
    assert_eq!(fixture.output(), "");
    assert_eq!(fixture.config().network.open, []);
}

#[test]
fn nat_mode_rejects_a_host_address_inside_the_cluster_networks() {
    let nat = Fixture::new().edit("\"ipvlan\"", "\"nat\"");
    let mut fixture = nat.edit("addresses =", "#").edit("gateways =", "#");
    fixture.host[0].addresses = vec!["10.1.0.7/8".parse().expect("valid prefix")];
    assert_eq!(fixture.output(), "");
    fixture.host[0].addresses = vec!["10.42.0.7/24".parse().expect("valid prefix")];
    assert_eq!(fixture.codes(), [Code::E_NET_OVERLAP]);
    assert!(
        fixture.check_lenient().is_ok(),
        "a later start must not fail"
    );
}

#[test]
fn either_family_may_be_missing() {
    for (addresses, gateways) in [
        (r#"["2001:db8:1::1/64"]"#, r#"["fe80::1"]"#),
        (r#"["192.168.1.123/24"]"#, r#"["192.168.1.254"]"#),
        (
            r#"["192.168.1.123/32"]"#,
            r#"[{ via = "172.31.1.1", onlink = true }]"#,
        ),
        (r#"["192.168.1.0/31"]"#, r#"["192.168.1.1"]"#),
    ] {
        let fixture = Fixture::new()
            .edit("addresses = ", &format!("addresses = {addresses} #"))
            .edit("gateways = ", &format!("gateways = {gateways} #"));
        assert_eq!(fixture.output(), "", "{addresses} {gateways}");
    }
}

#[test]
fn addresses_from_routers() {
    for (addresses, gateways) in [
        (r#""auto""#, "[]"),
        (r#"["auto"]"#, "[]"),
        (r#"["auto", "192.168.1.123/24"]"#, r#"["192.168.1.254"]"#),
    ] {
        let fixture = Fixture::new()
            .edit("addresses = ", &format!("addresses = {addresses} #"))
            .edit(
                "gateways = ",
                &format!("gateways = {gateways}\ndns = [\"2001:db8::53\"] #"),
            );
        assert_eq!(fixture.output(), "", "{addresses} {gateways}");
        assert!(fixture.config().network.auto);
    }
    let fixture = Fixture::new().edit("addresses = ", "addresses = \"automatic\" #");
    assert!(
        fixture.codes().contains(&Code::E_CONFIG_TYPE),
        "{}",
        fixture.output()
    );
}

#[test]
fn gateways() {
    let with = |list| format!("gateways = [{list}] #");
    let cases: Vec<String> = [
        "",
        r#""2001:db8:2::1", "192.168.2.254""#,
        r#""192.168.1.254", "192.168.1.253""#,
        r#""192.168.1.254/24", "router", "0.0.0.0", "ff02::1""#,
        r#""192.168.1.123""#,
        r#""192.168.1.2""#,
        r#"{ via = "10.42.0.1", onlink = true }"#,
    ]
    .map(with)
    .to_vec();
    let one_family = Fixture::new().edit("addresses = ", "addresses = [\"192.168.1.123/24\"] #");
    let auto = Fixture::new().edit(
        "addresses = ",
        "addresses = [\"auto\", \"192.168.1.123/24\"] #",
    );
    insta::assert_snapshot!(
        [
            auto.output(),
            one_family.output(),
            output_with("gateways = ", &cases)
        ]
        .join("\n\n")
    );
}

#[test]
fn resolver_on_host_needs_host_link() {
    let linked = || {
        Fixture::new().edit(
            "mtu = 1400",
            "mtu = 1400\nhost_link = true\ndns = [\"192.168.1.2\"]",
        )
    };
    let config = linked().config();
    assert!(config.network.host_link);
    assert_eq!(config.network.dns, [address("192.168.1.2")]);
    // The host link does not reach other interfaces.
    let mut fixture = linked();
    let addresses = std::mem::take(&mut fixture.host[0].addresses);
    fixture.host.push(Interface {
        name: "tun0".to_owned(),
        addresses,
        ..Interface::default()
    });
    insta::assert_snapshot!(fixture.output());
}

#[test]
fn resolvers() {
    let with = |list: &str| format!("mtu = 1400\ndns = [{list}]");
    let cases = [
        with(r#""127.0.0.53", "fe80::1", "169.254.1.1", "224.0.0.1""#),
        with(r#""192.168.1.2", "dns.example.org""#),
        with(r#""10.43.0.10", "1.1.1.1", "9.9.9.9", "8.8.8.8""#),
    ];
    let one_family = Fixture::new()
        .edit(
            "addresses = ",
            "addresses = [\"192.168.1.123/24\"]\ndns = [\"2001:db8:1::53\"] #",
        )
        .edit("gateways = ", "gateways = [\"192.168.1.254\"] #");
    insta::assert_snapshot!([one_family.output(), output_with("mtu = 1400", &cases)].join("\n\n"));
}

/// A router can lower the interface's MTU through DHCP at any time.
#[test]
fn mtu_above_parent_is_a_host_error() {
    let mut fixture = Fixture::new();
    fixture.host[0].mtu = 1300;
    let (_, report) = fixture.check_lenient().expect("host errors are tolerated");
    assert_eq!((report.errors(), report.host_errors().count()), (1, 1));
    assert_eq!(fixture.codes(), [Code::E_NET_MTU_PARENT]);
    let output = fixture.output();
    assert!(output.contains("`mtu = 1300`"), "{output}");
    fixture.host[0].mtu = 1200;
    let output = fixture.output();
    assert!(
        output.contains("ip link set ens1 mtu 1400") && !output.contains("`mtu"),
        "{output}"
    );
}

#[test]
fn mtu() {
    insta::assert_snapshot!(output_after(&[
        ("mtu = 1400", "mtu = 1279"),
        ("mtu = 1400", "mtu = -1"),
        ("mtu = 1400", "mtu = 1280"),
        ("mtu = 1400", "mtu = 1359"),
        ("mtu = 1400", "mtu = 65536"),
    ]));
    let tunnel = |mtu: u16| {
        let fixture = Fixture::new().edit("mtu = 1400", &format!("mtu = {mtu}"));
        fixture.config().tunnel_mtu()
    };
    assert_eq!(
        [1280, 1359, 1360, 1361, 1500].map(tunnel),
        [1280, 1280, 1280, 1281, 1420]
    );
    assert_eq!(Fixture::new().edit("mtu = 1400", "mtu = 1360").output(), "");
}

#[test]
fn ports_and_endpoints() {
    insta::assert_snapshot!(output_after(&[
        ("[mesh]", "[mesh]\nport = 0"),
        ("[mesh]", "[mesh]\nport = 70000"),
        ("[mesh]", "[mesh]\nport = 7947"),
        ("[mesh]", "[mesh]\nport = 30001"),
        (
            "[mesh]",
            "[mesh]\nendpoints = [\"203.0.113.7\", \"2001:db8:1::7\", \"x:1\", \"203.0.113.7:0\", \"10.44.0.1:1\"]"
        ),
        ("[mesh]", "[mesh]\nrelay = \"often\""),
        ("[mesh]", "[mesh]\nrelay = \"64K\""),
        ("[mesh]", "[mesh]\nrelay = 20"),
    ]));
}

fn with_lan_access(value: &str) -> Fixture {
    Fixture::new().edit("mtu = 1400", &format!("mtu = 1400\nlan_access = {value}"))
}

#[test]
fn lan_access_is_a_boolean_or_a_list() {
    for (value, expected) in [
        ("true", "true"),
        ("false", "false"),
        ("[]", "false"),
        (
            r#"["192.168.1.20", "fd12::/64"]"#,
            r#"["192.168.1.20/32", "fd12::/64"]"#,
        ),
    ] {
        let shown = with_lan_access(value).shown();
        assert!(
            shown.contains(&format!("lan_access = {expected}\n")),
            "{shown}"
        );
    }
}

#[test]
fn invalid_or_ineffective_lan_access_is_reported() {
    for (value, code) in [
        (r#"["nas.local"]"#, Code::E_NET_LAN_ACCESS),
        (r#"["192.168.1.20:80"]"#, Code::E_NET_LAN_ACCESS),
        (r#"["192.168.1.20/24"]"#, Code::E_NET_LAN_ACCESS),
        (r#""false""#, Code::E_CONFIG_TYPE),
        ("[1]", Code::E_CONFIG_TYPE),
        ("false\nfirewall = \"none\"", Code::W_NET_LAN_ACCESS),
    ] {
        let codes = with_lan_access(value).codes();
        assert!(codes.contains(&code), "{value}: {codes:?}");
    }
}
