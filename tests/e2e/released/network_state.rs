//! A node continues from the dynamic DNS, ingress and NAT state of an earlier release. No DNS
//! provider exists here, so whatever a node reports comes from its files.

use std::fs;
use std::path::Path;

use hepto_tests::{
    Addressing, Home, Inventory, LAN, Node, NodeSpec, Provider, TIMEOUT, assert_contains,
    assert_lacks, assert_preserved, isolated, read_json, releases_with, shell,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::ddns::node_behind_nat;
use crate::new_lab;

/// The settings with which `ddns.json` was written.
const DDNS: &str = r#"name = "mars.provider.example"
provider = "ovh"
url = "https://update.provider.example/nic/update"
username = "mars"
families = ["ipv4"]"#;
const PUBLISHED_ADDRESS: &str = "203.0.113.1";

fn assert_round_trips<T: DeserializeOwned + Serialize>(released: &Value) {
    assert_preserved(
        released,
        &T::deserialize(released).expect("a valid fixture"),
    );
}

#[test]
fn dynamic_dns_and_ingress_files_are_read_without_loss() {
    for release in releases_with("stored/ingress.json") {
        let read = |name| read_json(&release.join("stored"), name);
        assert_round_trips::<Vec<hepto_ddns::State>>(&read("ddns.json")["states"]);
        assert_round_trips::<hepto_ingress_failover::State>(&read("ingress.json")["state"]);
        assert_round_trips::<hepto_ingress::Setup>(&read("ingress-setup.json"));
    }
}

/// Runs the node with these files of a release until its status has a value at `pointer`. Returns
/// that status.
fn run_until_reported(node: &mut Node, release: &Path, files: &[&str], pointer: &str) -> Value {
    node.claim();
    for name in files {
        let target = node.spec.storage.join(node.name()).join(name);
        fs::copy(release.join("stored").join(name), target).expect("copy the fixture");
    }
    node.start();
    let status = node.wait_for_status(TIMEOUT, pointer, |status| {
        status
            .pointer(pointer)
            .is_some_and(|value| !value.is_null())
    });
    node.shut_down();
    status
}

#[test]
fn last_dns_update_is_remembered() {
    isolated(|| {
        let lab = new_lab();
        let settings = format!(
            "{DDNS}\ntoken_file = {:?}",
            lab.secret("ddns.token", "a-test-token")
        );
        let (_router, mut mars) =
            node_behind_nat(&lab, 1, "mars", |spec| spec.with("ddns", &settings));
        for release in releases_with("stored/ddns.json") {
            let status =
                run_until_reported(&mut mars, &release, &["ddns.json"], "/ddns/update_age_s");
            assert_eq!(status["ddns"]["addresses"], json!([PUBLISHED_ADDRESS]));
        }
    });
}

#[test]
fn ingress_node_remembers_its_setup_and_its_takeover() {
    isolated(|| {
        let lab = new_lab();
        let (_router, mut mars) = node_behind_nat(&lab, 1, "mars", |spec| spec);
        let config = fs::read_to_string(&mars.config).unwrap();
        fs::write(&mars.config, config + "[ingress]\nenabled = true\n").unwrap();
        for release in releases_with("stored/ingress.json") {
            let files = ["ingress.json", "ingress-setup.json"];
            // The node has saved its state by the time it reports an address.
            let status = run_until_reported(&mut mars, &release, &files, "/ingress/ipv6/address");
            assert_eq!(
                status["ingress"]["names"][0]["name"],
                "mars.provider.example"
            );
            let directories = [release.join("stored"), mars.spec.storage.join("mars")];
            let [released, saved] = directories.map(|directory| read_json(&directory, files[0]));
            for pointer in ["/state/failover/takeovers", "/state/updaters/0/updated_at"] {
                assert_preserved(released.pointer(pointer).unwrap(), &saved.pointer(pointer));
            }
        }
    });
}

/// Recreates the registry and the rules of a NAT node. The fixture's interface had the index 2.
fn load_nat_state(home: &Home, fixture: &Path) {
    let script = format!(
        r#"nft -f {fixture:?}/rules.nft
        index=$(ip -o link show {LAN} | cut -d: -f1)
        mkdir -m 700 /run/hepto.nat
        cd {fixture:?}/registry
        for name in *; do
            sed "s/ipv4-2/ipv4-$index/" $name >/run/hepto.nat/$(echo $name | sed "s/ipv4-2/ipv4-$index/")
        done"#
    );
    shell(home.space(), &script);
}

#[test]
fn nat_state_is_adopted_and_removed() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::SharedSubnet);
        let home = &server.home;
        let spec = NodeSpec {
            cluster: "labo".to_owned(),
            ..server.spec(&lab, "grumpy")
        };
        let mut node = lab.node(home, spec);
        let forwarding = format!(
            "/proc/sys/net/ipv4/conf/{LAN}/forwarding /proc/sys/net/ipv6/conf/all/forwarding"
        );
        // A new namespace inherits this from the machine.
        shell(home.space(), "echo 0 >/proc/sys/net/ipv4/ip_forward");
        let before = Inventory::of(home);
        for release in releases_with("nat") {
            load_nat_state(home, &release.join("nat"));
            shell(home.space(), &format!("echo 1 | tee {forwarding}"));
            shell(
                home.space(),
                "echo 0 >/proc/sys/net/ipv6/conf/default/forwarding",
            );
            node.start();
            node.wait_until_ready();
            // The release also forwarded a port that this config does not open.
            let rules = shell(home.space(), "nft list ruleset");
            assert_contains(&rules, &["dport 51820"]);
            assert_lacks(&rules, &["dport 80 "]);
            node.shut_down();
            assert_eq!(shell(home.space(), &format!("cat {forwarding}")), "0\n0\n");
            before.assert_no_leaks(home);
        }
    });
}
