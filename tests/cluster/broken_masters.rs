//! Changes of masters while a machine is broken. Each row reports the API's downtime.

mod new_keys;
mod site;

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, Webhook};
use serde_json::{Value, json};

pub use self::new_keys::check as after_new_keys;
use self::site::Site;
use crate::TIMEOUT;
use crate::check::{eventually, seconds_since};
use crate::cluster::Cluster;
use crate::etcd::EtcdMetrics;
use crate::node::{data_dir, generate_operator_key, set_config, wait_for_state};
use crate::objects::{elements, get, kubectl};
use crate::pods;
use crate::report::Report;

const NODES: [&str; 4] = ["mars", "venus", "pluto", "ceres"];
const MINUTE: Duration = Duration::from_secs(60);
const UNUSED_ADD_ONS: &str = "--disable=traefik,servicelb,metrics-server";

/// Creates four nodes, of which the last stays an agent.
fn create(masters: &[&str]) -> Cluster {
    let recipient = generate_operator_key();
    Cluster::with_masters(&NODES, masters, |spec| {
        if spec.name != "mars" && !masters.contains(&spec.name.as_str()) {
            return spec;
        }
        spec.with("snapshot", &recipient)
            .with("snapshot", "agents = 3")
            .with("k3s", &format!("args = [{UNUSED_ADD_ONS:?}]"))
    })
}

/// Runs the rows in one cluster. Each starts with the masters that the one before has left.
pub fn check(report: &mut Report) {
    let mut cluster = create(&[]);
    cluster.start(report);
    let site = Site::deploy(&cluster);
    let webhook = Webhook::start(&cluster.lab);
    let add = ["notify", "add", &webhook.url, "--no-test", "--yes"];
    cluster.master().run(&add).success();
    type Row = fn(&mut Cluster, &Site) -> Result<String>;
    let rows: [(&str, Row); 6] = [
        ("an object of 1.7 MB: the plan refuses", large_object),
        ("the migration fails: SQLite again", failed_migration),
        ("the first promotion keeps the revisions", first_promotion),
        ("a paused master is demoted", demote_paused),
        ("a master without data is demoted", demote_emptied),
        (
            "the first master is demoted, and switched off",
            demote_first,
        ),
    ];
    for (what, row) in rows {
        report.scenario(what, || row(&mut cluster, &site));
    }
    report.scenario("the second voter loses power", || {
        power_cut(&mut cluster, &site, &webhook)
    });
    for node in &mut cluster.nodes {
        if !node.is_started() {
            node.start();
        }
    }
    report.step("both return as agents", || {
        wait_until_agent(cluster.node("mars"))?;
        wait_until_agent(cluster.node("pluto"))
    });
    cluster.stop(report);
}

/// Runs a subcommand of `master` without a prompt, and returns its output.
fn master(node: &Node, command: &str) -> Result<String> {
    let words = command.split(' ').chain(["--yes"]);
    let outcome = node.run(&["master"].into_iter().chain(words).collect::<Vec<_>>());
    println!("{}$ master {command}\n{}", node.name(), outcome.text);
    ensure!(outcome.code == 0, outcome.text);
    Ok(outcome.text)
}

/// Has the owners consent, and waits until the plan accepts the command.
fn consent(cluster: &Cluster, on: &Node, command: &str) -> Result<String> {
    for name in command.split(' ').skip(1) {
        master(cluster.node(name), "accept")?;
    }
    eventually(|| master(on, &format!("{command} --dry-run")))
}

/// Checks etcd's voters, as a master's status reports them.
fn check_voters(node: &Node, expected: &[&str]) -> Result<()> {
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    let voters = node.status().map_err(Error::msg)?["voters"].take();
    ensure!(voters == json!(expected), "the voters are {voters}");
    Ok(())
}

fn problem(node: &Node, code: &str) -> Result<Value> {
    let problems = node.status().map_err(Error::msg)?["problems"].take();
    let found = elements(&problems).find(|problem| problem["code"] == code);
    found.cloned().with_context(|| problems.to_string())
}

fn wait_until_agent(node: &Node) -> Result<()> {
    eventually(|| {
        ensure!(!data_dir(node).join("server").exists(), "it is a server");
        Ok(())
    })?;
    wait_for_state(node, "ready");
    Ok(())
}

