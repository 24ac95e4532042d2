//! Path MTU measurement: by preflight to the anchors, and by a running node to all peers.

use hepto_tests::{
    Filter, Node, TIMEOUT, assert_contains, assert_lacks, ensure, isolated, start_mesh, until,
    within,
};
use serde_json::{Value, json};

use crate::new_lab;
use crate::preflight::{Fixture, baseline_warnings, findings};

/// Runs `mtu --json` and validates the output against its schema.
fn measure(node: &Node) -> Value {
    node.run(&["mtu", "--json"]).json("mtu")
}

/// Measures until the first paths are as expected. A late reply counts as a lost probe.
fn wait_for_paths(node: &Node, expected: &[(String, u64, bool, u64)]) -> Value {
    let attempt = || {
        let found = measure(node);
        ensure(paths(&found).starts_with(expected), &found).map(|()| found)
    };
    within(TIMEOUT, "the paths are measured", attempt).0
}

/// Returns, per node and family: the path MTU, whether it is only a lower bound, and the largest
/// supported `network.mtu`.
fn paths(found: &Value) -> Vec<(String, u64, bool, u64)> {
    let paths = found["ways"].as_array().expect("an array").iter();
    let mut paths: Vec<_> = paths
        .map(|path| {
            let text = |key: &str| path[key].as_str().expect("a string").to_owned();
            let number = |key: &str| path[key].as_u64().unwrap_or(0);
            let is_lower_bound = path["or_more"].as_bool().expect("a boolean");
            (
                format!("{} {}", text("node"), text("family")),
                number("path_mtu"),
                is_lower_bound,
                number("bears"),
            )
        })
        .collect();
    paths.sort();
    paths
}

/// Whether a peer has endpoints of both address families.
fn is_dual_stack(peer: &Value) -> bool {
    let endpoints = peer["endpoints"].as_array().into_iter().flatten();
    let texts: Vec<&str> = endpoints.filter_map(Value::as_str).collect();
    let v6 = texts.iter().filter(|text| text.starts_with('[')).count();
    v6 > 0 && v6 < texts.len()
}

#[test]
fn preflight_reports_the_path_mtu_to_an_anchor() {
    isolated(|| {
        let (mut fixture, mars) = Fixture::with_anchor();
        let baseline = baseline_warnings(&fixture);
        let message = |report: &Value, check: &str| findings(report, check)[0]["what"].to_string();
        let report = fixture.assert_findings(&baseline);
        assert!(
            message(&report, "anchor.mtu-v6").contains("carries 1500 or more bytes"),
            "{report:#}"
        );
        // The path to mars silently drops larger packets.
        let black_hole = Filter::mtu_black_hole(&fixture.lab.internet, mars.home(), 1372);
        let expected = [
            ("W-PREFLIGHT-MTU", "network.mtu = 1372"),
            ("W-PREFLIGHT-MTU", "network.mtu = 1392"),
        ];
        let report = fixture.assert_findings(&[&baseline[..], &expected].concat());
        let ipv4 = message(&report, "anchor.mtu-v4");
        assert!(ipv4.contains("1372") && ipv4.contains("1400"), "{report:#}");
        drop(black_hole);
        // The path MTU is measured correctly even if the node's own MTU is lower.
        fixture.spec = fixture.spec.clone().with("network", "mtu = 1300");
        let report = fixture.assert_findings(&[&baseline[..], &[("W-NET-MTU", "1360")]].concat());
        assert!(
            message(&report, "anchor.mtu-v6").contains("carries 1500 or more bytes"),
            "{report:#}"
        );
    });
}

#[test]
fn node_measures_all_paths_and_reports_the_common_mtu() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
        // Low enough that the uplink gets this MTU too and cannot send larger packets.
        let spec = nodes[0].spec.clone().with("network", "mtu = 1300");
        nodes[0] = lab.node(&nodes[0].home().clone(), spec);
        start_mesh(&mut nodes);
        let [mars, venus, pluto] = &nodes[..] else {
            panic!("three")
        };
        // IPv6 addresses appear a second or two after the IPv4 ones.
        for one in &nodes {
            until(TIMEOUT, "all peers have endpoints of both families", || {
                one.peers()
                    .is_ok_and(|peers| peers.iter().all(is_dual_stack))
            });
        }
        // The node's link is limited to 1300; larger probes are sent from the host.
        let unrestricted = |node: &str, family| (format!("{node} {family}"), 1500, true, 1500);
        let expected = [
            unrestricted("pluto", "ipv4"),
            unrestricted("pluto", "ipv6"),
            unrestricted("venus", "ipv4"),
            unrestricted("venus", "ipv6"),
        ];
        let found = wait_for_paths(mars, &expected);
        assert_eq!(paths(&found), expected);
        assert_eq!(found["agreed"], 1500);
        assert_eq!(found["mtu"], 1300);

        let black_hole = Filter::mtu_black_hole(&lab.internet, pluto.home(), 1352);
        let expected = [
            ("pluto ipv4".to_owned(), 1352, false, 1372),
            ("pluto ipv6".to_owned(), 1352, false, 1352),
        ];
        assert_eq!(wait_for_paths(mars, &expected)["agreed"], 1352);
        within(TIMEOUT, "only the path to pluto is measured", || {
            let text = mars.run(&["mtu", "pluto"]).stdout;
            assert_lacks(&text, &["venus"]);
            let summary = "network.mtu is 1300, and every path from here carries 1352";
            ensure(text.contains(summary), text)
        });
        drop(black_hole);

        // An offline node is listed; an unknown name is rejected.
        lab.internet.cut(venus.home()).expect("disconnect the home");
        within(TIMEOUT, "only venus is unresponsive", || {
            let found = measure(mars);
            ensure(found["silent"] == json!(["venus"]), found)
        });
        assert_contains(mars.run(&["mtu", "venu"]).stderr, &["E-PING-NAME"]);
        mars.run(&["mtu", "venus"])
            .assert_stderr(1, &["E-MTU-SILENT"]);
    });
}
