//! Renaming nodes, namespaces and claims to any words of the message catalog changes neither the
//! groups nor the alerts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hepto_cluster_status::NodeState;

use super::*;

/// The master, a healthy node and an offline one.
const NODE_COUNT: usize = 3;
/// The first has a pod on the offline node, the second is muted, and the third has a failed disk.
const NAMESPACE_COUNT: usize = 6;
/// The names of one cluster are taken from the words at these distances.
const STRIDE: usize = 101;

/// Problems by their index, which does not depend on the names.
#[derive(Debug, PartialEq)]
struct Outcome {
    /// The code of each headline, with its members and its consequences.
    groups: BTreeSet<(String, Vec<usize>, Vec<usize>)>,
    alerts: Vec<usize>,
    paragraphs: usize,
}

/// Returns the words of the English messages that are valid as names.
fn catalog_words() -> Vec<String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../hepto-diagnostic/catalog");
    let mut words = BTreeSet::new();
    for entry in fs::read_dir(directory).unwrap() {
        let file = fs::read_to_string(entry.unwrap().path()).unwrap();
        for line in file.lines() {
            if line.starts_with("message = ") || line.starts_with("en = ") {
                let all = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
                let names = all.map(|word| word.trim_matches('-').to_lowercase());
                words.extend(names.filter(|name| !name.is_empty()));
            }
        }
    }
    words.into_iter().collect()
}

/// Returns problems that are consequences, members of a group, muted, and none of these.
fn problems(nodes: &[&str], namespaces: &[&str], claim: &str) -> Vec<Problem> {
    let [primary, healthy, offline] = nodes.try_into().unwrap();
    let age = Duration::from_hours(5);
    let error = "timed out";
    let applications = namespaces[2];
    let mut problems = vec![
        diagnostic!(
            E_VOLUME_DISK::failed,
            disk = "/srv",
            node = healthy,
            error,
            applications,
            impact = text!(volume_disk_impact, applications),
            recovery = Text::verbatim("")
        ),
        diagnostic!(W_NOTIFY_SYNC, node = offline, error),
        diagnostic!(
            W_VOLUME_CAPACITY,
            node = healthy,
            applications,
            application = ""
        ),
        diagnostic!(W_PULL_LATE, age),
    ];
    for &namespace in namespaces {
        let application = namespace;
        let volume = format!("{namespace}/{claim}");
        let host = format!("{namespace}.example");
        let cause = text!(cause_not_ready, container = namespace);
        problems.extend([
            diagnostic!(W_VOLUME_LATE::old, volume, primary, node = offline, age),
            diagnostic!(W_VOLUME_LATE::old, volume, primary, node = healthy, age),
            diagnostic!(
                W_VOLUME_DEGRADED::failed,
                volume,
                primary,
                node = healthy,
                error
            ),
            diagnostic!(W_VOLUME_DIVERGED, volume, node = healthy, selector = volume),
            diagnostic!(
                W_VOLUME_NOT_READY,
                application,
                operation = "restore",
                cause = error
            ),
            diagnostic!(
                W_WORKLOAD_CRASHING::not_recovered,
                namespace,
                name = claim,
                cause
            ),
            diagnostic!(
                W_SITE_DOWN::no_pod,
                host,
                namespace,
                service = claim,
                kind = "Ingress"
            ),
        ]);
    }
    problems.iter().map(Problem::from).collect()
}

fn outcome(nodes: &[&str], namespaces: &[&str], claim: &str) -> Outcome {
    let problems = problems(nodes, namespaces, claim);
    let mut members: Vec<Node> = nodes.iter().copied().map(testing::node).collect();
    members[0].master = true;
    members[2].state = NodeState::Offline;
    testing::summary(&mut members[0]).problems = problems.clone();
    let application = |(index, namespace): (usize, &&str)| Application {
        namespace: namespace.to_string(),
        nodes: [nodes[if index == 0 { 2 } else { 0 }].into()].into(),
        ..Application::default()
    };
    testing::inventory(&mut members).applications =
        namespaces.iter().enumerate().map(application).collect();
    let status = ClusterStatus::new("acides", nodes[0], members);

    let index = |problem: &Problem| problems.iter().position(|own| own.what == problem.what);
    let indexes = |set: &[&Problem]| set.iter().copied().filter_map(index).collect();
    let groups = status.groups().into_iter().map(|group| {
        let code = group.headline.code;
        (code, indexes(&group.members), indexes(&group.consequences))
    });
    let groups = groups.collect();

    let (notifier, message) = notify(status, namespaces[1]);
    let alerts = notifier.state.alerts.0.values();
    let mut alerts: Vec<usize> = alerts
        .flat_map(|alert| &alert.problem)
        .filter_map(index)
        .collect();
    alerts.sort();
    Outcome {
        groups,
        alerts,
        paragraphs: message.body.split("\n\n").count(),
    }
}

/// Returns the master's state after it has sent its first message, and that message.
fn notify(status: ClusterStatus, muted: &str) -> (Notifier, crate::Message) {
    let master = status.node.clone();
    let mut notifier = Notifier::new(master.clone(), vec![master], Vec::new());
    for node in &status.nodes {
        let reachability = match node.state {
            NodeState::Offline => Reachability::Offline,
            _ => Reachability::Online,
        };
        let member = (node.name.clone(), reachability);
        notifier.inputs.members.insert(node.name.clone(), member);
    }
    notifier.inputs.status = status;
    notifier.set_settings(Settings {
        version: 1,
        targets: vec![target("ntfy")],
        ..Settings::default()
    });
    let start = Timestamp::EPOCH;
    let day = Duration::from_mins(DAY);
    let mutes = &mut notifier.state.mutes;
    mutes.set(muted, day, &notifier.inputs, start).unwrap();
    notifier.poll(start);
    let mut actions = notifier.poll(start + Duration::from_mins(12)).into_iter();
    let message = actions.find_map(|action| match action {
        Action::Deliver(delivery) => Some(delivery.message),
        _ => None,
    });
    (notifier, message.unwrap())
}

#[test]
fn names_from_the_catalog_change_neither_groups_nor_alerts() {
    let namespaces = ["ns0", "ns1", "ns2", "ns3", "ns4", "ns5"];
    let expected = outcome(&["node0", "node1", "node2"], &namespaces, "claim0");
    // The outage, the failed disk and the mute hide the other 20 problems.
    assert_eq!(expected.alerts.len(), 26, "{expected:?}");
    assert_eq!(expected.groups.len(), 8, "{expected:?}");

    let words = catalog_words();
    assert!(words.len() > STRIDE * (NODE_COUNT + NAMESPACE_COUNT));
    // Each word takes each place. The offline node, its application and the claim share one.
    for start in 0..words.len() {
        let word = |place: usize| words[(start + place * STRIDE) % words.len()].as_str();
        let nodes = [word(NAMESPACE_COUNT), word(NAMESPACE_COUNT + 1), word(0)];
        let namespaces: [&str; NAMESPACE_COUNT] = std::array::from_fn(word);
        let actual = outcome(&nodes, &namespaces, word(0));
        assert_eq!(actual, expected, "{nodes:?} {namespaces:?}");
    }
}
