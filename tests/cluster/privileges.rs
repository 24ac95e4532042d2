//! The privileged components run where SECURITY.md says, and `cluster status` names the others.

use std::collections::BTreeSet;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, directory};
use serde_json::{Value, json};

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::node::{data_dir, take_master_snapshot};
use crate::objects::{self, deployment_of, elements};
use crate::replication::homes::{self, Provisioner};
use crate::report::Report;
use crate::{offline_copy, pods, terminal};

const SECURITY: &str = include_str!("../../SECURITY.md");
const WARNING: &str = "W-WORKLOAD-PRIVILEGED";

fn kubectl(master: &Node, arguments: &str) -> Result<String> {
    objects::kubectl(master, arguments).map_err(Error::msg)
}

/// Lets the API server decide.
fn is_privileged(master: &Node, namespace: &str, account: &str) -> bool {
    let user = format!("--as=system:serviceaccount:{namespace}:{account}");
    let can = |action| {
        kubectl(
            master,
            &format!("auth can-i {action} --all-namespaces {user}"),
        )
    };
    can("create pods").is_ok() || can("list secrets").is_ok()
}

/// Checks every pod's ServiceAccount against the table, and returns the privileged ones.
fn check_table(master: &Node) -> Result<String> {
    let masters = kubectl(
        master,
        "get nodes --selector=node-role.kubernetes.io/control-plane --output=name",
    )?;
    let pods = objects::get(master, "pods --all-namespaces").map_err(Error::msg)?;
    let mut found = BTreeSet::new();
    for pod in elements(&pods["items"]) {
        let field = |pointer| {
            pod.pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let namespace = field("/metadata/namespace");
        let account = field("/spec/serviceAccountName");
        let node = field("/spec/nodeName");
        if node.is_empty() || !is_privileged(master, namespace, account) {
            continue;
        }
        let is_listed =
            |line: &&str| line.starts_with('|') && line.contains(&format!("`{account}`"));
        let row = SECURITY.lines().find(is_listed);
        let row = row.with_context(|| format!("SECURITY.md lacks {namespace}/{account}"))?;
        let is_on_master = masters.lines().any(|line| line == format!("node/{node}"));
        ensure!(
            is_on_master || row.contains("ingress nodes"),
            "{account} is on {node}"
        );
        found.insert(format!("{account} on {node}"));
    }
    Ok(format!("{found:?}"))
}

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    let master = cluster.master();
    report.step("the provisioner starts on the master", || {
        wait_for_provisioner(master)
    });
    report.step("k3s skips the Helm job of the Gateway API", || {
        let file = data_dir(master).join("server/manifests/gateway-api-crd.yaml.skip");
        Ok(file.metadata().map(drop)?)
    });
    report.step(
        "the provisioner's helper pod on an agent has no permissions",
        || provision(master),
    );
    report.step(
        "it waits while the master is drained, and status says so",
        || drain(master),
    );
    report.step(
        "a privileged Deployment on an agent is named, with both fixes",
        || deploy(master),
    );
    report.step(
        "the provisioner is on the new master after a takeover",
        || take_over(&mut cluster),
    );
    for agent in &mut cluster.nodes[1..] {
        agent.shut_down();
    }
    cluster.master().run(&["stop"]).success();
}

fn take_over(cluster: &mut Cluster) -> Result<()> {
    let snapshot = directory().join("master.age");
    take_master_snapshot(cluster.master(), &snapshot).map_err(Error::msg)?;
    cluster.disconnect(cluster.master());
    cluster.nodes.remove(0).destroy();
    offline_copy::take_over(cluster, "mars", &snapshot, |_| Ok(()))?.require(0, &[])?;
    let master = cluster.master();
    eventually(|| cluster.check_nodes_ready().map_err(Error::msg))?;
    kubectl(
        master,
        "--namespace=kube-system delete pods --selector=app=local-path-provisioner",
    )?;
    wait_for_provisioner(master)
}

/// Checks the table once the provisioner runs on mars.
pub fn wait_for_provisioner(master: &Node) -> Result<()> {
    eventually(|| {
        kubectl(
            master,
            "--namespace=kube-system rollout status deployment/local-path-provisioner",
        )
    })?;
    let found = check_table(master)?;
    ensure!(
        found.contains("local-path-provisioner-service-account on mars"),
        found
    );
    Ok(())
}

fn provision(master: &Node) -> Result<()> {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": "data", "annotations": { "volume.kubernetes.io/selected-node": "venus" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
    });
    let script = format!(
        "hepto-node kubectl --namespace kube-system get pods --watch --no-headers --output custom-columns=:metadata.name,:spec.serviceAccountName >pods &
        until [ -s pods ]; do sleep 1; done
        echo '{claim}' | hepto-node kubectl create --filename -
        hepto-node kubectl wait --for=jsonpath={{.status.phase}}=Bound pvc/data --timeout=3m
        kill $!; cat pods"
    );
    let text = terminal::run(master, &script)?;
    let helper = text.lines().find(|line| line.starts_with("helper-pod"));
    let account = helper.and_then(|line| line.split_whitespace().nth(1));
    ensure!(
        !is_privileged(master, "kube-system", account.context("no helper pod")?),
        text
    );
    Ok(())
}

fn wait_for_status(master: &Node, code: &str, is_expected: bool) -> Result<String> {
    eventually(|| {
        let text = terminal::try_run(master, "hepto-node cluster status --json")?.text;
        ensure!(text.contains(code) == is_expected, text);
        Ok(text)
    })
}

fn drain(master: &Node) -> Result<()> {
    terminal::try_run(master, "hepto-node drain")?.require(0, &["new claims wait"])?;
    wait_for_status(master, "W-K3S-PROVISIONER", true)?;
    check_table(master)?;
    terminal::run(master, "hepto-node uncordon")?;
    wait_for_provisioner(master)
}

fn deploy(master: &Node) -> Result<()> {
    kubectl(master, "create serviceaccount ci")?;
    kubectl(
        master,
        "create clusterrolebinding ci --clusterrole=cluster-admin --serviceaccount=default:ci",
    )?;
    let mut spec = pods::spec_preferring("venus");
    spec["serviceAccountName"] = "ci".into();
    pods::create(master, &[deployment_of("ci", 1, &spec)]);
    for verb in [" annotate ", " patch "] {
        wait_for_status(master, WARNING, true)?;
        let status = master.status().map_err(Error::msg)?;
        let problem = elements(&status["problems"]).find(|problem| problem["code"] == WARNING);
        let fix = problem.and_then(|problem| problem["fix"].as_str());
        let command = fix.and_then(|fix| fix.split('`').find(|part| part.contains(verb)));
        terminal::run(master, command.context("the fix has the command")?)?;
        wait_for_status(master, WARNING, false)?;
        kubectl(
            master,
            "annotate serviceaccount ci hepto-node/trusted-nodes-",
        )?;
    }
    kubectl(master, "delete clusterrolebinding ci").map(drop)
}
