//! Where the scheduler places new applications.

use std::collections::BTreeSet;

use anyhow::{Error, Result, ensure};

use super::application::{Application, GITEA, Kind, SCRIPTS};
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::objects::deployment_of;
use crate::{pods, terminal};

/// With random placement, all four would be on one node each in 1 of 81 runs.
const NAMESPACES: [&str; 4] = ["chart-1", "chart-2", "chart-3", "chart-4"];

/// The images are missing everywhere, so that they attract the pods to no node.
pub fn one_node(cluster: &mut Cluster, _: &[Kind]) -> Result<String> {
    let releases = NAMESPACES.map(|namespace| Application {
        cluster,
        kind: Kind { namespace, ..GITEA },
    });
    let nodes: Result<Vec<&str>> = releases.iter().map(place_release).collect();
    let replicas = place_replicas(&releases[0]);
    releases[0].kubectl(&format!(
        "delete namespace --ignore-not-found --timeout=5m {}",
        NAMESPACES.join(" ")
    ))?;
    // Their backups would be polled for 30 days.
    for release in &releases {
        for claim in GITEA.claims {
            // A claim may have had no backup yet.
            cluster
                .master()
                .volume(&format!("discard {}/{claim} --yes", release.kind.namespace))
                .ok();
        }
    }
    Ok(format!(
        "releases on {:?}, replicas on {:?}",
        nodes?, replicas?
    ))
}

pub fn colocation(cluster: &mut Cluster, _: &[Kind]) -> Result<String> {
    terminal::run(
        cluster.master(),
        &format!("NAMESPACE=colocation bash {SCRIPTS:?}/colocation.sh"),
    )
}

fn place_release<'a>(release: &Application<'a>) -> Result<&'a str> {
    release.kubectl(&format!("create namespace {}", release.kind.namespace))?;
    release.script("deploy_without_images")?;
    for claim in release.kind.claims {
        eventually(|| release.locate(claim))?;
    }
    Ok(release.primary()?.name())
}

fn place_replicas(release: &Application<'_>) -> Result<BTreeSet<String>> {
    let mut deployment = deployment_of("web", 3, &pods::spec());
    deployment["metadata"]["namespace"] = release.kind.namespace.into();
    pods::apply(release.cluster.master(), &[deployment]).map_err(Error::msg)?;
    release.kubectl("rollout status deployment/web --timeout=5m")?;
    let nodes = release.kubectl("get pods --selector=app=web --output=jsonpath={..nodeName}")?;
    let nodes: BTreeSet<String> = nodes.split_whitespace().map(str::to_owned).collect();
    ensure!(nodes.len() > 1, "all replicas are on {nodes:?}");
    Ok(nodes)
}