fn large_object(cluster: &mut Cluster, site: &Site) -> Result<String> {
    let mars = cluster.master();
    consent(cluster, mars, "promote venus pluto")?;
    let mut spec = pods::spec();
    spec["containers"][0]["args"] = json!(["x".repeat(1_700_000)]);
    let object = json!({
        "apiVersion": "v1", "kind": "PodTemplate", "metadata": { "name": "big" }, "template": { "spec": spec },
    });
    let file = pods::write_file(mars, "big.json", &object.to_string()).map_err(Error::msg)?;
    kubectl(mars, &format!("create -f {file}")).map_err(Error::msg)?;
    let observed = site.observe(mars, || {
        let refusal = master(mars, "promote venus pluto").err();
        let refusal = refusal.context("it was accepted")?.to_string();
        ensure!(refusal.contains("podtemplates/default/big"), refusal);
        Ok(())
    });
    kubectl(mars, "delete podtemplate big").map_err(Error::msg)?;
    observed
}

fn set_args(node: &Node, args: &[&str]) -> Result<()> {
    set_config(node, "k3s", "args", &format!("{args:?}")).map_err(Error::msg)
}

/// etcd refuses to start with a heartbeat interval above its election timeout.
fn failed_migration(cluster: &mut Cluster, site: &Site) -> Result<String> {
    let mars = cluster.master();
    set_args(
        mars,
        &[UNUSED_ADD_ONS, "--etcd-arg=heartbeat-interval=40000"],
    )?;
    let observed = site.observe(mars, || {
        let failure = master(mars, "promote venus pluto").err();
        let failure = failure.context("it succeeded")?.to_string();
        ensure!(failure.contains("E-MASTERS-MIGRATION"), failure);
        let status = problem(mars, "E-MASTERS-MIGRATION")?.to_string();
        ensure!(status.contains("heartbeat-interval"), status);
        cluster.check_nodes_ready().map_err(Error::msg)
    });
    set_args(mars, &[UNUSED_ADD_ONS])?;
    observed
}

fn resource_version(node: &Node, path: &str) -> Result<u64> {
    let text = kubectl(node, &format!("get --raw {path}")).map_err(Error::msg)?;
    let object: Value = serde_json::from_str(&text)?;
    let version = object["metadata"]["resourceVersion"].as_str();
    Ok(version.context("no version")?.parse()?)
}

/// Runs a command that migrates the datastore, and checks the resource versions around it.
fn migrate(node: &Node, command: &str) -> Result<String> {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    const UNCHANGED: &str = "/api/v1/namespaces/default";
    let before = resource_version(node, SECRETS)?;
    let object = resource_version(node, UNCHANGED)?;
    master(node, command)?;
    let after = resource_version(node, SECRETS)?;
    ensure!(after > before, "the version fell from {before} to {after}");
    ensure!(resource_version(node, UNCHANGED)? == object);
    // A client resumes with the last version that it saw. It gets the change, or must list again.
    kubectl(node, "create secret generic next").map_err(Error::msg)?;
    let watch = format!("get --raw {SECRETS}?watch=1&timeoutSeconds=5&resourceVersion={before}");
    let events = kubectl(node, &watch).map_err(Error::msg)?;
    ensure!(
        events.contains("\"next\"") || events.contains("\"code\":410"),
        events
    );
    Ok(format!("version {before} became {after}"))
}

fn first_promotion(cluster: &mut Cluster, site: &Site) -> Result<String> {
    let mars = cluster.master();
    let mut versions = String::new();
    let observed = site.observe(mars, || {
        versions = migrate(mars, "promote venus pluto")?;
        check_voters(mars, &NODES[..3])
    })?;
    Ok(format!("{versions}; {observed}"))
}

fn demote_paused(cluster: &mut Cluster, site: &Site) -> Result<String> {
    let mars = cluster.master();
    let pluto = cluster.node("pluto");
    pluto.run(&["pause"]).success();
    let observed = site.observe(mars, || {
        master(mars, "demote pluto --timeout=60s")?;
        check_voters(mars, &NODES[..2])
    });
    pluto.run(&["resume"]).success();
    wait_until_agent(pluto)?;
    observed
}

fn demote_emptied(cluster: &mut Cluster, site: &Site) -> Result<String> {
    consent(cluster, cluster.master(), "promote pluto")?;
    master(cluster.master(), "promote pluto")?;
    let pluto = cluster.node_mut("pluto");
    pluto.shut_down();
    fs::remove_dir_all(data_dir(pluto).join("server/db"))?;
    pluto.start();
    let mars = cluster.master();
    site.observe(mars, || {
        master(mars, "demote pluto")?;
        check_voters(mars, &NODES[..2])?;
        wait_until_agent(cluster.node("pluto"))?;
        consent(cluster, mars, "promote pluto")?;
        master(mars, "promote pluto")?;
        check_voters(mars, &NODES[..3])
    })
}

