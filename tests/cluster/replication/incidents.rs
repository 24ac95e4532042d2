//! Mistakes and faults around Gitea's volumes, with the real scheduler, kubelet and API server.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::homes::{self, Provisioner};
use crate::check::eventually;
use crate::gitea::{DATABASE, FILES, Gitea, REPOSITORIES};
use crate::node::wait_for_state;
use crate::report::{ROWS_ENV, Report};
use crate::terminal::{self, PROMPT, Transcript};

const PRIMARY: &str = "venus";
const TARGET: &str = "pluto";

type Scenario = fn(&mut Gitea) -> Result<()>;

/// The name and the expected result of each scenario. All leave Gitea running on [`PRIMARY`].
const SCENARIOS: [(&str, &str, Scenario); 9] = [
    ("typo", "a mistyped --path stops no pod", mistyped_path),
    (
        "immutable",
        "an immutable file is left alone if unchanged, and named otherwise",
        immutable_file,
    ),
    (
        "lost-directory",
        "a lost directory is restored without the other claim",
        lost_directory,
    ),
    (
        "anti-affinity",
        "a move against a required anti-affinity fails",
        anti_affinity,
    ),
    (
        "requests",
        "a move to a node with memory for only one of the pods fails",
        resource_requests,
    ),
    (
        "not-ready",
        "a move is undone if a pod does not become Ready",
        not_ready_on_target,
    ),
    (
        "deleted-claim",
        "a deleted claim returns with its long name, labels and annotations",
        deleted_claim,
    ),
    (
        "re-pointed",
        "backups follow a re-pointed PersistentVolume",
        repointed_volume,
    ),
    (
        "cache",
        "status warns that an excluded claim prevents automatic failover",
        excluded_cache,
    ),
];
/// The scenario that needs a release of its own.
const SPLIT: &str = "split";

/// Runs the selected scenarios.
pub fn check(report: &mut Report) {
    let mut names = SCENARIOS.map(|(name, ..)| name).to_vec();
    names.push(SPLIT);
    let selection = std::env::var(ROWS_ENV).unwrap_or_else(|_| names.join(","));
    let selected: Vec<&str> = selection.split(',').collect();
    for name in &selected {
        assert!(
            names.contains(name),
            "{ROWS_ENV}: {name:?} is not one of {names:?}"
        );
    }
    let mut cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    if selected != [SPLIT] {
        let mut gitea = Gitea::install(cluster, "blog", PRIMARY, PRIMARY);
        for (_, what, scenario) in SCENARIOS
            .iter()
            .filter(|(name, ..)| selected.contains(name))
        {
            report.step(what, || run_scenario(&mut gitea, *scenario));
        }
        cluster = gitea.cluster;
    }
    if selected.contains(&SPLIT) {
        let mut gitea = Gitea::install(cluster, "forge", TARGET, PRIMARY);
        report.step(
            "a failover of the files names the database in another home",
            || run_scenario(&mut gitea, split_failover),
        );
        cluster = gitea.cluster;
    }
    cluster.stop(report);
}

fn run_scenario(gitea: &mut Gitea, scenario: Scenario) -> Result<()> {
    // A scheduled backup would save the damage.
    annotate(gitea, "backup-interval=1d")?;
    gitea.wait_for_backups(&[FILES, DATABASE])?;
    scenario(gitea)?;
    gitea.check()
}

fn annotate(gitea: &Gitea, annotation: &str) -> Result<String> {
    let namespace = gitea.namespace;
    gitea.kubectl(&format!(
        "annotate --overwrite namespace {namespace} hepto-node/{annotation}"
    ))
}

fn try_volume(gitea: &Gitea, arguments: &str) -> Result<Transcript> {
    terminal::try_run(gitea.master(), &format!("hepto-node volume {arguments}"))
}

fn volume(gitea: &Gitea, arguments: &str) -> Result<String> {
    try_volume(gitea, arguments)?.require(0, &[])
}

fn mistyped_path(gitea: &mut Gitea) -> Result<()> {
    volume(gitea, "backup blog")?;
    let pods = gitea.ready_pods()?;
    try_volume(gitea, "restore blog/data --path repositorise")?.require(1, &["repositorise"])?;
    ensure!(gitea.ready_pods()? == pods, "a pod was restarted");
    Ok(())
}

