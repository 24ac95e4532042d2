//! Replicas in different homes: by themselves, and as the guide has one ask for them. One home is dark, then the master's own.

use std::time::{Duration, Instant};

use hepto_tests::{Node, Router};
use serde_json::{Value, json};

use crate::PATIENCE;
use crate::cluster::{Cluster, eventually, json as get, reaches, ready, soon, within_limit};
use crate::pods::{self, Life};
use crate::report::Report;

/// What administrators read.
const GUIDE: &str = include_str!("../../docs/guide/applications.md");
/// The application of its examples.
const APP: &str = "blog";
/// Applications that ask for nothing but two pods.
const PLAIN: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Two minutes until a home counts as lost, one more until its pods leave.
const MOVED: Duration = Duration::from_secs(210);

/// Checks all of it.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars"]);
    let (near, near_home) = Router::lay(&cluster.lab, 2);
    let (far, far_home) = Router::lay(&cluster.lab, 3);
    let behind = [
        (&near_home, near.recipe(&cluster.lab, "venus")),
        (&near_home, near.second_recipe(&cluster.lab, "ceres")),
        (&far_home, far.recipe(&cluster.lab, "pluto")),
    ];
    for (home, recipe) in behind {
        cluster.add(home, recipe);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    all_ready(&cluster);
    let master = cluster.master();
    report.check(
        "each home is a zone, and two nodes of one home share it",
        || {
            let shared = || {
                let zones = zones(master)?;
                let is_right =
                    zones[0] != zones[1] && zones[1] == zones[2] && !zones[..3].contains(&zones[3]);
                let text = format!(
                    "mars {}, venus {}, ceres {}, pluto {}",
                    zones[0], zones[1], zones[2], zones[3]
                );
                if is_right { Ok(text) } else { Err(text) }
            };
            soon(PATIENCE, shared).map(|(text, _)| text)
        },
    );
    report.check(
        "of two replicas none share a home, for five applications that do not ask for it",
        || {
            pods::apply(master, &PLAIN.map(application))?;
            let apart = PLAIN.iter().map(|app| apart(master, app, &[]));
            Ok(apart.collect::<Result<Vec<_>, _>>()?.join("; "))
        },
    );
    report.check(
        "none share one that has asked as the guide says, after each of three new versions either",
        || {
            pods::apply(master, &[application(APP)])?;
            let mut before = settled(master, APP, &[])?;
            let mut homes = Vec::new();
            for version in 1..=3 {
                patch(master, "topologySpreadConstraints")?;
                let label = format!("{{\"spec\":{{\"template\":{{\"metadata\":{{\"labels\":{{\"version\":\"{version}\"}}}}}}}}}}");
                master.kubectl(&["patch", "deployment", APP, "--patch", &label])?;
                homes.push(apart(master, APP, &before)?);
                before = settled(master, APP, &before)?;
            }
            Ok(homes.join("; "))
        },
    );
    report.check("callers are led to the replica in their own home", || {
        pods::apply(master, &[service()])?;
        soon(PATIENCE, || led(master)).map(|(homes, _)| homes)
    });
    report.check("pods near a node are asked for as the guide says", || {
        soon(PATIENCE, || measured(master))?;
        let before = settled(master, APP, &[])?;
        patch(master, "round-trip-ms")?;
        apart(master, APP, &before)
    });
    report.check(
        "the home of one replica goes dark: the other runs on, and a third home gets a new one",
        || {
            let before = settled(master, APP, &[])?;
            let (router, lost) = match before.iter().any(|pod| pod.node == "pluto") {
                true => (&far, &["pluto"][..]),
                false => (&near, &["venus", "ceres"][..]),
            };
            router.lose("inet");
            let start = Instant::now();
            let is_lost = |pod: &Life| lost.contains(&pod.node.as_str());
            let (gone, kept): (Vec<Life>, Vec<Life>) = before.into_iter().partition(is_lost);
            let said = soon(MOVED, || replaced(master, &gone, &kept));
            let took = start.elapsed();
            router.regain("inet");
            let (said, _) = said?;
            Ok(format!("{said}, after {}", within_limit(took, MOVED)?))
        },
    );
    all_ready(&cluster);
    report.check(
        "the master's home is dark for four minutes: no pod elsewhere ends, then or later",
        || cut_off(&cluster),
    );
    cluster.stop(report);
}

