use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use hepto_ingress_failover::FamilyState::*;

use super::*;
use crate::Dns;
use crate::model::certificate_expiry::{Failure, Issuance};
use crate::model::node_status::{NodeStatus, Problem};

const EXPIRY: Timestamp = Timestamp(1_900_000_000);

fn node(name: &str, families: [(FamilyState, &str); 2], dns: DnsRole) -> IngressNode {
    let [ipv4, ipv6] = families.map(|(state, address)| ReachabilityStatus {
        address: address.parse().ok(),
        state,
        checked_by: None,
    });
    IngressNode {
        name: name.into(),
        uid: name.into(),
        is_master: name == "grumpy",
        is_ready: true,
        overlay_address: None,
        status: NodeStatus {
            ipv4,
            ipv6,
            dns,
            problems: Vec::new(),
        },
    }
}

fn host(host: &str, state: CertificateState) -> HostCertificate {
    let has_date = state <= CertificateState::Expired;
    HostCertificate {
        host: host.into(),
        ingress: "blog/web".into(),
        state,
        issuance: Issuance::default(),
        source: Default::default(),
        not_after: has_date.then_some(EXPIRY),
    }
}

fn records(entries: &[(&str, &str)]) -> Records {
    let parse = |text: &str| text.split(' ').filter_map(|ip| ip.parse().ok()).collect();
    let entries = entries.iter();
    entries
        .map(|(name, addresses)| ((*name).into(), parse(addresses)))
        .collect()
}

fn overview() -> Overview {
    let reachable = [(Reachable, "192.0.2.1"), (Reachable, "2001:db8::1")];
    let other_device = [(AnotherDeviceAnswers, "192.0.2.2"), (NoAddress, "")];
    let only_ipv4 = [(Reachable, "192.0.2.3"), (Unknown, "")];
    let mut nodes = vec![
        node("grumpy", reachable, DnsRole::Active),
        node("happy", other_device, DnsRole::Unavailable),
        node("sleepy", only_ipv4, DnsRole::Active),
        node("sneezy", only_ipv4, DnsRole::Active),
    ];
    nodes[1].status.problems.push(Problem {
        code: "W-PORT-CONFLICT".into(),
        message: "the router forwards TCP port 80 to another device".into(),
        fix: Some("remove that rule".into()),
        ..Problem::default()
    });
    nodes[2].is_ready = false;
    Overview {
        settings: Some(Settings {
            names: vec!["web.example.org".into()],
            dns: Some(Dns {
                provider: "url".into(),
                url: "https://dns.example/s3cret?key={token}".into(),
                ..Dns::default()
            }),
            ..Settings::default()
        }),
        pending: None,
        charts: Vec::new(),
        nodes,
        approved_agents: vec!["happy".into(), "sleepy".into()],
        hosts: vec![
            host("*.example.org", CertificateState::Valid),
            host("blog.example.org", CertificateState::Valid),
            host("new.example.org", CertificateState::Missing),
            host("old.example.org", CertificateState::Expiring),
        ],
    }
}

#[test]
fn status_names_each_cause() {
    let records = records(&[
        ("web.example.org", "192.0.2.1 2001:db8::1"),
        ("blog.example.org", "192.0.2.1 2001:db8::99"),
        ("new.example.org", ""),
        ("old.example.org", "192.0.2.3"),
    ]);
    let report = IngressReport::new(&overview(), &records);
    let json = serde_json::to_string(&report).expect("JSON");
    assert!(!json.contains("s3cret"));
    insta::assert_snapshot!(report.text());
}

#[test]
fn enable_and_disable_print_the_next_steps() {
    let mut overview = overview();
    overview.nodes = Vec::new();
    overview.hosts = Vec::new();
    overview.approved_agents.clear();
    let mut text = String::new();
    let mut enable = |overview: &Overview, changed| {
        let report = IngressReport::after_change(overview, changed);
        text += &format!("{}\n{}---\n", report.text(), report.next_steps());
    };
    enable(&overview, true);
    overview.nodes = vec![node("grumpy", [(Unknown, ""); 2], DnsRole::Unknown)];
    overview.settings = Some(Settings {
        existing_cert_manager: Some("Deployment cert-manager/cert-manager".into()),
        ..Settings::default()
    });
    overview.pending = Some(Pending::Chart("hepto-traefik"));
    enable(&overview, false);
    overview.settings = Some(Settings {
        existing_controller: Some("HelmChartConfig kube-system/traefik".into()),
        ..Settings::default()
    });
    overview.pending = None;
    enable(&overview, true);
    overview.settings = None;
    let report = IngressReport::after_change(&overview, true);
    insta::assert_snapshot!(text + &report.disabled_text() + &report.text());
}

#[test]
fn record_is_not_blamed_while_a_node_does_not_know_its_address() {
    let problem = |state| {
        let families = [(state, ""), (NoAddress, "")];
        let nodes = [node("grumpy", families, DnsRole::Unknown)];
        let addresses = [IpAddr::from([192, 0, 2, 1])];
        record_problem(&"a.org".into(), &addresses, &Settings::default(), &nodes)
    };
    assert!(problem(Unchecked).is_none());
    assert!(problem(NoAddress).is_some());
}

#[test]
fn status_shows_versions_errors_and_the_next_attempt() {
    let mut overview = overview();
    overview.nodes.truncate(1);
    overview.charts = vec![InstalledChart {
        chart: Chart::Traefik,
        version: "40.1.0".into(),
        image_tag: Some("v3.7.1".into()),
        default_version: Chart::Traefik.default_version(),
    }];
    overview.pending = Some(Pending::ReleaseFailed(
        Chart::Traefik,
        "invalid request".into(),
    ));
    overview.hosts[0].state = CertificateState::Untrusted;
    overview.hosts[1].issuance.is_from_previous_server = true;
    let time = UNIX_EPOCH + Duration::from_secs(EXPIRY.0);
    for (index, next_attempt) in [(2, Some(time)), (3, None)] {
        let error = "connection refused".into();
        overview.hosts[index].issuance.failure = Some(Failure {
            error,
            next_attempt,
        });
    }
    let text = IngressReport::new(&overview, &Records::new()).text();
    insta::assert_snapshot!(text.replace(Chart::Traefik.default_version(), "PIN"));
}