fn immutable_file(gitea: &mut Gitea) -> Result<()> {
    let directory = gitea.directory(FILES)?;
    let file = directory.join("robots.txt");
    let restore_while_immutable = || {
        let primary = gitea.cluster.node(PRIMARY);
        terminal::run(primary, &format!("chattr +i {file:?}"))?;
        let transcript = try_volume(gitea, "restore blog/data");
        terminal::run(primary, &format!("chattr -i {file:?}"))?;
        transcript
    };
    fs::write(&file, "original")?;
    volume(gitea, "backup blog")?;
    fs::remove_dir_all(directory.join(REPOSITORIES))?;
    restore_while_immutable()?.require(0, &[])?;
    gitea.check()?;

    let pods = gitea.ready_pods()?;
    fs::write(&file, "changed")?;
    restore_while_immutable()?.require(1, &["robots.txt"])?;
    ensure!(gitea.ready_pods()? == pods, "a pod was restarted");
    Ok(())
}

fn lost_directory(gitea: &mut Gitea) -> Result<()> {
    volume(gitea, "backup blog")?;
    let [_, database_pod] = gitea.ready_pods()?;
    let later = gitea.directory(DATABASE)?.join("later");
    fs::write(&later, "")?;
    fs::remove_dir_all(gitea.directory(FILES)?)?;
    try_volume(gitea, "restore blog/data")?.require(0, &[DATABASE])?;
    ensure!(
        gitea.ready_pods()?[1] == database_pod,
        "the database was restarted"
    );
    ensure!(later.exists(), "the database was rolled back");
    volume(gitea, "backup blog").map(drop)
}

/// Checks that a move fails with these phrases, and leaves the application where it was.
fn check_move_fails(gitea: &Gitea, phrases: &[&str]) -> Result<()> {
    try_volume(gitea, &format!("move blog {TARGET}"))?.require(1, phrases)?;
    gitea.ready_pods()?;
    for claim in [FILES, DATABASE] {
        ensure!(gitea.primary(claim)? == PRIMARY);
    }
    Ok(())
}

/// Like [`check_move_fails`], while the target runs a pod with this name and memory request.
fn check_move_fails_beside(gitea: &Gitea, pod: &str, memory_kib: u64, phrase: &str) -> Result<()> {
    let manifest = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": pod, "labels": { "run": pod } },
        "spec": { "nodeName": TARGET, "containers": [{
            "name": pod, "image": "hepto.test/pod:1",
            "resources": { "requests": { "memory": format!("{memory_kib}Ki") } },
        }] },
    });
    gitea.apply(&manifest.to_string())?;
    gitea.kubectl(&format!(
        "wait pod/{pod} --for=condition=Ready --timeout=5m"
    ))?;
    let result = check_move_fails(gitea, &["gitea", phrase]);
    gitea.kubectl(&format!("delete pod/{pod} --now"))?;
    result
}

fn anti_affinity(gitea: &mut Gitea) -> Result<()> {
    check_move_fails_beside(gitea, "runner", 0, "affinity")
}

fn resource_requests(gitea: &mut Gitea) -> Result<()> {
    let node = gitea.get(&format!("node/{TARGET}"))?;
    let memory = node["status"]["allocatable"]["memory"]
        .as_str()
        .context("no allocatable memory")?;
    let kib: u64 = match (memory.strip_suffix("Ki"), memory.strip_suffix("Mi")) {
        (Some(kib), _) => kib.parse()?,
        (_, Some(mib)) => mib.parse::<u64>()? * 1024,
        _ => memory.parse::<u64>()? / 1024,
    };
    // Each of the two pods requests 256 MiB.
    check_move_fails_beside(gitea, "large", kib - 400 * 1024, "memory")
}

fn not_ready_on_target(gitea: &mut Gitea) -> Result<()> {
    gitea.push("before-move")?;
    annotate(gitea, "ready-timeout=30s")?;
    // The start after the rollback gets the default timeout, which suffices on a busy machine.
    let reset_timeout = || {
        let undone = eventually(|| {
            thread::sleep(Duration::from_secs(3));
            let events = gitea.get("events --field-selector=reason=VolumeOperationUndone")?;
            ensure!(events["items"] != json!([]), "the move was not undone");
            Ok(())
        });
        annotate(gitea, "ready-timeout-").and(undone)
    };
    thread::scope(|scope| {
        let reset = scope.spawn(reset_timeout);
        gitea.while_broken_on(TARGET, || {
            check_move_fails(gitea, &[PROMPT, "E-VOLUME-FAILED"])
        })?;
        reset.join().expect("the thread does not panic")
    })
}

fn wait_for_volume_state(gitea: &Gitea, claim: &str, state: &str) -> Result<()> {
    eventually(|| {
        let status = gitea.volume_status(claim)?;
        ensure!(status["state"] == state, "{status}");
        Ok(())
    })
}

