//! Applications that also have data outside of their claim.

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::node::data_dir;
use crate::objects::{self, elements};
use crate::pods::DATA;
use crate::terminal;

pub fn host_path(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "host-path",
    };
    let path = &format!("{DATA}/photos");
    let photos = json!({ "hostPath": { "path": path, "type": "DirectoryOrCreate" } });
    app.install("venus", |spec| {
        mount(spec, "photos", &photos);
        mount(
            spec,
            "system",
            &json!({ "hostPath": { "path": "/etc/passwd" } }),
        );
        mount(spec, "scratch", &json!({ "emptyDir": {} }));
    })?;
    app.shell("echo kept >/data/note")?;
    let backup = app.back_up()?;
    ensure!(backup["warnings"].to_string().contains(path), "{backup}");
    check_predicted(app, path)?;
    let command = "move host-path pluto --yes";
    check_refused(app, command, path)?;

    app.kubectl("scale deployment/app --replicas=0")?;
    app.kubectl("delete pods --all")?;
    check_refused(app, command, "Deployment/app")?;

    app.kubectl(&format!(
        "annotate namespace host-path hepto-node/portable-paths={path}"
    ))?;
    let mut spec = app.pod_spec()?;
    spec["restartPolicy"] = "Never".into();
    mount(
        &mut spec,
        "dumps",
        &json!({ "hostPath": { "path": format!("{DATA}/dumps") } }),
    );
    let job = json!({ "spec": { "template": { "spec": spec } } });
    app.apply(&[json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": { "name": "dump" },
        "spec": { "schedule": "@daily", "suspend": true, "jobTemplate": job },
    })])?;
    check_refused(app, command, "CronJob/dump")?;

    app.kubectl("delete cronjob/dump")?;
    app.kubectl("scale deployment/app --replicas=1")?;
    app.shell("true")?;
    let command = "hepto-node volume move host-path pluto";
    let output = terminal::run(app.cluster.master(), command)?;
    ensure!(
        output.contains(path) && output.contains("EMPTY: scratch"),
        "{output}"
    );
    ensure!(app.locate("data")?.0 == "pluto");
    ensure!(app.shell("cat /data/note")? == "kept");

    // Afterwards, only the backup has the workload.
    app.kubectl("annotate namespace host-path hepto-node/portable-paths-")?;
    app.back_up()?;
    app.kubectl("delete namespace host-path")?;
    eventually(|| check_refused(app, "restore host-path --to venus", path))?;
    Ok("refused for a pod, a Deployment without pods, a CronJob and a deleted namespace".into())
}

pub fn local_volume(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "local-volume",
    };
    let venus = app.cluster.node("venus");
    std::fs::create_dir_all(data_dir(venus).join("media"))?;
    app.kubectl("create namespace local-volume")?;
    app.apply(&objects::local_volume(
        "media",
        venus,
        &format!("{DATA}/media"),
    ))?;
    let media = json!({ "persistentVolumeClaim": { "claimName": "media" } });
    app.install("venus", |spec| mount(spec, "media", &media))?;
    app.shell("echo kept >/data/note; echo film >/media/film")?;
    app.back_up()?;
    let cause = "local-volume/media";
    check_predicted(app, cause)?;
    check_refused(app, "move local-volume pluto --yes", cause)?;

    app.cluster.disconnect(venus);
    // At first, the cause is that its backup nodes have seen venus recently.
    let refusal = eventually(|| check_refused(app, "failover local-volume --yes", cause));
    app.cluster.reconnect(venus);
    app.cluster.wait_until_ready();
    refusal?;
    ensure!(app.locate("data")?.0 == "venus");
    ensure!(app.shell("cat /data/note /media/film")? == "kept\nfilm");
    app.kubectl("delete namespace local-volume --wait=false")?;
    Ok("refused, and running on venus again".into())
}

/// Mounts `source` at `/NAME`.
fn mount(spec: &mut Value, name: &str, source: &Value) {
    let mut volume = source.clone();
    volume["name"] = name.into();
    let mount = json!({ "name": name, "mountPath": format!("/{name}") });
    for (pointer, item) in [("/volumes", volume), ("/containers/0/volumeMounts", mount)] {
        let list = spec.pointer_mut(pointer).and_then(Value::as_array_mut);
        list.expect("the pod has a claim").push(item);
    }
}

fn check_refused(app: Application, command: &str, cause: &str) -> Result<()> {
    let Err(error) = app.cluster.master().volume(command) else {
        bail!("volume {command} has succeeded");
    };
    ensure!(
        error.contains("E-VOLUME-REFUSED") && error.contains(cause),
        "{error}"
    );
    Ok(())
}

/// Checks `volume list`, and what `cluster status` predicts.
fn check_predicted(app: Application, cause: &str) -> Result<()> {
    let list = app.volume(&format!("list {}", app.namespace))?;
    let obstacle = &list["applications"][0]["parts"][0]["obstacle"];
    ensure!(obstacle.to_string().contains(cause), "{list}");
    eventually(|| {
        let output = app.cluster.master().run(&["cluster", "status", "--json"]);
        let status: Value = serde_json::from_str(&output.stdout)?;
        let effects = elements(&status["homes"]).flat_map(|home| elements(&home["if_lost"]));
        let mut losses = effects.filter(|effect| effect["code"] == "E-LOSS-DATA");
        ensure!(
            losses.any(|loss| loss.to_string().contains(cause)),
            "{status}"
        );
        Ok(())
    })
}