/// Waits until all nodes are ready, by the cluster's word and their own.
fn all_ready(cluster: &Cluster) {
    eventually("all are Ready", || {
        let ready = ready(cluster.master())?;
        let are_all = ready.len() == cluster.nodes.len();
        are_all
            .then_some(())
            .ok_or_else(|| format!("Ready are {ready:?}\n{}", cluster.logs()))
    });
    cluster.nodes.iter().for_each(|node| reaches(node, "ready"));
}

/// The zones of mars, venus, ceres and pluto.
fn zones(master: &Node) -> Result<Vec<String>, String> {
    let names = ["mars", "venus", "ceres", "pluto"];
    names.iter().map(|name| zone(master, name)).collect()
}

fn zone(master: &Node, name: &str) -> Result<String, String> {
    let node = get(master, &["get", "node", name])?;
    let zone = node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str();
    Ok(zone.ok_or(format!("{name} has no zone"))?.to_owned())
}

/// Two pods that may run anywhere.
fn application(name: &str) -> Value {
    let mut pod = pods::pod("", None);
    let spec = pod["spec"].as_object_mut().expect("an object of ours");
    spec.remove("nodeName");
    let labels = json!({ "app": name });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": {
            "replicas": 2, "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": spec },
        },
    })
}

/// What leads to the application: to the pod in the caller's own home, if there is one.
fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": APP },
        "spec": {
            "selector": { "app": APP }, "ports": [{ "port": pods::PORT }], "trafficDistribution": "PreferSameZone",
        },
    })
}

/// The homes whose callers are led to each of the two pods: its own.
fn led(master: &Node) -> Result<String, String> {
    let selector = format!("kubernetes.io/service-name={APP}");
    let slices = get(master, &["get", "endpointslices", "--selector", &selector])?;
    let endpoints = slices["items"][0]["endpoints"].as_array();
    let endpoints = endpoints.ok_or_else(|| slices.to_string())?;
    let home = |endpoint: &Value| {
        let (zone, hint) = (&endpoint["zone"], &endpoint["hints"]["forZones"][0]["name"]);
        let zone = zone.as_str().filter(|_| hint == zone);
        zone.map(str::to_owned)
    };
    let homes: Option<Vec<String>> = endpoints.iter().map(home).collect();
    let homes = homes.filter(|homes| homes.len() == 2 && homes[0] != homes[1]);
    homes
        .map(|homes| homes.join(" and "))
        .ok_or_else(|| slices.to_string())
}

/// Changes the application by the guide's example that has this word; `grumpy` in it is the master.
fn patch(master: &Node, word: &str) -> Result<String, String> {
    let examples = GUIDE.split("```yaml\n").skip(1);
    let mut examples = examples.filter_map(|text| text.split("```").next());
    let example = examples.find(|text| text.contains(word));
    let example = example.ok_or(format!("the guide has no example with {word}"))?;
    let example = example.replace("grumpy", master.name());
    let file = pods::hand(master, "patch.yaml", &example)?;
    master.kubectl(&["patch", "deployment", APP, "--patch-file", &file])
}

/// The two pods of an application, once they run and none of those from before is left.
fn settled(master: &Node, app: &str, before: &[Life]) -> Result<Vec<Life>, String> {
    let pods = soon(PATIENCE, || {
        let pods = pods::of(master, app)?;
        let run = pods
            .iter()
            .all(|pod| !pod.addresses.is_empty() && !before.contains(pod));
        (pods.len() == 2 && run)
            .then_some(pods.clone())
            .ok_or_else(|| format!("{pods:?}"))
    });
    pods.map(|(pods, _)| pods)
}

