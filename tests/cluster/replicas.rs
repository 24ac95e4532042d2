//! Replicas spread across homes, by default and with the settings from the guide. Then one home
//! goes offline, and finally the master's.

use std::time::{Duration, Instant};

use hepto_tests::{Node, Router, ensure};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::check::{retry, seconds, verdict, wait_for};
use crate::cluster::Cluster;
use crate::objects::{deployment_of, get};
use crate::pods::{self, PodState};
use crate::report::Report;

const SPREAD_PATCH: &str = include_str!("../../examples/spread-replicas.yaml");
const LATENCY_PATCH: &str = include_str!("../../examples/near-a-node.yaml");
/// The application in the guide's examples.
const APP: &str = "blog";
/// Applications with two replicas and no scheduling constraints.
const PLAIN: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars"]);
    let (near, near_home) = Router::create(&cluster.lab, 2);
    let (far, far_home) = Router::create(&cluster.lab, 3);
    let behind_nat = [
        (&near_home, near.spec(&cluster.lab, "venus")),
        (&near_home, near.second_spec(&cluster.lab, "ceres")),
        (&far_home, far.spec(&cluster.lab, "pluto")),
    ];
    for (home, spec) in behind_nat {
        cluster.add(home, spec);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let master = cluster.master();
    report.check(
        "each home is a zone, and two nodes of one home share it",
        || {
            let shared = || {
                let zones = zones(master)?;
                let is_correct =
                    zones[0] != zones[1] && zones[1] == zones[2] && !zones[..3].contains(&zones[3]);
                let text = format!(
                    "mars {}, venus {}, ceres {}, pluto {}",
                    zones[0], zones[1], zones[2], zones[3]
                );
                verdict(is_correct, text)
            };
            wait_for(shared)
        },
    );
    report.check(
        "by default, the two replicas of each of five applications are in different homes",
        || {
            pods::apply(master, &PLAIN.map(application))?;
            let spread = PLAIN.iter().map(|app| check_spread(master, app, &[]));
            Ok(spread.collect::<Result<Vec<_>, _>>()?.join("; "))
        },
    );
    report.check(
        "with the guide's spread constraint, they stay in different homes through three rollouts",
        || {
            pods::apply(master, &[application(APP)])?;
            let mut before = wait_for_replicas(master, APP, &[])?;
            let mut homes = Vec::new();
            for version in 1..=3 {
                patch(master, SPREAD_PATCH)?;
                let label = format!("{{\"spec\":{{\"template\":{{\"metadata\":{{\"labels\":{{\"version\":\"{version}\"}}}}}}}}}}");
                master.kubectl(&["patch", "deployment", APP, "--patch", &label])?;
                homes.push(check_spread(master, APP, &before)?);
                before = wait_for_replicas(master, APP, &before)?;
            }
            Ok(homes.join("; "))
        },
    );
    report.check(
        "clients are routed to the replica in their own home",
        || {
            pods::apply(master, &[service()])?;
            wait_for(|| check_zone_hints(master))
        },
    );
    report.check("the guide's example schedules pods near a node", || {
        wait_for(|| check_latency_labels(master))?;
        let before = wait_for_replicas(master, APP, &[])?;
        patch(master, LATENCY_PATCH)?;
        check_spread(master, APP, &before)
    });
    report.check(
        "the home of one replica goes offline: the other keeps running, and a third home gets a new one",
        || {
            let before = wait_for_replicas(master, APP, &[])?;
            let (router, lost) = if before.iter().any(|pod| pod.node == "pluto") {
                (&far, &["pluto"][..])
            } else {
                (&near, &["venus", "ceres"][..])
            };
            router.drop_family("inet");
            let start = Instant::now();
            let is_lost = |pod: &PodState| lost.contains(&pod.node.as_str());
            let (gone, kept): (Vec<PodState>, Vec<PodState>) = before.into_iter().partition(is_lost);
            // It takes two minutes until the node counts as lost, and one more until the eviction.
            let output = retry(TIMEOUT, || check_replaced(master, &gone, &kept));
            let took = start.elapsed();
            router.restore_family("inet");
            let (output, _) = output?;
            Ok(format!("{output}, after {}", seconds(took)))
        },
    );
    cluster.wait_until_ready();
    report.check(
        "the master's home is offline for four minutes: no pod elsewhere is evicted, then or later",
        || disconnect_master(&cluster),
    );
    cluster.stop(report);
}

/// Returns the zones of mars, venus, ceres and pluto.
fn zones(master: &Node) -> Result<Vec<String>, String> {
    let names = ["mars", "venus", "ceres", "pluto"];
    names.iter().map(|name| zone(master, name)).collect()
}

fn zone(master: &Node, name: &str) -> Result<String, String> {
    let node = get(master, &format!("node {name}"))?;
    let zone = node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str();
    Ok(zone.ok_or(format!("{name} has no zone"))?.to_owned())
}

/// Builds a Deployment with two replicas that can run anywhere.
fn application(name: &str) -> Value {
    deployment_of(name, 2, &pods::spec())
}

/// Builds a Service that prefers the pod in the client's home.
fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": APP },
        "spec": {
            "selector": { "app": APP }, "ports": [{ "port": pods::PORT }], "trafficDistribution": "PreferSameZone",
        },
    })
}

