//! Renders the page for nodes in every state. `scripts/browser.py` checks these pages in a browser.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hepto_base::Seconds;
use hepto_cluster_status::testing::{self, node};
use hepto_cluster_status::{ClusterStatus, NodeState};
use hepto_diagnostic::{Code, Diagnostic, diagnostic, text};

use super::*;
use crate::report::testing::{peer, sample, unreachable};
use crate::report::{Cause, SpanState, SpanStatus, UnreachableStatus};

type Sample = (&'static str, Status, Vec<PeerStatus>);

fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

pub(super) fn spans(spans: &[(SpanState, u64)]) -> Vec<SpanStatus> {
    let span = |&(state, quarters): &(SpanState, u64)| SpanStatus {
        state,
        for_s: Seconds(quarters * 900),
    };
    spans.iter().map(span).collect()
}

/// Returns peers with these names. The last one is offline.
fn sample_peers(names: &[&str]) -> (Vec<PeerStatus>, UnreachableStatus) {
    let delays = [8.4, 11.7, 23.1, 31.0, 9.2, 47.5, 18.3];
    let mut peers: Vec<PeerStatus> = names
        .iter()
        .zip(delays.iter().cycle())
        .map(|(name, delay)| PeerStatus {
            name: (*name).into(),
            rtt_ms: Some(*delay),
            loss_percent: Some(0.0),
            rx_bits_s: 130_000,
            tx_bits_s: 820_000,
            ..peer()
        })
        .collect();
    if let Some(relayed) = peers.get_mut(1) {
        relayed.relay = Some(names[0].into());
    }
    let offline = peers.last_mut().expect("at least one peer");
    offline.session = false;
    offline.relay = None;
    offline.rtt_ms = None;
    offline.loss_percent = None;
    let unreached = unreachable(&offline.name, 9 * 3600, Cause::PeerOffline);
    (peers, unreached)
}

/// Returns a healthy node with one offline peer.
fn healthy(names: &[&str]) -> (Status, Vec<PeerStatus>) {
    let (peers, unreached) = sample_peers(names);
    let mut status = sample();
    status.ready = true;
    status.uptime_s = Seconds(12 * 86_400);
    status.mesh.members = peers.len() + 1;
    status.mesh.reachable = peers.len();
    status.limits.memory_bytes.used = Some(1_900 << 20);
    status.limits.cpu_thousandths.used = Some(340);
    status.history = spans(&[
        (SpanState::Healthy, 60),
        (SpanState::Disconnected, 2),
        (SpanState::Healthy, 34),
    ]);
    let peer = &unreached.name;
    let time = minutes(9 * 60);
    status.problems = vec![diagnostic!(W_MESH_SILENT::everywhere, peer, time)];
    status.mesh.unreached = vec![unreached];
    (status, peers)
}

fn samples() -> Vec<Sample> {
    const SMALL: [&str; 4] = ["bashful", "happy", "sleepy", "dopey"];
    let changed = |change: fn(&mut Status, &mut Vec<PeerStatus>)| {
        let (mut status, mut peers) = healthy(&SMALL);
        change(&mut status, &mut peers);
        (status, peers)
    };
    let many: Vec<String> = (1..=30).map(|number| format!("home-{number}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let long = "the-old-computer-below-the-stairs-of-the-association-next-door1";
    let cases = [
        ("well", healthy(&SMALL)),
        ("many", healthy(&many)),
        ("long", healthy(&[long, "happy", long])),
        (
            "look",
            changed(|status, _| {
                let closed = diagnostic!(
                    W_MESH_CLOSED,
                    peer = "happy",
                    time = minutes(3 * 24 * 60),
                    port = 51820,
                    no_relay = text!(relay_unavailable),
                    enable_relay = text!(relay_enable_anywhere)
                );
                status.problems.insert(0, closed);
                let victim = text!(memory_victim_pod, pod = "default/nextcloud");
                status.problems.push(diagnostic!(
                    W_LIMITS_SHORT::pod_killed,
                    cause = text!(memory_pods_limit_exceeded, victim, limit = "3.0 GiB"),
                    kills = text!(memory_killed_once, time = minutes(4)),
                    add_memory = text!(memory_raise_limit)
                ));
            }),
        ),
        (
            "k3s-down",
            changed(|status, _| {
                status.ready = false;
                status.history = spans(&[
                    (SpanState::Off, 9),
                    (SpanState::Healthy, 80),
                    (SpanState::NotReady, 7),
                ]);
                let reason = "k3s exited: no space left on device";
                let backoff = diagnostic!(W_K3S_BACKOFF::waiting, reason);
                status
                    .problems
                    .insert(0, backoff.with_fix(text!(k3s_check_log)));
            }),
        ),
        (
            "alone",
            changed(|status, peers| {
                status.mesh.reachable = 1;
                status.mesh.unreached.clear();
                for peer in peers {
                    peer.session = false;
                    peer.relay = None;
                    peer.rtt_ms = None;
                    let isolated = unreachable(&peer.name, 2_400, Cause::Isolated);
                    status.mesh.unreached.push(isolated);
                }
                status.history = spans(&[(SpanState::Healthy, 93), (SpanState::Disconnected, 3)]);
                let peers = text!(isolation_peer, peer = "bashful", time = minutes(40));
                let alone = diagnostic!(W_MESH_ALONE::offline, peers);
                let message = text!(egress_no_response, message = alone.message_text());
                status.problems = vec![alone.with_message(message)];
            }),
        ),
        (
            "paused",
            changed(|status, _| {
                status.ready = false;
                status.limits.memory_bytes.used = None;
                status.limits.cpu_thousandths.used = None;
                status.history = spans(&[(SpanState::Healthy, 70), (SpanState::Paused, 26)]);
                let time = "2026-11-24T17:00:20Z";
                status.problems.push(diagnostic!(W_NODE_PAUSED, time));
            }),
        ),
        (
            "first",
            changed(|status, peers| {
                peers.clear();
                status.ready = false;
                status.starting = true;
                status.uptime_s = Seconds(40);
                status.mesh.members = 1;
                status.mesh.reachable = 1;
                status.history.clear();
                status.problems.clear();
            }),
        ),
    ];
    let cases = cases.into_iter();
    cases
        .map(|(name, (status, peers))| (name, status, peers))
        .collect()
}

/// Extracts the text that a screen reader would read, one line per element.
fn visible_text(html: &str) -> String {
    let (_, body) = html.split_once("<body>").expect("a body");
    let texts = body.split('<').filter_map(|part| part.split_once('>'));
    let texts = texts
        .map(|(_, text)| text.trim())
        .filter(|text| !text.is_empty());
    texts.map(|text| format!("{text}\n")).collect()
}

#[test]
fn page_text_in_every_state() {
    let mut text = String::new();
    for (name, status, peers) in samples().iter().filter(|(name, _, _)| *name != "many") {
        for language in Language::ALL {
            let html = html(status, peers, language);
            text += &format!("=== {name}, {}\n{}\n", language.name(), visible_text(&html));
        }
    }
    insta::assert_snapshot!(text);
}

#[test]
fn peer_input_is_escaped() {
    let malicious = "<script>alert(1)</script>\" onclick=\"x";
    let (mut status, mut peers) = healthy(&[malicious, malicious]);
    peers[0].relay = Some(malicious.into());
    status.node = malicious.into();
    status.cluster = malicious.into();
    status.version = malicious.into();
    status.mesh.unreached[0].reason = serde_json::from_value(malicious.into()).unwrap();
    status.problems = vec![
        Diagnostic::received(Code::received(malicious), malicious, Some(malicious)),
        diagnostic!(
            W_MESH_SILENT::everywhere,
            peer = format!("`{malicious}`"),
            time = minutes(1)
        ),
    ];
    for language in Language::ALL {
        let html = html(&status, &peers, language);
        assert!(
            !html.contains("<script") && !html.contains("\" onclick"),
            "{html}"
        );
        assert!(html.contains("&lt;script&gt;"));
    }
}

#[test]
fn zones_are_shown_in_each_language() {
    let (status, peers) = healthy(&["sleepy", "happy"]);
    for language in Language::ALL {
        let html = html(&status, &peers, language);
        assert!(html.contains(&fill(language.strings().in_zone, &[&"grumpy"])));
        assert!(html.contains("sleepy<small> zone attic</small>"), "{html}");
    }
}

/// Returns whether all tags are closed in the right order.
fn is_well_formed(html: &str) -> bool {
    let mut open = Vec::new();
    let tags = html
        .split('<')
        .skip(2)
        .filter_map(|part| part.split('>').next());
    for tag in tags {
        match (tag.strip_prefix('/'), tag.split(' ').next()) {
            (Some(end), _) if open.pop() != Some(end) => return false,
            (None, Some(name)) if !["meta", "link"].contains(&name) => open.push(name),
            _ => {}
        }
    }
    open.is_empty()
}

/// If `HEPTO_WRITE_PAGES` names a directory, also writes the pages and their CSP there.
#[test]
fn every_page_is_well_formed() {
    let dir = std::env::var_os("HEPTO_WRITE_PAGES");
    let write = |name: &str, text: &str| {
        let path = dir.as_ref().map(|dir| Path::new(dir).join(name));
        path.map(|path| fs::write(path, text).expect("writable directory"))
    };
    for language in Language::ALL {
        let nodes = samples()
            .into_iter()
            .map(|(name, status, peers)| (name, html(&status, &peers, language)));
        let clusters = cluster_samples()
            .into_iter()
            .map(|(name, status)| (name, cluster::html(&status, language)));
        for (name, html) in nodes.chain(clusters) {
            assert!(is_well_formed(&html), "{html}");
            write(&format!("{name}.{}.html", language.code()), &html);
        }
    }
    write("policy", &CONTENT_SECURITY_POLICY);
}

fn cluster_samples() -> Vec<(&'static str, ClusterStatus)> {
    let with = |count: usize, prefix: &str| {
        let more = (4..=count).map(|number| node(&format!("{prefix}-{number:02}")));
        let mut all = [testing::nodes(), more.collect()].concat();
        all[0].state = NodeState::Offline;
        all[0].offline_s = Some(Seconds(1500));
        all[0].summary_age_s = Some(Seconds(1600));
        let late = diagnostic!(
            W_VOLUME_LATE::none,
            node = "happy",
            volume = "blog/data",
            primary = "grumpy"
        );
        testing::summary(&mut all[1]).problems.push((&late).into());
        for node in &mut all {
            testing::summary(node).unreachable.push("grumpy".into());
        }
        testing::summary(&mut all[3])
            .relays
            .insert("happy".into(), "sleepy".into());
        let last = all[count - 1].name.clone();
        testing::summary(&mut all[2]).unreachable.push(last);
        testing::summary(&mut all[3]).paused = true;
        all[4].state = NodeState::OlderRelease;
        all[4].summary = None;
        let site = &mut testing::inventory(&mut all).sites[1];
        site.down_s = Some(Seconds(90));
        site.certificate = Some("expiring".into());
        all
    };
    let long = "the-old-computer-below-the-stairs-of-the-association-next";
    let cases = [
        ("cluster-healthy", testing::nodes()),
        ("cluster-outage", with(5, "home")),
        ("cluster-new", vec![node("happy")]),
        ("cluster-long", with(8, long)),
        ("cluster-large", with(50, "home")),
        ("cluster-applications", testing::forty_applications()),
    ];
    cases
        .map(|(name, nodes)| (name, ClusterStatus::new("acides", "happy", nodes)))
        .into()
}

#[test]
fn cluster_text_during_an_outage() {
    let (_, status) = &cluster_samples()[1];
    let pages = Language::ALL.map(|language| visible_text(&cluster::html(status, language)));
    insta::assert_snapshot!(format!("{}\n{}", status.text(), pages.join("\n")));
}

#[test]
fn every_string_on_the_cluster_page_is_escaped() {
    fn append_markup(value: &mut serde_json::Value) {
        match value {
            serde_json::Value::String(text) => *text += "`<script>`\" onclick=\"x",
            serde_json::Value::Array(items) => items.iter_mut().for_each(append_markup),
            serde_json::Value::Object(fields) => fields.values_mut().for_each(append_markup),
            _ => {}
        }
    }
    let mut status = serde_json::to_value(&cluster_samples()[1].1).unwrap();
    append_markup(&mut status);
    let status = serde_json::from_value(status).unwrap();
    for html in Language::ALL.map(|language| cluster::html(&status, language)) {
        assert!(!html.contains("<script") && !html.contains("\" onclick"));
        assert!(html.contains("&lt;script&gt;") && is_well_formed(&html));
    }
}
