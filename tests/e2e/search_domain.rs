//! Host names in the config are resolved as written, regardless of the host's search domains.

use hepto_tests::{TIMEOUT, isolated, until};
use serde_json::Value;

use crate::dns::{bind_mount_file, serve_names};
use crate::new_lab;
use crate::preflight::Fixture;

/// The home's resolver. Like some routers, it resolves every name under the search domain.
const RESOLVER: &str = "192.168.77.1";
const RESOLV_CONF: &str = "nameserver 192.168.77.1\nsearch home.arpa\noptions timeout:1\n";
const HOSTS: &str = "127.0.0.1 localhost\n192.168.77.251 attic cellar.example.org\n";

/// One missing name, one in DNS, two in the hosts file, and one that needs the search domain.
const ANCHORS: [&str; 5] = [
    "gone.example.org",
    "there.example.org",
    "cellar.example.org",
    "attic",
    "garage",
];

fn resolve(name: &str) -> Option<std::net::Ipv4Addr> {
    let exists = name == "there.example.org" || name.ends_with(".home.arpa");
    exists.then_some([192, 168, 77, 250].into())
}

#[test]
fn search_domain_wildcard_does_not_resolve_a_missing_anchor() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        serve_names(home.space(), RESOLVER, resolve);
        bind_mount_file(&lab, home.space(), "/etc/resolv.conf", RESOLV_CONF);
        bind_mount_file(&lab, home.space(), "/etc/hosts", HOSTS);
        let mut spec = lab.spec(1, "mars");
        spec.anchors = ANCHORS.map(str::to_owned).to_vec();
        let mut node = lab.node(&home, spec);
        node.start();
        let states = || -> Option<Vec<String>> {
            let status = node.status().ok()?;
            let anchors = status["mesh"]["anchors"].as_array()?;
            let state = |anchor: &Value| anchor["state"].as_str().map(str::to_owned);
            anchors.iter().map(state).collect()
        };
        let unresponsive = "does not answer";
        let expected = [
            "has no address: its name does not resolve to another machine",
            unresponsive,
            unresponsive,
            unresponsive,
            unresponsive,
        ];
        let mut last = None;
        until(TIMEOUT, "every anchor was contacted", || {
            last = states();
            last.as_ref().is_some_and(|states| *states == expected)
        });
        assert!(node.stop(TIMEOUT).success(), "{last:?}");
    });
}

#[test]
fn preflight_resolves_anchors_like_the_node() {
    isolated(|| {
        let mut fixture = Fixture::at(1, "mars");
        fixture.serve_dns();
        serve_names(fixture.home.space(), RESOLVER, resolve);
        fixture.override_file("/etc/resolv.conf", RESOLV_CONF);
        fixture.override_file("/etc/hosts", HOSTS);
        fixture.spec.anchors = ANCHORS.map(str::to_owned).to_vec();
        let (_, report) = fixture.preflight();
        let findings = report["findings"].as_array().expect("an array");
        let unresolved: Vec<&str> = findings
            .iter()
            .filter(|found| found["code"] == "W-PREFLIGHT-ANCHOR-NAME")
            .filter_map(|found| found["what"].as_str())
            .collect();
        assert_eq!(unresolved.len(), 1, "{unresolved:?}");
        assert!(unresolved[0].contains("gone.example.org"), "{unresolved:?}");
    });
}