/// Checks that each of the two endpoints is hinted for its own zone. Returns the zones.
fn check_zone_hints(master: &Node) -> Result<String, String> {
    let selector = format!("kubernetes.io/service-name={APP}");
    let slices = get(master, &format!("endpointslices --selector {selector}"))?;
    let endpoints = slices["items"][0]["endpoints"].as_array();
    let endpoints = endpoints.ok_or_else(|| slices.to_string())?;
    let home = |endpoint: &Value| {
        let zone = &endpoint["zone"];
        let hint = &endpoint["hints"]["forZones"][0]["name"];
        if hint != zone {
            return None;
        }
        zone.as_str().map(str::to_owned)
    };
    let homes: Option<Vec<String>> = endpoints.iter().map(home).collect();
    let homes = homes.filter(|homes| homes.len() == 2 && homes[0] != homes[1]);
    homes
        .map(|homes| homes.join(" and "))
        .ok_or_else(|| slices.to_string())
}

/// Patches the application with an example. The master replaces `grumpy` in it.
fn patch(master: &Node, example: &str) -> Result<String, String> {
    let example = example.replace("grumpy", master.name());
    let file = pods::write_file(master, "patch.yaml", &example)?;
    master.kubectl(&["patch", "deployment", APP, "--patch-file", &file])
}

/// Waits until both pods of an application run and none from `before` is left.
fn wait_for_replicas(
    master: &Node,
    app: &str,
    before: &[PodState],
) -> Result<Vec<PodState>, String> {
    wait_for(|| {
        let pods = pods::of_app(master, app)?;
        let are_running = pods
            .iter()
            .all(|pod| !pod.addresses.is_empty() && !before.contains(pod));
        ensure(pods.len() == 2 && are_running, format!("{pods:?}")).map(|()| pods)
    })
}

/// Checks that the two pods of an application are in different homes.
fn check_spread(master: &Node, app: &str, before: &[PodState]) -> Result<String, String> {
    let pods = wait_for_replicas(master, app, before)?;
    let zones = [zone(master, &pods[0].node)?, zone(master, &pods[1].node)?];
    let text = format!("{app} in {} and {}", zones[0], zones[1]);
    verdict(zones[0] != zones[1], text)
}

/// Checks that every node has a label with its round-trip time to the master.
fn check_latency_labels(master: &Node) -> Result<(), String> {
    for name in ["mars", "venus", "ceres", "pluto"] {
        let node = get(master, &format!("node {name}"))?;
        let labels = &node["metadata"]["labels"];
        let label = format!("round-trip-ms.hepto-node/{}", master.name());
        if labels[&label].is_null() {
            return Err(format!("{name}: {labels}"));
        }
    }
    Ok(())
}

/// Checks that a new pod in a third home has replaced the lost one.
fn check_replaced(master: &Node, gone: &[PodState], kept: &[PodState]) -> Result<String, String> {
    let pods = pods::of_app(master, APP)?;
    let ([gone], [kept]) = (gone, kept) else {
        return Err(format!(
            "expected one of two replicas offline: {gone:?}, {kept:?}"
        ));
    };
    ensure(pods.contains(kept), format!("{kept:?} is not in {pods:?}"))?;
    let server = format!("127.0.0.1:{}", pods::PORT);
    master.kubectl(&["exec", &kept.name, "--", "/pod", "ask", &server])?;
    let is_new = |pod: &&PodState| {
        pod.name != gone.name && pod.name != kept.name && !pod.addresses.is_empty()
    };
    let new = pods
        .iter()
        .find(is_new)
        .ok_or_else(|| format!("{pods:?}"))?;
    let zones = [&gone.node, &kept.node, &new.node].map(|node| zone(master, node));
    let [offline, kept, new] = zones;
    let offline = offline?;
    let kept = kept?;
    let new = new?;
    let text = format!("{offline} is offline, {kept} stays, {new} is new");
    verdict(new != kept && new != offline, text)
}

/// Returns all pods outside the master's home.
fn remote_pods(master: &Node) -> Result<Vec<PodState>, String> {
    let mut pods = Vec::new();
    for app in PLAIN.iter().chain([&APP]) {
        pods.extend(pods::of_app(master, app)?);
    }
    pods.retain(|pod| pod.node != master.name());
    Ok(pods)
}

fn disconnect_master(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    // Pods evicted from the offline home may still be terminating.
    for app in PLAIN.iter().chain([&APP]) {
        wait_for_replicas(master, app, &[])?;
    }
    let before = remote_pods(master)?;
    cluster.disconnect(master);
    let start = Instant::now();
    let check_unchanged = || pods::check_unchanged(&before, &remote_pods(master)?);
    let mut result = Ok(());
    while result.is_ok() && start.elapsed() < Duration::from_secs(240) {
        std::thread::sleep(Duration::from_secs(5));
        result = check_unchanged();
    }
    cluster.reconnect(master);
    result?;
    cluster.wait_until_ready();
    let start = Instant::now();
    // A pending eviction would happen within a minute.
    while start.elapsed() < Duration::from_secs(90) {
        std::thread::sleep(Duration::from_secs(5));
        check_unchanged()?;
    }
    Ok(format!("{} pods", before.len()))
}
