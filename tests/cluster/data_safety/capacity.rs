//! Two applications each request 35 % of a node's memory, and the other homes have room for one.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;

pub fn room_for_one(cluster: &mut Cluster) -> Result<String> {
    let cluster = &*cluster;
    let [first, second, ballast] =
        ["room-a", "room-b", "room-ballast"].map(|namespace| Application { cluster, namespace });
    let result = install(first, second, ballast).and_then(|()| lose_venus(first, second));
    first.kubectl("uncordon mars")?;
    first.kubectl("delete namespace room-a room-b room-ballast --ignore-not-found")?;
    result?;
    Ok("warned beforehand; one runs on pluto, the other on venus with its last write".into())
}

fn install(first: Application, second: Application, ballast: Application) -> Result<()> {
    let allocatable =
        first.kubectl("get node pluto --output=jsonpath={.status.allocatable.memory}")?;
    let allocatable = allocatable.trim();
    let number = allocatable.trim_end_matches(char::is_alphabetic);
    let request = format!(
        "{:.2}{}",
        number.parse::<f64>()? * 0.35,
        &allocatable[number.len()..]
    );
    for (app, node) in [(first, "venus"), (second, "venus"), (ballast, "pluto")] {
        app.install(node, |spec| {
            spec["containers"][0]["resources"] = json!({ "requests": { "memory": request } });
        })?;
        app.shell("echo saved >/data/note")?;
        app.back_up()?;
    }
    first.kubectl("cordon mars")?;
    eventually(|| {
        let status = first
            .cluster
            .master()
            .run(&["cluster", "status", "--json"])
            .stdout;
        ensure!(status.contains("no room for room-b"), "{status}");
        Ok(())
    })
}

/// Checks that the record has the usage from the pods' cgroups.
fn check_usage(app: Application) -> Result<()> {
    let records = app.kubectl("get configmaps --all-namespaces --output=json")?;
    let records: Value = serde_json::from_str(&records)?;
    let mut texts = records["items"]
        .as_array()
        .context("no items")?
        .iter()
        .map(Value::to_string);
    ensure!(
        texts.any(|text| text.contains(app.namespace) && text.contains(r#"\"usage\":{\"memory\""#)),
        "the record of {} has no usage",
        app.namespace
    );
    Ok(())
}

fn lose_venus(first: Application, second: Application) -> Result<()> {
    eventually(|| check_usage(first))?;
    second.shell("echo latest >/data/note")?;
    let cluster = first.cluster;
    let venus = cluster.node("venus");
    cluster.disconnect(venus);
    let result = fail_over(first, second);
    cluster.reconnect(venus);
    cluster.wait_until_ready();
    result?;
    ensure!(first.shell("cat /data/note")? == "saved");
    ensure!(second.locate("data")?.0 == "venus");
    ensure!(second.shell("cat /data/note")? == "latest");
    Ok(())
}

fn fail_over(first: Application, second: Application) -> Result<()> {
    // It is refused while the backup nodes have seen venus recently.
    eventually(|| first.volume("failover room-a --yes --no-wait"))?;
    let result = second.volume("failover room-b --to pluto --yes");
    let error = result.err().context("both have failed over")?;
    ensure!(error.to_string().contains("memory"), "{error}");
    eventually(|| {
        ensure!(first.locate("data")?.0 == "pluto");
        Ok(())
    })
}
