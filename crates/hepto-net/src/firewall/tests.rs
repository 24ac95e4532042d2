//! Snapshots of the rules in both formats. `tests/network` checks their effect on a real kernel.

use super::*;
use crate::settings::Proto;

fn overlay() -> Overlay {
    let nets = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    Overlay {
        link: "hepto0".into(),
        mtu: 1320,
        addresses: nets(&["fd00::9/64", "10.44.7.9/16"]),
        own: nets(&[
            "fd00::/64",
            "fd00:0:0:100::/56",
            "10.44.0.0/16",
            "10.42.0.0/16",
            "10.43.0.0/16",
        ]),
    }
}

fn wanted(open: &[OpenPort]) -> Ruleset {
    let on = Firewall::On {
        mesh_port: 51820,
        gossip_port: 7947,
        master_snapshot_port: 7948,
        volume_port: 7949,
        open: open.to_vec(),
        check_port: 7950,
        ingress: Vec::new(),
        upnp_discovery: (vec!["192.168.1.1".parse().unwrap()], 5350),
    };
    rules(&on, &overlay()).unwrap()
}

const HTTPS: OpenPort = OpenPort {
    proto: Proto::Tcp,
    port: 443,
};

#[test]
fn nftables_json() {
    let document = nft::document(&wanted(&[HTTPS]));
    let lines: Vec<String> = document["nftables"]
        .as_array()
        .unwrap()
        .iter()
        .map(serde_json::Value::to_string)
        .collect();
    insta::assert_snapshot!(lines.join("\n"));
}

#[test]
fn iptables_restore_input() {
    let families = [false, true].map(|v6| iptables::document("", Some(&wanted(&[HTTPS])), v6));
    insta::assert_snapshot!(families.join("\n"));
}

#[test]
fn old_iptables_rules_are_removed_in_the_same_transaction() {
    let saved = "*raw\n:PREROUTING ACCEPT [0:0]\n:HEPTO-0-PRE - [0:0]\n-A PREROUTING -j HEPTO-0-PRE\n\
                 -A PREROUTING -j OTHER\n-A HEPTO-0-PRE -j DROP\nCOMMIT\n";
    insta::assert_snapshot!(iptables::document(saved, None, false), @r"
    *raw
    :HEPTO-0-PRE - [0:0]
    -D PREROUTING -j HEPTO-0-PRE
    -X HEPTO-0-PRE
    COMMIT
    *mangle
    COMMIT
    ");
}

#[test]
fn chain_names_fit_the_iptables_limit() {
    let names = CHAINS.map(|chain| iptables::name(&wanted(&[]), chain));
    assert!(names.iter().all(|name| name.len() <= 28), "{names:?}");
}

#[test]
fn digest_identifies_the_ruleset() {
    assert_eq!(wanted(&[HTTPS]), wanted(&[HTTPS, HTTPS]));
    assert_ne!(wanted(&[HTTPS]).loaded(), wanted(&[]).loaded());
    assert_eq!(rules(&Firewall::Off, &overlay()), None);
}

#[test]
fn prefixes_do_not_overlap() {
    let nets =
        ["10.0.0.0/8", "10.44.0.0/16", "fd00::/48", "fd00::/64"].map(|net| net.parse().unwrap());
    insta::assert_snapshot!(format!("{:?}", by_family(&nets)), @"[[10.0.0.0/8], [fd00::/48]]");
}
