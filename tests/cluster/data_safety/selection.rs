//! A restore does not guess, prints its undo, and brings back what a person has set.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::terminal;

/// Runs a restore that must stop, and then the command of the candidate with this description.
fn select(app: Application, options: &str, description: &str) -> Result<String> {
    let master = app.cluster.master();
    let command = format!(
        "hepto-node volume restore {} {options} --yes",
        app.namespace
    );
    let refusal = terminal::try_run(master, &command)?.require(1, &["E-VOLUME-AMBIGUOUS"])?;
    let mut lines = refusal
        .lines()
        .skip_while(|line| !line.contains(description));
    terminal::run(master, lines.nth(1).context("no such candidate")?)
}

/// Runs the command that a restore has printed last.
fn undo(app: Application, output: &str) -> Result<String> {
    let (_, command) = output
        .split_once("To undo this restore: ")
        .context("no undo")?;
    terminal::run(app.cluster.master(), command.trim())
}

fn expect_output(app: Application, script: &str, expected: &str) -> Result<()> {
    eventually(|| {
        let output = app.shell(script)?;
        ensure!(output == expected, "{script}: {output}");
        Ok(())
    })
}

pub fn bad_upgrade(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "upgraded",
    };
    let versions = "echo $VERSION $(ls /data)";
    app.install("venus", |spec| {
        spec["containers"][0]["env"] = json!([{ "name": "VERSION", "value": "1" }])
    })?;
    app.shell("echo > /data/old")?;
    app.back_up()?;
    app.kubectl("set env deployment/app VERSION=2")?;
    app.kubectl("rollout status deployment/app")?;
    app.shell("echo > /data/migrated")?;
    app.kubectl("annotate namespace upgraded hepto-node/backup-interval=5s")?;
    eventually(|| {
        let newest = app.volume("history upgraded/data")?[0].take();
        ensure!(
            newest["files"] == 2 && newest["triggered"] == false,
            "{newest}"
        );
        Ok(())
    })?;
    let copy = terminal::run(
        app.cluster.master(),
        "hepto-node volume restore upgraded --into copy",
    )?;
    ensure!(copy.contains("NOT one that was requested"), "{copy}");
    undo(app, &copy)?;
    ensure!(
        !app.kubectl("get pvc")?.contains("copy"),
        "the copy remains"
    );

    let output = select(app, "--objects", "requested: ")?;
    expect_output(app, versions, "1 old")?;
    undo(app, &output)?;
    expect_output(app, versions, "2 migrated old")?;
    app.kubectl("delete namespace upgraded --wait=false")?;
    Ok("the listed command rolled back, and the printed one undid that".into())
}

pub fn trial_claim(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "trial",
    };
    for (name, megabytes) in [("trial", 6), ("real", 10)] {
        app.install("venus", |_| {})?;
        app.shell(&format!(
            "dd if=/dev/urandom of=/data/{name} bs=1M count={megabytes}"
        ))?;
        eventually(|| app.back_up())?;
        app.kubectl("delete deployment/app pvc/data")?;
    }
    app.install("venus", |_| {})?;
    eventually(|| app.back_up())?;
    select(app, "--before-deletion", "10.0 MiB")?;
    expect_output(app, "ls /data", "real")?;
    app.kubectl("delete namespace trial --wait=false")?;
    Ok("it stopped, and the listed command restored the real claim".into())
}

fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = "v1".into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// Returns a Service with a static address and port, and a claim with a static volume.
fn manifest(address: &str) -> [Value; 3] {
    let modes = ["ReadWriteOnce"];
    let size = json!({ "storage": "1Gi" });
    let service = json!({ "type": "NodePort", "clusterIP": address, "ports": [{ "port": 80, "nodePort": 30077 }] });
    let volume =
        json!({ "accessModes": modes, "capacity": size, "hostPath": { "path": "/srv/media" } });
    let claim = json!({
        "accessModes": modes, "resources": { "requests": size },
        "storageClassName": "", "volumeName": "explicit-media",
    });
    [
        object("Service", "web", json!({ "spec": service })),
        object(
            "PersistentVolume",
            "explicit-media",
            json!({ "spec": volume }),
        ),
        object("PersistentVolumeClaim", "media", json!({ "spec": claim })),
    ]
}

pub fn explicit_fields(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "explicit",
    };
    let field = |object: &str, path: &str| {
        app.kubectl(&format!("get {object} --output=jsonpath={{{path}}}"))
    };
    let wait_until_bound =
        || app.kubectl("wait pvc/media --for=jsonpath={.status.phase}=Bound --timeout=60s");
    app.install("venus", |_| {})?;
    // The API server has the first address of the range, which ends with 1.
    let first = field("service/kubernetes --namespace=default", ".spec.clusterIP")?;
    let manifest = manifest(&format!("{}77", first.trim()));
    app.apply(&manifest)?;
    let uid = field("deployment/app", ".metadata.uid")?;
    let owner =
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "app", "uid": uid.trim() });
    let token = json!({
        "type": "kubernetes.io/service-account-token",
        "metadata": { "annotations": { "kubernetes.io/service-account.name": "default" } },
    });
    app.apply(&[
        object(
            "ConfigMap",
            "owned",
            json!({ "metadata": { "ownerReferences": [owner] } }),
        ),
        object("Secret", "token", token),
    ])?;
    wait_until_bound()?;
    app.shell("echo > /data/file")?;
    app.back_up()?;
    app.kubectl("delete namespace explicit")?;

    let restore =
        terminal::run_when_accepted(app.cluster.master(), "hepto-node volume restore explicit")?;
    let output = restore.require(
        0,
        &[
            "media (explicit-media)",
            "Secret/token: it gets a new token",
        ],
    )?;
    wait_until_bound()?;
    ensure!(field("service/web", ".spec.ports[0].nodePort")?.trim() == "30077");
    ensure!(
        field("configmap/owned", ".metadata.ownerReferences[0].uid")?
            == field("deployment/app", ".metadata.uid")?
    );
    app.apply(&manifest)?;
    undo(app, &output)?;
    ensure!(!app.kubectl("get namespaces")?.contains("explicit"));
    app.kubectl("delete persistentvolume explicit-media")?;
    Ok("the address, the port, the static volume and the owner came back".into())
}