/// mars has the provisioner, which is confined to the masters.
fn demote_first(cluster: &mut Cluster, site: &Site) -> Result<String> {
    let venus = cluster.node("venus");
    let provisioners = || {
        let selector = "pods --namespace=kube-system --selector=app=local-path-provisioner";
        let pods = get(venus, selector).map_err(Error::msg)?;
        let nodes = elements(&pods["items"]).map(|pod| pod["spec"]["nodeName"].clone());
        Ok::<Value, Error>(nodes.collect())
    };
    ensure!(provisioners()? == json!(["mars"]));
    let metrics = EtcdMetrics::read(cluster.master()).map_err(Error::msg)?;
    let observed = site.observe(venus, || {
        master(venus, "demote mars pluto")?;
        check_voters(venus, &["venus"])
    })?;
    eventually(|| {
        let nodes = provisioners()?;
        ensure!(nodes == json!(["venus"]), nodes);
        let mut node = get(venus, "node mars").map_err(Error::msg)?;
        let metadata = &mut node["metadata"];
        let left = [metadata["labels"].take(), metadata["annotations"].take()];
        let left = json!([left, node["status"]["conditions"]]).to_string();
        let traces = ["node-role", "etcd.k3s", "EtcdIsVoter", "demoted-at"];
        ensure!(!traces.iter().any(|trace| left.contains(trace)), left);
        Ok(())
    })?;
    cluster.node_mut("mars").shut_down();
    let venus = cluster.node("venus");
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": "data", "annotations": { "volume.kubernetes.io/selected-node": "ceres" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } },
    });
    pods::create(venus, &[claim]);
    let bound = "wait --for=jsonpath={.status.phase}=Bound pvc/data --timeout=2m";
    kubectl(venus, bound).map_err(Error::msg)?;
    site.check_controllers(venus)?;
    cluster.node_mut("mars").start();
    wait_until_agent(cluster.master())?;
    Ok(format!("etcd's leader: {}; {observed}", metrics.is_leader))
}

fn power_cut(cluster: &mut Cluster, site: &Site, webhook: &Webhook) -> Result<String> {
    let plan = consent(cluster, cluster.node("venus"), "promote mars pluto")?;
    ensure!(plan.contains("While there are two"), plan);
    let [mars, venus, pluto, _] = &mut cluster.nodes[..] else {
        unreachable!("there are four nodes");
    };
    let venus = &*venus;
    let mut delays = String::new();
    let observed = site.observe(venus, || {
        let mut command = venus.command(&["master", "promote", "mars", "pluto", "--yes"]);
        command.arg("--config").arg(&venus.config);
        let mut promotion = venus.home().space().spawn(command.stdout(Stdio::null()))?;
        let start = Instant::now();
        let (lost, third) = loop {
            ensure!(start.elapsed() < TIMEOUT, "no second voter");
            if check_voters(venus, &["venus", "mars"]).is_ok() {
                break (mars, pluto);
            }
            if check_voters(venus, &["venus", "pluto"]).is_ok() {
                break (pluto, mars);
            }
        };
        webhook.take();
        let start = Instant::now();
        lost.power_off();
        let advice = "run `hepto-node master recover` on venus";
        let names_all = |text: &str| text.contains(lost.name()) && text.contains(advice);
        let warning = eventually(|| problem(venus, "W-K3S-QUORUM"))?.to_string();
        ensure!(names_all(&warning), warning);
        delays = format!("status after {}", seconds_since(start));
        let message = webhook.next(MINUTE.saturating_sub(start.elapsed()));
        ensure!(names_all(&message.to_string()), message);
        delays += &format!(", notified after {}", seconds_since(start));
        println!("{message}");
        promotion.kill()?;
        promotion.wait()?;

        let demotion = format!("demote {}", lost.name());
        let refusal = master(venus, &demotion).err().context("it was accepted")?;
        ensure!(refusal.to_string().contains(advice), refusal);
        let output = master(venus, "recover")?;
        ensure!(output.contains(&demotion), output);
        eventually(|| master(venus, &demotion))?;
        check_voters(venus, &["venus", third.name()])?;
        master(venus, &format!("demote {}", third.name())).map(drop)
    })?;
    Ok(format!("{delays}; {observed}"))
}
