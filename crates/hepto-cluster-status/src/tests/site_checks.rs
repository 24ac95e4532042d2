//! A master and two ingress nodes, with the daemon's timers and simulated time.

mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Code, Diagnostic};
use serde_json::{Value, json};

use super::scan::{add, plural};
use crate::SiteFailure::{self, *};
use crate::{Inventory, Problem, Scan, ScanState, Site, SiteChecks, SiteRequest, SiteResult};

const TICK: Duration = Duration::from_secs(15);
const TICKS_PER_MINUTE: u32 = 4;
const ERROR_500: SiteFailure = ServerError { status: 500 };
const BOTH: [&str; 2] = ["mars", "venus"];

struct World {
    /// By the plural name of their kind.
    objects: BTreeMap<&'static str, Vec<Value>>,
    /// By node and host.
    failures: BTreeMap<(String, String), SiteFailure>,
    /// The nodes whose calls fail.
    rejecting: BTreeSet<&'static str>,
    /// Each request with its node.
    requests: Vec<(String, SiteRequest)>,
    /// The JSON bytes of each call.
    calls: Vec<usize>,
    checks: SiteChecks,
    inventory: Inventory,
    problems: Vec<Diagnostic>,
    now: Instant,
}

fn host(index: usize) -> String {
    format!("site{index:02}.example.org")
}

