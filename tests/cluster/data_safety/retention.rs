//! Named backups, the retention of a namespace, and erasure.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;

/// Restores a deleted namespace from a named backup, after the backups around it were erased.
pub fn named_backup(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "retained",
    };
    app.install("venus", |_| {})?;
    app.shell("echo 1 > /data/version")?;
    app.kubectl("set env deployment/app VERSION=1")?;
    app.back_up()?;
    app.volume("backup retained --name before-v2")?;
    app.volume("retention retained --days 90 --months 12")?;
    app.kubectl("rollout status deployment/app --timeout=2m")?;
    app.shell("echo 2 > /data/version")?;
    app.kubectl("set env deployment/app VERSION=2")?;
    app.back_up()?;

    app.kubectl("delete namespace retained --wait=false")?;
    eventually(|| {
        ensure!(
            app.kubectl("get namespace retained --ignore-not-found")?
                .trim()
                .is_empty()
        );
        ensure!(app.volume("list retained")?["volumes"][0]["state"] == "deleted");
        Ok(())
    })?;
    let history = app.volume("history retained/data")?;
    let newest = history[0]["time"].as_str().context("no backup")?;
    let report = app.volume(&format!("erase retained --before {newest} --yes"))?;
    ensure!(report["erased"].as_u64() >= Some(2), "{report}");

    app.volume("restore retained --objects --snapshot before-v2 --yes")?;
    ensure!(app.shell("echo $VERSION $(cat /data/version)")? == "1 1");
    app.back_up()?;
    let retention = app.volume("retention retained")?;
    ensure!(retention["months"] == 12, "{retention}");
    ensure!(
        retention["nodes"] == json!({ "mars": "applied", "pluto": "applied" }),
        "{retention}"
    );
    app.kubectl("delete deployment app")?;
    Ok(format!(
        "{} backups erased; version 1 is back, and still kept for 12 months",
        report["erased"]
    ))
}
