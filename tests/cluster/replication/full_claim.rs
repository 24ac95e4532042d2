//! The warnings about a claim that outgrows its request, fills its disk or belongs to a HelmChart.
//! The checks run the commands of their fixes as they are printed.

use std::time::Instant;

use hepto_tests::{Node, ensure};
use serde_json::{Value, json};

use super::homes::{self, Provisioner};
use super::provisioner::{NAMESPACE, deployment, shell_image};
use crate::check::{seconds_since, wait_for};
use crate::cluster::Cluster;
use crate::objects::{elements, get, has_condition, kubectl};
use crate::pods;
use crate::report::Report;

/// It has a small `limits.disk`.
const NODE: &str = "venus";
/// Each claim has a Deployment of the same name.
const CLAIM: &str = "logs";
const VOLUME: &str = "notes/logs";
const HELM: &str = "W-VOLUME-HELM-REINSTALL";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = homes::start_with(Provisioner::Enabled, |spec| match spec.name.as_str() {
        NODE => spec.with("limits", "disk = \"2G\""),
        "pluto" => spec.with("backup", "space = \"8G\""),
        _ => spec,
    });
    homes::wait_until_ready(&cluster);
    let notes = Notes(&cluster);
    report.check("a claim of 50Mi has a pod and a backup", || notes.create());
    report.check(
        "a HelmChart that would delete it is reported, and so is its HelmChartConfig",
        || notes.check_helm_chart(),
    );
    report.check("its growth and its size are reported", || notes.grow());
    report.check(
        "it fills the disk: it is named, and its pod returns after a backup and a deletion",
        || notes.delete_files(),
    );
    report.check(
        "it fills the disk again: its pod returns on another node, with all files",
        || notes.move_away(),
    );
    cluster.stop(report);
}

struct Notes<'a>(&'a Cluster);