fn deleted_claim(gitea: &mut Gitea) -> Result<()> {
    let claim = "prometheus-kube-prometheus-stack-prometheus-db-prometheus-kube-prometheus-stack-prometheus-0";
    fs::write(gitea.add_claim(claim)?.join("metrics"), "saved")?;
    gitea.wait_for_backups(&[claim])?;
    volume(gitea, "backup blog")?;
    let object = format!("pvc/{claim}");
    let before = gitea.get(&object)?["metadata"].take();
    gitea.kubectl(&format!("delete {object}"))?;
    wait_for_volume_state(gitea, claim, "deleted")?;
    volume(gitea, &format!("restore blog/{claim} --into {claim}"))?;
    let after = gitea.get(&object)?["metadata"].take();
    ensure!(after["labels"] == before["labels"], "{after}");
    for key in [
        "meta.helm.sh/release-name",
        "meta.helm.sh/release-namespace",
    ] {
        ensure!(
            after["annotations"][key] == before["annotations"][key],
            "{after}"
        );
    }
    // The manifest must still apply.
    ensure!(fs::read_to_string(gitea.add_claim(claim)?.join("metrics"))? == "saved");
    gitea.wait_for_backups(&[claim])
}

fn repointed_volume(gitea: &mut Gitea) -> Result<()> {
    let old = gitea.add_claim("media")?;
    fs::write(old.join("file"), "old")?;
    gitea.wait_for_backups(&["media"])?;
    gitea.kubectl("annotate pvc/media hepto-node/backup=false")?;
    wait_for_volume_state(gitea, "media", "excluded")?;

    terminal::run(
        gitea.cluster.node(PRIMARY),
        &format!("cp -a {old:?} {old:?}-copy"),
    )?;
    let name = gitea.kubectl("get pvc/media --output=jsonpath={.spec.volumeName}")?;
    let mut object = gitea.get(&format!("pv/{name}"))?;
    object["metadata"] = json!({ "name": name, "annotations": object["metadata"]["annotations"] });
    let path = &mut object["spec"]["local"]["path"];
    *path = Value::from(format!("{}-copy", path.as_str().context("no path")?));
    // The path is immutable, so the object has to be replaced.
    gitea.kubectl(&format!(
        r#"patch pv/{name} --patch={{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#
    ))?;
    gitea.kubectl(&format!("delete pv/{name} --wait=false"))?;
    gitea.kubectl(&format!(
        r#"patch pv/{name} --patch={{"metadata":{{"finalizers":null}}}}"#
    ))?;
    gitea.apply(&object.to_string())?;
    let new = gitea.directory("media")?;

    gitea.kubectl("annotate pvc/media hepto-node/backup-")?;
    gitea.wait_for_backups(&["media"])?;
    fs::write(new.join("file"), "new")?;
    volume(gitea, "backup blog")?;
    volume(gitea, "restore blog/media --into newest")?;
    ensure!(
        new != old && gitea.directory("media")? == new,
        "the change was reverted"
    );
    ensure!(fs::read_to_string(gitea.directory("newest")?.join("file"))? == "new");
    Ok(())
}

fn excluded_cache(gitea: &mut Gitea) -> Result<()> {
    gitea.add_claim("cache")?;
    gitea.kubectl("annotate pvc/cache hepto-node/backup=false")?;
    let patch = json!({ "spec": { "template": { "spec": {
        "containers": [{ "name": "gitea", "volumeMounts": [{ "name": "cache", "mountPath": "/cache" }] }],
        "volumes": [{ "name": "cache", "persistentVolumeClaim": { "claimName": "cache" } }],
    } } } });
    gitea.kubectl(&format!("patch deployment/gitea --patch={patch}"))?;
    gitea.kubectl("rollout status deployment/gitea --timeout=5m")?;
    annotate(gitea, "failover=automatic")?;
    terminal::wait_for_problem(gitea.master(), &["automatic", "cache"])?;
    annotate(gitea, "failover-").map(drop)
}

/// The database keeps a repository that the files lose, until the suggested command has run.
fn split_failover(gitea: &mut Gitea) -> Result<()> {
    for claim in [DATABASE, FILES] {
        volume(gitea, &format!("backup forge/{claim}"))?;
    }
    gitea.push("unsaved")?;
    gitea.cluster.node_mut(TARGET).power_off();
    let failover = terminal::run_when_accepted(
        gitea.master(),
        "hepto-node volume failover forge/data --to mars",
    );
    let ready = gitea.ready_pods();
    gitea.cluster.node_mut(TARGET).start();
    wait_for_state(gitea.cluster.node(TARGET), "ready");
    let output = failover?.require(0, &[])?;
    ready?;
    let (warning, _) = output.split_once(PROMPT).context("no prompt")?;
    ensure!(
        warning.contains(DATABASE),
        "no mention of the database: {warning}"
    );
    ensure!(gitea.check().is_err(), "the failover has lost nothing");
    let suggestion = warning
        .lines()
        .find_map(|line| line.split_once(": hepto-node volume "));
    volume(gitea, suggestion.context("no suggested command")?.1)?;
    gitea.repositories.remove("unsaved");
    Ok(())
}