fn node(name: &str, role: Option<&str>) -> Value {
    let mut node = json!({
        "metadata": { "name": name },
        "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    if let Some(role) = role {
        let metadata = &mut node["metadata"];
        metadata["labels"]["node-restriction.kubernetes.io/hepto-ingress"] = "true".into();
        metadata["annotations"]["hepto-node/ingress-status"] =
            json!({ "dns": role }).to_string().into();
    }
    node
}

impl World {
    /// venus is the active ingress node, and mars the standby. Each site has a namespace.
    fn new(sites: usize) -> World {
        let mut world = World {
            objects: BTreeMap::new(),
            failures: BTreeMap::new(),
            rejecting: BTreeSet::new(),
            requests: Vec::new(),
            calls: Vec::new(),
            checks: SiteChecks::default(),
            inventory: Inventory::default(),
            problems: Vec::new(),
            now: Instant::now(),
        };
        world.add("nodes", node("mars", Some("standby")));
        world.add("nodes", node("pluto", None));
        world.add("nodes", node("venus", Some("active")));
        for index in 0..sites {
            let metadata = json!({
                "namespace": format!("app{index:02}"), "name": "web",
                "labels": { "kubernetes.io/service-name": "web" },
            });
            let spec = json!({ "selector": { "app": "web" } });
            world.add("services", json!({ "metadata": metadata, "spec": spec }));
            let endpoints = json!([{ "addresses": ["10.42.2.2"] }]);
            let slice = json!({ "metadata": metadata, "endpoints": endpoints });
            world.add("endpointslices", slice);
            let paths = json!([{ "path": "/", "backend": { "service": { "name": "web" } } }]);
            let rules = json!([{ "host": host(index), "http": { "paths": paths } }]);
            let spec = json!({ "rules": rules, "tls": [{}] });
            world.add("ingresses", json!({ "metadata": metadata, "spec": spec }));
        }
        let metadata = json!({ "namespace": "hepto-ingress", "name": "hepto-ingress-check" });
        let spec = json!({ "ingressClassName": "hepto-traefik", "rules": [{}] });
        world.add("ingresses", json!({ "metadata": metadata, "spec": spec }));
        let class = json!({ "metadata": { "name": "hepto-traefik" } });
        world.add("ingressclasses", class);
        world
    }

    /// Like [`World::new`], long after the last change.
    fn settled(sites: usize) -> World {
        let mut world = World::new(sites);
        world.expect_quiet(20);
        world.requests.clear();
        world.calls.clear();
        world
    }

    fn add(&mut self, kind: &'static str, object: Value) {
        self.objects.entry(kind).or_default().push(object);
    }

    fn object(&mut self, kind: &str, index: usize) -> &mut Value {
        &mut self.objects.get_mut(kind).unwrap()[index]
    }

    fn replace_pod(&mut self, site: usize, address: &str) {
        self.object("endpointslices", site)["endpoints"][0]["addresses"][0] = address.into();
    }

    fn fail(&mut self, nodes: &[&str], site: usize, failure: SiteFailure) {
        for node in nodes {
            self.failures.insert(((*node).into(), host(site)), failure);
        }
    }

    fn site(&self, index: usize) -> &Site {
        &self.inventory.sites[index]
    }

    fn call_nodes(&mut self) {
        for (node, call) in self.checks.requests(self.now) {
            let mut results = Vec::new();
            let is_rejected = self.rejecting.contains(&*node);
            for site in call.sites.iter().take_while(|_site| !is_rejected) {
                let key = (node.clone(), site.host.clone());
                results.push(Some(SiteResult {
                    failure: self.failures.get(&key).copied(),
                    age_s: None,
                }));
                self.requests.push((node.clone(), site.clone()));
            }
            self.calls.push(json!((&call, &results)).to_string().len());
            let response = (!is_rejected).then_some(results);
            self.checks.on_response(&node, &call, response, self.now);
        }
    }

    fn pass_minute(&mut self) {
        for _ in 0..TICKS_PER_MINUTE {
            self.now += TICK;
            self.call_nodes();
        }
        let mut scan = Scan::new(Vec::new(), &ScanState::default(), Timestamp(0));
        for (path, _) in Scan::COLLECTIONS {
            for object in self.objects.get(plural(path)).into_iter().flatten() {
                add(&mut scan, plural(path), object);
            }
        }
        scan.add_checks(&mut self.checks, self.now);
        self.inventory.advance(Seconds(60));
        (self.inventory, self.problems, _) = scan.finish(&self.inventory);
    }

    fn urgent(&self) -> Vec<&Diagnostic> {
        let problems = self.problems.iter();
        problems
            .filter(|problem| Problem::from(*problem).rules().is_urgent)
            .collect()
    }

    #[track_caller]
    fn expect_quiet(&mut self, minutes: u32) {
        for _ in 0..minutes {
            self.pass_minute();
            assert_eq!(self.problems, []);
        }
    }

    /// Any other problem is notified only after ten minutes.
    #[track_caller]
    fn expect_no_alert(&mut self, minutes: u32) {
        for _ in 0..minutes {
            self.pass_minute();
            assert!(self.urgent().is_empty(), "{:?}", self.problems);
        }
    }

    /// Returns the only problem, which must be notified within 14 minutes.
    #[track_caller]
    fn expect_alert(&mut self) -> Diagnostic {
        for _ in 0..14 {
            self.pass_minute();
            if !self.urgent().is_empty() {
                assert_eq!(self.problems.len(), 1, "{:?}", self.problems);
                return self.problems[0].clone();
            }
        }
        panic!("no alert: {:?}", self.problems);
    }
}

#[test]
fn each_failure_is_notified_in_time_with_its_cause() {
    for (failure, variant, text) in [
        (ERROR_500, "server_error", "HTTP status 500"),
        (ServerError { status: 502 }, "no_response", "status 502"),
        (Timeout, "no_response", "times out after 15"),
        (NoResponse, "no_response", "no valid response"),
        (NotAccepted, "not_accepted", "has not accepted"),
        (CertificateName, "certificate", "another name"),
        (CertificateDates, "certificate", "expired"),
        (CertificateUntrusted, "certificate", "untrusted"),
    ] {
        // At each phase of the interval, and with or without a change.
        for minutes in 0..20 {
            let mut world = World::settled(2);
            world.expect_quiet(minutes / 2);
            world.fail(&BOTH, 0, failure);
            if minutes % 2 == 1 {
                world.replace_pod(0, "10.42.2.3");
            }
            let problem = world.expect_alert();
            assert_eq!(problem.code(), Code::W_SITE_DOWN);
            assert_eq!(problem.details().variant.as_deref(), Some(variant));
            assert!(problem.message().contains(text), "{problem:?}");
            assert!(world.site(0).down_s.is_some() && world.site(1).down_s.is_none());
        }
    }
}

#[test]
fn broken_deployment_is_shown_at_once_and_is_one_alert_until_it_is_fixed() {
    let mut world = World::settled(1);
    world.fail(&BOTH, 0, ERROR_500);
    world.replace_pod(0, "10.42.2.3");
    world.expect_no_alert(2);
    let recent = Problem::from(&world.problems[0]);
    let lasting = Problem::from(&world.expect_alert());
    assert_eq!((&recent.what, &recent.fix), (&lasting.what, &lasting.fix));
    assert_eq!(recent.identity().unwrap(), lasting.identity().unwrap());
    assert!(lasting.fix.unwrap().contains("-n app00 logs service/web"));
    for _ in 0..300 {
        world.pass_minute();
        assert_eq!(world.urgent().len(), 1);
    }
    world.failures.clear();
    world.replace_pod(0, "10.42.2.4");
    world.pass_minute();
    world.expect_quiet(30);
}

#[test]
fn slow_start_after_a_deployment_or_a_reboot_is_no_alert() {
    for minutes in 0..10 {
        for is_reboot in [false, true] {
            let mut world = World::settled(1);
            world.expect_quiet(minutes);
            world.fail(&BOTH, 0, ERROR_500);
            if is_reboot {
                world.object("nodes", 1)["status"]["nodeInfo"]["bootID"] = "second".into();
            } else {
                world.replace_pod(0, "10.42.2.3");
            }
            world.expect_no_alert(7);
            world.failures.clear();
            world.expect_no_alert(1);
            world.expect_quiet(20);
        }
    }
}

#[test]
fn failures_before_and_after_a_long_gap_are_not_one_outage() {
    let mut world = World::settled(1);
    world.fail(&BOTH, 0, ERROR_500);
    world.replace_pod(0, "10.42.2.3");
    world.expect_no_alert(2);
    for status in ["False", "True"] {
        for node in [0, 2] {
            world.object("nodes", node)["status"]["conditions"][0]["status"] = status.into();
        }
        world.expect_no_alert(if status == "True" { 7 } else { 60 });
    }
    world.expect_alert();
}

#[test]
fn site_is_reported_while_other_homes_are_offline() {
    for offline in [0, 1, 2] {
        let mut world = World::settled(1);
        world.object("nodes", offline)["status"].take();
        world.fail(&BOTH, 0, ERROR_500);
        assert_eq!(world.expect_alert().code(), Code::W_SITE_DOWN);
    }
}

#[test]
fn failure_through_one_node_is_one_problem_of_that_node() {
    for count in [1, 40] {
        let mut world = World::settled(40);
        for site in 0..count {
            world.fail(&["venus"], site, Timeout);
        }
        let problem = world.expect_alert();
        assert_eq!(problem.details().variant.as_deref(), Some("others_work"));
        assert!(problem.message().contains("ingress node venus"));
        assert!(world.site(0).down_s.is_some(), "visitors use venus");
        // The names move to mars.
        *world.object("nodes", 0) = node("mars", Some("active"));
        *world.object("nodes", 2) = node("venus", Some("standby"));
        assert_eq!(world.expect_alert().code(), Code::W_INGRESS_SITES);
        assert_eq!(world.site(0).down_s, None);
    }
}

#[test]
fn only_ingress_node_is_one_problem_unless_the_applications_respond() {
    for (failure, problems) in [(Timeout, 1), (CertificateDates, 1), (ERROR_500, 39)] {
        let mut world = World::settled(40);
        *world.object("nodes", 0) = node("mars", None);
        for site in 1..40 {
            world.fail(&["venus"], site, failure);
        }
        for _ in 0..14 {
            world.pass_minute();
            assert!(world.problems.len() <= problems, "{:?}", world.problems);
        }
        assert_eq!(world.urgent().len(), problems);
        assert!(world.site(39).down_s.is_some());
    }
}

#[test]
fn recovery_that_one_node_sees_first_is_no_problem_of_the_other() {
    let mut world = World::settled(1);
    world.fail(&BOTH, 0, ERROR_500);
    world.expect_alert();
    world.failures.clear();
    world.rejecting.insert("venus");
    for _ in 0..20 {
        world.pass_minute();
        let mut codes = world.problems.iter().map(Diagnostic::code);
        assert!(codes.all(|code| code == Code::W_SITE_DOWN));
    }
    assert_eq!(world.site(0).down_s, None);
}

#[test]
fn node_without_traefik_is_replaced_and_without_any_the_sites_are_unchecked() {
    let mut world = World::settled(40);
    assert_eq!(world.site(0).checked_by.as_deref(), Some("venus"));
    world.rejecting.insert("venus");
    world.expect_quiet(30);
    assert_eq!(world.site(0).checked_by.as_deref(), Some("mars"));
    world.rejecting.insert("mars");
    world.expect_quiet(30);
    assert!(world.inventory.sites.iter().all(Site::is_unchecked));
    world.calls.clear();
    world.expect_quiet(60);
    assert!(world.calls.len() <= 12, "{} calls", world.calls.len());
}

#[test]
fn failure_stays_while_no_node_can_check_and_ends_with_ingress() {
    let mut world = World::settled(1);
    world.fail(&BOTH, 0, ERROR_500);
    world.expect_alert();
    world.rejecting.extend(BOTH);
    for _ in 0..60 {
        world.expect_alert();
    }
    world.objects.insert("nodes", vec![node("mars", None)]);
    world.expect_quiet(1);
    assert!(world.site(0).is_unchecked());
}

#[test]
fn forty_sites_take_one_call_and_one_head_request_each_in_ten_minutes() {
    let mut world = World::settled(40);
    // Deployments at different times do not split the rounds for good.
    for site in 0..10 {
        world.replace_pod(site, "10.42.2.3");
        world.expect_quiet(1);
    }
    world.expect_quiet(20);
    world.requests.clear();
    world.calls.clear();
    world.expect_quiet(100);
    assert_eq!((world.calls.len(), world.requests.len()), (10, 400));
    assert!(world.calls.iter().all(|bytes| *bytes < 3200));
    let mut requests = world.requests.iter();
    assert!(requests.all(|(node, site)| node == "venus" && !site.get));
}

#[test]
fn page_is_transferred_after_a_change_but_once_an_hour_or_within_the_node() {
    let mut world = World::settled(1);
    for minute in 0..120 {
        world.replace_pod(0, &format!("10.42.2.{minute}"));
        world.expect_quiet(1);
    }
    let gets = world.requests.iter().filter(|(_, site)| site.get);
    assert_eq!(gets.count(), 2);

    let metadata = json!({ "namespace": "app00", "name": "web" });
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    let spec = json!({ "nodeName": "venus" });
    let pod = json!({ "metadata": metadata, "spec": spec, "status": status });
    world.add("pods", pod);
    world.expect_quiet(1);
    world.requests.clear();
    world.expect_quiet(20);
    let methods: Vec<_> = world.requests.iter().map(|(_, site)| site.get).collect();
    assert_eq!(methods, [true, true]);
}

#[test]
fn failure_of_a_later_release_is_still_a_failure() {
    let json = r#"{"failure":{"kind":"later","detail":1},"more":2}"#;
    let result: SiteResult = serde_json::from_str(json).unwrap();
    assert_eq!(result.failure, Some(NoResponse));
}
