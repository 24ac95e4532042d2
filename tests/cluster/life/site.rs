//! An application whose volume is on the master, and is stolen with it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Error, Result, ensure};
use serde_json::json;

use super::world::{World, wait};
use crate::objects::{deployment_of, kubectl};
use crate::replication::homes;
use crate::{pods, terminal};

/// The name of the namespace, the Deployment and the claim.
const NAME: &str = "site";
const PAGE: &str = "written before the theft";

/// Deploys the site, writes its page, and backs it up.
pub fn deploy_on_master(world: &World) -> Result<()> {
    let master = world.master();
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAME } });
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": NAME, "namespace": NAME,
            "annotations": { "volume.kubernetes.io/selected-node": master.name() },
        },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } },
    });
    let mut spec = pods::spec();
    spec["volumes"] = json!([{ "name": NAME, "persistentVolumeClaim": { "claimName": NAME } }]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": NAME, "mountPath": "/data" }]);
    let mut deployment = deployment_of(NAME, 1, &spec);
    deployment["metadata"]["namespace"] = NAME.into();
    pods::apply(master, &[namespace, claim, deployment]).map_err(Error::msg)?;
    let (node, page) = wait_until_running(world)?;
    ensure!(node == master.name(), "the site is on {node}");
    fs::write(page, PAGE)?;
    back_up(world)
}

/// Checks that the site runs with its page, and can be backed up.
pub fn check(world: &World) -> Result<()> {
    let (_, page) = wait_until_running(world)?;
    ensure!(fs::read_to_string(page)? == PAGE, "the page has changed");
    back_up(world)
}

/// Returns the site's node, and the host path of its page.
fn wait_until_running(world: &World) -> Result<(String, PathBuf)> {
    let arguments = format!("--namespace {NAME} rollout status deployment/{NAME} --timeout=3m");
    kubectl(world.master(), &arguments).map_err(Error::msg)?;
    let (node, directory) = homes::locate(&world.gitea.cluster, NAME, NAME).map_err(Error::msg)?;
    Ok((node, directory.join("index.html")))
}

fn back_up(world: &World) -> Result<()> {
    let command = format!("hepto-node volume backup {NAME}");
    wait("the site is backed up", || {
        terminal::run(world.master(), &command).map(drop)
    })
}