/// The homes of an application's two pods, which are two.
fn apart(master: &Node, app: &str, before: &[Life]) -> Result<String, String> {
    let pods = settled(master, app, before)?;
    let zones = [zone(master, &pods[0].node)?, zone(master, &pods[1].node)?];
    let text = format!("{app} in {} and {}", zones[0], zones[1]);
    if zones[0] == zones[1] {
        Err(text)
    } else {
        Ok(text)
    }
}

/// Whether the master knows how far all others are.
fn measured(master: &Node) -> Result<(), String> {
    for name in ["mars", "venus", "ceres", "pluto"] {
        let node = get(master, &["get", "node", name])?;
        let labels = &node["metadata"]["labels"];
        let label = format!("round-trip-ms.hepto-node/{}", master.name());
        if labels[&label].is_null() {
            return Err(format!("{name}: {labels}"));
        }
    }
    Ok(())
}

/// Whether a new pod runs in place of the one that is gone, in a home of its own.
fn replaced(master: &Node, gone: &[Life], kept: &[Life]) -> Result<String, String> {
    let pods = pods::of(master, APP)?;
    let ([gone], [kept]) = (gone, kept) else {
        return Err(format!("not one of two is dark: {gone:?}, {kept:?}"));
    };
    if !pods.contains(kept) {
        return Err(format!("{kept:?} is not in {pods:?}"));
    }
    master.kubectl(&[
        "exec",
        &kept.name,
        "--",
        "/pod",
        "ask",
        &format!("127.0.0.1:{}", pods::PORT),
    ])?;
    let runs =
        |pod: &&Life| pod.name != gone.name && pod.name != kept.name && !pod.addresses.is_empty();
    let new = pods.iter().find(runs).ok_or_else(|| format!("{pods:?}"))?;
    let zones = [&gone.node, &kept.node, &new.node].map(|node| zone(master, node));
    let [dark, kept, new] = zones;
    let (dark, kept, new) = (dark?, kept?, new?);
    let text = format!("{dark} is dark, {kept} stays, {new} is new");
    if new == kept || new == dark {
        Err(text)
    } else {
        Ok(text)
    }
}

/// All pods that do not run in the master's home.
fn elsewhere(master: &Node) -> Result<Vec<Life>, String> {
    let mut pods = Vec::new();
    for app in PLAIN.iter().chain([&APP]) {
        pods.extend(pods::of(master, app)?);
    }
    pods.retain(|pod| pod.node != master.name());
    Ok(pods)
}

fn cut_off(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    // Pods that had to leave a dark home may still be ending.
    for app in PLAIN.iter().chain([&APP]) {
        settled(master, app, &[])?;
    }
    let before = elsewhere(master)?;
    let internet = &cluster.lab.internet;
    internet
        .cut(master.home())
        .map_err(|error| error.to_string())?;
    let start = Instant::now();
    let same = || {
        let now = elsewhere(master)?;
        let lost = before.iter().find(|pod| !now.contains(pod));
        lost.map_or(Ok(()), |lost| Err(format!("{lost:?} is not in {now:?}")))
    };
    let mut held = Ok(());
    while held.is_ok() && start.elapsed() < Duration::from_secs(240) {
        std::thread::sleep(Duration::from_secs(5));
        held = same();
    }
    internet
        .heal(master.home())
        .map_err(|error| error.to_string())?;
    held?;
    all_ready(cluster);
    let start = Instant::now();
    // What was to leave would do so a minute later.
    while start.elapsed() < Duration::from_secs(90) {
        std::thread::sleep(Duration::from_secs(5));
        same()?;
    }
    Ok(format!("{} pods", before.len()))
}