impl Notes<'_> {
    fn create(&self) -> Result<String, String> {
        let master = self.0.master();
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": {
            "name": NAMESPACE, "annotations": { "hepto-node/backup-interval": "5s" },
        } });
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": CLAIM, "namespace": NAMESPACE, "annotations": {
                "meta.helm.sh/release-name": "notes", "meta.helm.sh/release-namespace": NAMESPACE,
            } },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
                "resources": { "requests": { "storage": "50Mi" } },
            },
        });
        kubectl(master, "cordon mars pluto")?;
        let deployment = deployment(CLAIM, &shell_image(master)?);
        pods::create(master, &[namespace, claim, deployment]);
        self.shell("echo kept >/data/note")?;
        kubectl(master, "uncordon mars pluto")?;
        wait_for(|| master.check_backups(VOLUME, &["pluto"]))?;
        Ok(format!("on {}", homes::locate(self.0, NAMESPACE, CLAIM)?.0))
    }

    /// The API server supplies both failure policies.
    fn check_helm_chart(&self) -> Result<String, String> {
        let master = self.0.master();
        let mut last = String::new();
        for (kind, spec) in [
            (
                "HelmChart",
                json!({ "chart": "notes", "targetNamespace": NAMESPACE }),
            ),
            ("HelmChartConfig", json!({ "valuesContent": "replicas: 1" })),
        ] {
            let object = json!({
                "apiVersion": "helm.cattle.io/v1", "kind": kind,
                "metadata": { "name": "notes", "namespace": "kube-system" }, "spec": spec,
            });
            pods::create(master, &[object]);
            let problem = wait_for_problem(master, HELM)?;
            run_fix(master, &problem, "patch", "")?;
            wait_for_no_problem(master, HELM)?;
            last = problem["what"].to_string();
        }
        Ok(last)
    }

    fn grow(&self) -> Result<String, String> {
        let master = self.0.master();
        let growth = wait_for(|| {
            self.shell("yes | head -c 2000000 >>/data/log; sleep 1")?;
            find_problem(master, "W-VOLUME-GROWTH")
        })?;
        self.shell("yes | head -c 300000000 >/data/log")?;
        let oversize = wait_for_problem(master, "W-VOLUME-OVERSIZE")?;
        run_fix(master, &oversize, "annotate", "")?;
        wait_for_no_problem(master, "W-VOLUME-OVERSIZE")?;
        wait_for_no_problem(master, "W-VOLUME-GROWTH")?;
        Ok(format!("{}; {}", growth["what"], oversize["what"]))
    }

    /// Returns the warning, once the pod is evicted and cannot be replaced.
    fn fill_disk(&self) -> Result<Value, String> {
        // The kubelet may evict the pod before the script ends.
        self.shell("(yes >>/data/log) >/dev/null 2>&1 &")?;
        let master = self.0.master();
        wait_for(|| {
            let node = get(master, &format!("node {NODE}"))?;
            let pods = get(master, &format!("--namespace {NAMESPACE} pods"))?;
            let is_down = elements(&pods["items"]).all(|pod| pod["status"]["phase"] != "Running");
            ensure(is_down && has_condition(&node, "DiskPressure"), pods)
        })?;
        let problem = wait_for_problem(self.0.node(NODE), "W-LIMITS-DISK-CLAIM")?;
        ensure(problem["what"].to_string().contains(VOLUME), &problem)?;
        Ok(problem)
    }

    fn delete_files(&self) -> Result<String, String> {
        let problem = &self.fill_disk()?;
        let start = Instant::now();
        let node = self.0.node(NODE);
        run_fix(self.0.master(), problem, "volume backup", "")?;
        let listing = run_fix(node, problem, " du ", "")?;
        let mut words = listing.split_whitespace();
        let file = words.find(|word| word.ends_with("/log"));
        run_fix(node, problem, " rm ", file.ok_or(listing.as_str())?)?;
        self.shell("grep kept /data/note")?;
        wait_for_no_problem(node, "W-LIMITS-DISK-CLAIM")?;
        Ok(format!("after {}: {problem}", seconds_since(start)))
    }

    fn move_away(&self) -> Result<String, String> {
        let problem = self.fill_disk()?;
        let start = Instant::now();
        let script = "stat -c %s /var/lib/rancher/k3s/storage/*_notes_logs/log";
        let size_on = |node: &str| self.0.node(node).exec(&["sh", "-c", script]);
        let before = size_on(NODE)?;
        run_fix(self.0.master(), &problem, "volume move", "pluto")?;
        self.shell("grep kept /data/note")?;
        ensure(size_on("pluto")? == before, "the log has changed")?;
        let took = seconds_since(start);
        wait_for_no_problem(self.0.node(NODE), "W-LIMITS-DISK-CLAIM")?;
        let freed = seconds_since(start);
        Ok(format!("running after {took}, space freed after {freed}"))
    }

    /// Runs a script in the claim's pod, once that is running.
    fn shell(&self, script: &str) -> Result<String, String> {
        let master = self.0.master();
        wait_for(|| {
            let running = "--field-selector=status.phase=Running --output=name";
            let pod = kubectl(master, &format!("get pods -n {NAMESPACE} {running}"))?;
            master.kubectl(&[
                "exec",
                "-n",
                NAMESPACE,
                pod.trim(),
                "--",
                "sh",
                "-c",
                script,
            ])
        })
    }
}

fn find_problem(node: &Node, code: &str) -> Result<Value, String> {
    let problems = node.status()?["problems"].take();
    let found = elements(&problems).find(|problem| problem["code"] == code);
    found.cloned().ok_or(format!("no {code} in {problems}"))
}

fn wait_for_problem(node: &Node, code: &str) -> Result<Value, String> {
    wait_for(|| find_problem(node, code))
}

fn wait_for_no_problem(node: &Node, code: &str) -> Result<(), String> {
    wait_for(|| {
        let problems = node.status()?["problems"].to_string();
        ensure(!problems.contains(code), problems)
    })
}

/// Runs the command of the fix that contains `part`, with `value` for its placeholder.
fn run_fix(node: &Node, problem: &Value, part: &str, value: &str) -> Result<String, String> {
    let fix = problem["fix"].as_str().unwrap_or_default();
    let mut commands = fix.split('`').skip(1).step_by(2);
    let command = commands.find(|command| command.contains(part));
    let words = command.ok_or(format!("no {part} in {fix}"))?.split(' ');
    let words = words.skip(1).map(|word| match word {
        "NODE" | "FILE" => value,
        _ => word.trim_matches('\''),
    });
    match words.collect::<Vec<_>>().as_slice() {
        ["kubectl", arguments @ ..] => node.kubectl(arguments),
        ["exec", "--node", _, "--", arguments @ ..] => node.exec(arguments),
        arguments @ ["volume", "move", ..] => {
            node.run(&[arguments, &["--yes"]].concat()).into_result()
        }
        arguments => node.run(arguments).into_result(),
    }
}
