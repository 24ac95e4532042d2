use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::survey::Peer;

const THREE: &str = "mars venus pluto";

fn names(text: &str) -> Vec<NodeName> {
    text.split_whitespace()
        .map(|name| name.parse().expect("a name"))
        .collect()
}

/// A healthy cluster, as mars sees it.
fn cluster(masters: &str) -> Survey {
    let masters = names(masters);
    let node = |name: NodeName| {
        let state = NodeState {
            running: masters.clone(),
            is_master: masters.contains(&name),
            has_etcd: masters.contains(&name) && masters.len() > 1,
            is_ready: true,
            has_consent: true,
            ..NodeState::default()
        };
        (name, Peer::Online(Box::new(state)))
    };
    Survey {
        own: names("mars").remove(0),
        nodes: names("mars venus pluto ceres")
            .into_iter()
            .map(node)
            .collect(),
        masters,
        k3s_versions: BTreeMap::new(),
        ingress: BTreeSet::new(),
        announced: BTreeSet::new(),
    }
}

fn state<'a>(survey: &'a mut Survey, node: &str) -> &'a mut NodeState {
    match survey.nodes.get_mut(node) {
        Some(Peer::Online(state)) => state,
        _ => panic!("{node} is not online"),
    }
}

fn set(survey: &mut Survey, node: &str, peer: Peer) {
    survey.nodes.insert(names(node).remove(0), peer);
}

fn refusal(survey: &Survey, masters: &str) -> &'static str {
    check(survey, &names(masters))
        .err()
        .map_or("", |error| error.code().as_str())
}

#[test]
fn promotion_needs_consent_and_capable_nodes() {
    let mut survey = cluster("mars");
    set(&mut survey, "ceres", Peer::Offline);
    assert_eq!(refusal(&survey, THREE), "");
    assert_eq!(refusal(&survey, "mars ceres"), "E-MASTERS-CANDIDATE");
    assert_eq!(refusal(&survey, "mars juno"), "E-MASTERS-CANDIDATE");
    state(&mut survey, "pluto").has_consent = false;
    assert_eq!(refusal(&survey, THREE), "E-MASTERS-CONSENT");
    for (node, version) in [("mars", "v1.35.1+k3s1"), ("venus", "v1.34.1+k3s1")] {
        survey.k3s_versions.insert(node.into(), version.into());
    }
    assert_eq!(refusal(&survey, "mars venus"), "E-MASTERS-CANDIDATE");
    set(&mut survey, "ceres", Peer::OldRelease);
    assert_eq!(refusal(&survey, THREE), "E-MASTERS-OLD-RELEASE");
    assert_eq!(refusal(&cluster("venus"), THREE), "E-MASTERS-AGENT");
}

#[test]
fn change_that_risks_quorum_is_refused() {
    let mut survey = cluster(THREE);
    set(&mut survey, "pluto", Peer::Offline);
    for masters in ["mars pluto", "pluto", "mars venus pluto ceres"] {
        assert_eq!(refusal(&survey, masters), "E-MASTERS-QUORUM");
    }
    for masters in ["mars venus", "mars", "venus"] {
        assert_eq!(refusal(&survey, masters), "");
    }
    assert_eq!(refusal(&survey, ""), "E-MASTERS-COUNT");
    assert_eq!(refusal(&survey, "ceres"), "E-MASTERS-COUNT");
    state(&mut survey, "mars").is_ready = false;
    assert_eq!(refusal(&survey, "mars"), "E-MASTERS-QUORUM");
}

#[test]
fn unfinished_promotion_can_be_continued_or_cancelled() {
    let mut survey = cluster(THREE);
    for node in names(THREE) {
        state(&mut survey, &node).has_etcd = false;
    }
    assert_eq!(refusal(&survey, THREE), "");
    assert_eq!(refusal(&survey, "mars"), "");
    assert_eq!(refusal(&survey, "venus"), "E-MASTERS-QUORUM");
    assert_eq!(pending(&survey, &survey, &names(THREE)).len(), 3);
}

#[test]
fn demotion_waits_until_the_master_has_left() {
    let mut now = cluster("mars");
    set(&mut now, "ceres", Peer::Offline);
    assert!(pending(&cluster(THREE), &now, &names("mars")).is_empty());
    state(&mut now, "venus").has_etcd = true;
    assert_eq!(pending(&now, &now, &names("mars")), ["venus leaves etcd"]);
}

#[test]
fn plan_warns_of_two_voters_and_of_websites() {
    let plan = describe(&cluster("mars"), &names(THREE)).concat();
    assert!(plan.contains("While there are two"), "{plan}");
    let mut survey = cluster(THREE);
    survey.ingress.insert("pluto".into());
    let warns = |masters| {
        describe(&survey, &names(masters))
            .concat()
            .contains("websites")
    };
    assert!(warns("mars venus") && !warns("mars pluto"));
}

#[test]
fn masters_that_do_not_serve_can_be_demoted_one_by_one() {
    let mut survey = cluster("mars venus pluto ceres");
    set(&mut survey, "pluto", Peer::Offline);
    state(&mut survey, "ceres").is_ready = false;
    assert_eq!(refusal(&survey, "mars venus ceres"), "");
    assert_eq!(refusal(&survey, "mars venus pluto"), "");
    assert_eq!(refusal(&survey, "mars pluto ceres"), "E-MASTERS-QUORUM");
}
