//! Preflight's anchor checks: which anchors respond, and whether they can reach the new node.

use hepto_tests::{Filter, assert_contains, find_by, isolated, wait_for_mesh};
use serde_json::Value;

use crate::preflight::{Fixture, baseline_warnings, findings};

const PORT: u16 = 51820;

/// Asserts that a finding of `check` contains `needle`.
fn expect_finding(report: &Value, check: &str, needle: &str) {
    let found = findings(report, check);
    let texts = found.iter().map(|finding| finding["what"].to_string());
    assert_contains(texts.collect::<String>(), &[needle]);
}

/// Asserts that `check` reports `address` as unreachable, and that its fix names the port.
fn expect_unreachable(report: &Value, check: &str, address: &str) {
    let all = Value::from(findings(report, check));
    let found = find_by(&all, "code", "W-PREFLIGHT-REACH");
    let found = found.unwrap_or_else(|| panic!("{check} has no W-PREFLIGHT-REACH: {report:#}"));
    let (_, port) = address.rsplit_once(':').expect("an address with a port");
    assert!(found["what"].to_string().contains(address), "{found:#}");
    assert!(found["fix"].to_string().contains(port), "{found:#}");
}

#[test]
fn unresponsive_anchors_are_diagnosed_individually() {
    isolated(|| {
        let mut fixture = Fixture::at(2, "venus");
        fixture.serve_dns();
        // Disable DNS lookups beyond this host.
        fixture.override_file("/etc/resolv.conf", "");
        let baseline = baseline_warnings(&fixture);
        let homes = [fixture.lab.home(1), fixture.lab.home(3)];
        let mut mars = fixture.lab.node(&homes[0], fixture.lab.spec(1, "mars"));
        let mut other = fixture.lab.spec(3, "pluto");
        other.overlay_key = fixture
            .lab
            .secret("other.key", "An0therOverlayKeyAn0therOverlay0");
        let mut pluto = fixture.lab.node(&homes[1], other);
        mars.start();
        pluto.start();
        mars.wait_until_ready();
        pluto.wait_until_ready();
        fixture.spec.anchors = [
            "192.168.77.101",
            "[2001:db8:77::1:1]:51820",
            // A different overlay key, an unused address, a host without a node, an unresolvable
            // name, and this node itself.
            "192.168.77.103",
            "192.168.77.250",
            "192.168.77.1",
            "nobody.invalid",
            "192.168.77.102",
        ]
        .map(str::to_owned)
        .to_vec();
        let expected = [
            ("W-PREFLIGHT-ANCHOR-SILENT", "51820"),
            ("W-PREFLIGHT-ANCHOR-SILENT", "51820"),
            ("W-PREFLIGHT-ANCHOR-CLOSED", "cluster.anchors"),
            ("W-PREFLIGHT-ANCHOR-NAME", "cluster.anchors"),
        ];
        let report = fixture.assert_findings(&[&baseline[..], &expected].concat());
        expect_finding(&report, "anchor.answers", "192.168.77.101:51820 responds");
        expect_finding(
            &report,
            "anchor.answers",
            "[2001:db8:77::1:1]:51820 responds",
        );
        expect_finding(
            &report,
            "anchor.answers",
            "192.168.77.102:51820 is this node itself",
        );
        expect_finding(&report, "anchor.reach-v4", "reaches 192.168.77.102:51820");
        expect_finding(
            &report,
            "anchor.reach-v6",
            "reaches [2001:db8:77::1:2]:51820",
        );
    });
}

#[test]
fn blocked_inbound_port_is_reported_with_the_router_setting() {
    isolated(|| {
        let (mut fixture, _mars) = Fixture::with_anchor();
        let baseline = baseline_warnings(&fixture);
        let closed = Filter::block_port(&fixture.lab.internet, &fixture.home, PORT);
        let blocked = [
            ("W-PREFLIGHT-REACH", "2001:db8:77::1:2"),
            ("W-PREFLIGHT-REACH", "192.168.77.102"),
        ];
        let report = fixture.assert_findings(&[&baseline[..], &blocked].concat());
        expect_finding(&report, "anchor.answers", "192.168.77.101:51820 responds");
        expect_unreachable(&report, "anchor.reach-v4", "192.168.77.102:51820");
        expect_unreachable(&report, "anchor.reach-v6", "[2001:db8:77::1:2]:51820");
        drop(closed);
        // The anchor probes the configured port forward, while the node listens on the mesh port.
        fixture.spec = fixture
            .spec
            .clone()
            .with("mesh", "endpoints = [\"203.0.113.7:40000\"]");
        let _closed = Filter::block_port(&fixture.lab.internet, &fixture.home, 40000);
        let (_, report) = fixture.preflight();
        expect_finding(
            &report,
            "anchor.reach-v6",
            "reaches [2001:db8:77::1:2]:51820",
        );
        expect_unreachable(&report, "anchor.reach-v4", "192.168.77.102:40000");
    });
}

#[test]
fn reachability_check_works_for_a_running_node() {
    isolated(|| {
        let (fixture, mars) = Fixture::with_anchor();
        let mut venus = fixture.lab.node(&fixture.home, fixture.spec.clone());
        venus.start();
        wait_for_mesh([&mars, &venus]);
        let (code, report) = fixture.preflight();
        assert_eq!(code, 0, "{report:#}");
        expect_finding(&report, "uplink.make", "checking its own network");
        expect_finding(
            &report,
            "anchor.reach-v6",
            "reaches [2001:db8:77::1:2]:51820",
        );
        let _closed = Filter::block_port(&fixture.lab.internet, &fixture.home, PORT);
        let (_, report) = fixture.preflight();
        expect_unreachable(&report, "anchor.reach-v6", "[2001:db8:77::1:2]:51820");
    });
}
