//! Restores and moves keep the files that backups leave out.

use anyhow::{Context, Error, Result, ensure};
use serde_json::json;

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;

const ADD_PHOTO: &str = "cd /data/photos; echo new > new.jpg; \
    echo 'Signature: 8a477f597d28d172789f06886806bc55' > CACHEDIR.TAG";

/// Restores a backup from before a directory got a tag and a file.
pub fn tagged_directory(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "tagged",
    };
    app.install("venus", |_| {})?;
    app.shell("mkdir /data/photos; echo old > /data/photos/old.jpg")?;
    let first = back_up(app)?;
    let restore = format!("restore tagged --snapshot {first} --yes");
    app.shell(ADD_PHOTO)?;
    let second = back_up(app)?;
    app.volume(&restore)?;
    ensure!(app.shell("ls /data/photos")? == "old.jpg");
    let files = app.volume(&format!(
        "files tagged/data --recursive --snapshot {second}"
    ))?;
    ensure!(files.to_string().contains("new.jpg"), "{files}");

    app.kubectl("annotate pvc data hepto-node/backup-caches=false")?;
    app.shell(ADD_PHOTO)?;
    app.back_up()?;
    app.volume(&restore)?;
    ensure!(app.shell("cat /data/photos/new.jpg")? == "new");
    app.kubectl("delete deployment app")?;
    Ok("new.jpg is in a backup by default, and stays in place if caches are excluded".into())
}

/// Returns the ID of the new backup.
fn back_up(app: Application) -> Result<String> {
    app.back_up()?;
    let name = format!("{}/data", app.namespace);
    let status = app
        .cluster
        .master()
        .volume_status(&name)
        .map_err(Error::msg)?;
    let id = status["backups"][0]["snapshot"].as_str();
    Ok(id.with_context(|| status.to_string())?.to_owned())
}

/// Moves an application that is not Ready without its excluded directory.
pub fn undone_move(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "excluded",
    };
    app.install("venus", |spec| {
        let exec = json!({ "command": ["sh", "-c", "test -f /data/media/film"] });
        spec["containers"][0]["readinessProbe"] = json!({ "exec": exec, "periodSeconds": 1 });
    })?;
    app.kubectl("annotate pvc data hepto-node/backup-exclude=media hepto-node/ready-timeout=40s")?;
    app.shell("mkdir /data/media; echo only > /data/media/film; echo text > /data/index")?;
    app.kubectl("rollout status deployment/app --timeout=60s")?;
    app.back_up()?;
    let error = app
        .volume("move excluded pluto --yes")
        .err()
        .context("the move succeeded")?;
    let events = app.kubectl("get events")?;
    ensure!(events.contains("VolumeOperationUndone"), "{error}");
    let (node, _) = app.locate("data")?;
    ensure!(node == "venus", "the claim is on {node}: {error}");
    ensure!(app.shell("cat /data/media/film")? == "only");
    app.kubectl("rollout status deployment/app --timeout=60s")?;
    eventually(|| {
        // This also makes the master poll the nodes.
        app.back_up()?;
        let problems = app
            .cluster
            .master()
            .problems_about("keeps the excluded paths");
        let problems = problems.map_err(Error::msg)?;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })?;
    app.kubectl("delete deployment app")?;
    Ok("the move was undone, and the pod is Ready on venus with its media".into())
}
