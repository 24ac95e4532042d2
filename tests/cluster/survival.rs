//! Whole applications survive, with their volumes, objects and images: Gitea and PostgreSQL from a
//! Helm chart, and the tutorial's WordPress. No registry is reachable.

pub mod application;
mod controllers;
mod idle;
mod nodes;
mod omissions;
mod refusals;
mod rehearsal;
mod restore;
mod scheduling;

use std::time::Duration;

use anyhow::{Result, bail};

use self::application::{Application, GITEA, Kind, WORDPRESS};
use crate::cluster::Cluster;
use crate::replication::homes::{self, Provisioner};
use crate::report::{ROWS_ENV, Report, selected_rows};

/// Timeout for all rows together.
pub const TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// A scenario, which returns its observation.
#[derive(Clone, Copy)]
enum Scenario {
    /// Runs once for each application.
    Each(fn(&Application<'_>) -> Result<String>),
    /// Runs for the Helm release alone.
    Gitea(fn(&Application<'_>) -> Result<String>),
    /// Runs once, for all applications.
    All(fn(&mut Cluster, &[Kind]) -> Result<String>),
}

/// The name, the expected result and the scenario of each row.
const ROWS: [(&str, &str, Scenario); 23] = [
    (
        "install",
        "the application is installed and backed up",
        Scenario::Each(restore::first_backup),
    ),
    (
        "images",
        "backup nodes get the images that only the primary has",
        Scenario::Each(nodes::images),
    ),
    (
        "idle",
        "an idle application adds at most 0.1 GB of traffic a month",
        Scenario::All(idle::traffic),
    ),
    (
        "empty-copy",
        "a copy that is Ready without the content fails --expect",
        Scenario::Each(rehearsal::empty_copy),
    ),
    (
        "one-node",
        "a chart stays on one node, and replicas spread",
        Scenario::All(scheduling::one_node),
    ),
    (
        "colocation",
        "pods without a claim join their application, and follow a move",
        Scenario::All(scheduling::colocation),
    ),
    // Before claims are deleted: the earlier release reserves an equal share for each of them.
    (
        "released",
        "a node of an earlier release gets volume backups, and volume list says what it lacks",
        Scenario::All(nodes::earlier_release),
    ),
    (
        "upgrade",
        "one command undoes an upgrade that migrates the database and crashes",
        Scenario::Each(restore::failed_upgrade),
    ),
    (
        "uninstall",
        "one command restores an uninstalled application",
        Scenario::Each(restore::uninstalled),
    ),
    (
        "reinstall",
        "one command puts the earlier data and password into a new installation",
        Scenario::Gitea(controllers::reinstalled),
    ),
    (
        "flux",
        "Gitea from Git gets its data back while Flux runs, and a rollback stays",
        Scenario::All(controllers::with_flux),
    ),
    (
        "argo",
        "the same with Argo CD",
        Scenario::All(controllers::with_argo),
    ),
    (
        "pending-upgrade",
        "a backup from during helm upgrade does not block Helm",
        Scenario::Gitea(omissions::pending_upgrade),
    ),
    (
        "omissions",
        "a restore gets past its own webhook, and names what it leaves out",
        Scenario::Gitea(omissions::named),
    ),
    (
        "rehearsal",
        "the original takes writes, and receives no packet from a rehearsal",
        Scenario::Each(rehearsal::under_writes),
    ),
    (
        "killed-rehearsal",
        "a rehearsal is cleaned up after kill -9",
        Scenario::Each(rehearsal::killed),
    ),
    (
        "terminating",
        "a restore into a terminating namespace is refused",
        Scenario::Each(refusals::terminating_namespace),
    ),
    (
        "missing-crd",
        "a custom resource is restored, or named if its CRD is gone",
        Scenario::Each(refusals::missing_crd),
    ),
    (
        "damaged-export",
        "a damaged export is refused, and one intact copy suffices",
        Scenario::Each(refusals::damaged_export),
    ),
    (
        "deleted",
        "one command restores a deleted namespace, which can then be upgraded",
        Scenario::Each(restore::deleted_namespace),
    ),
    (
        "delegated",
        "a delegated namespace is restored with its older node port, and its limits",
        Scenario::Gitea(restore::delegated_namespace),
    ),
    (
        "lost-home",
        "one command recovers from a lost home",
        Scenario::All(nodes::manual_failover),
    ),
    (
        "automatic",
        "automatic failover recovers from a lost home",
        Scenario::All(nodes::automatic_failover),
    ),
];

/// Runs the selected rows. The cluster outlives a row that fails.
///
/// `NAME:gitea` or `NAME:wordpress` restricts a row to one application. Each row installs the
/// applications that it needs.
pub fn check(report: &mut Report) {
    let mut cluster = homes::create(Provisioner::EnabledWithDns, |spec| {
        spec.with("backup", "space = \"12G\"")
    });
    for node in &mut cluster.nodes {
        node.install_at(&nodes::program_path(node));
        node.start();
    }
    homes::wait_until_ready(&cluster);
    let names = ROWS.map(|(name, ..)| name).join(",");
    for row in selected_rows(&names) {
        let (name, only) = row.split_once(':').unwrap_or((&row, ""));
        let mut kinds = vec![GITEA, WORDPRESS];
        kinds.retain(|kind| only.is_empty() || kind.name == only);
        let found = ROWS.iter().find(|(known, ..)| *known == name);
        let required = match name {
            "released" => Some(nodes::RELEASED_ENV),
            "flux" => Some(controllers::FLUX_ENV),
            "argo" => Some(controllers::ARGO_ENV),
            _ => None,
        };
        match found {
            Some((_, what, scenario)) if !kinds.is_empty() => {
                if required.is_none_or(|variable| report.require_path(what, name, variable)) {
                    run_row(&mut cluster, kinds, what, *scenario, report);
                }
            }
            _ => report.scenario(&row, || {
                bail!("{ROWS_ENV}: expected one of {names}, optionally with :gitea or :wordpress")
            }),
        }
    }
    cluster.stop(report);
}

fn run_row(
    cluster: &mut Cluster,
    mut kinds: Vec<Kind>,
    what: &str,
    scenario: Scenario,
    report: &mut Report,
) {
    if matches!(scenario, Scenario::Gitea(_)) {
        kinds = vec![GITEA];
    }
    kinds.retain(|kind| {
        let has_images = !kind.archives().is_empty();
        report.require(&format!("{}: {what}", kind.name), kind.name, has_images)
    });
    match scenario {
        Scenario::Each(run) | Scenario::Gitea(run) => {
            for kind in kinds {
                report.scenario(&format!("{}: {what}", kind.name), || {
                    run(&Application::installed(cluster, kind)?)
                });
            }
        }
        Scenario::All(_) if kinds.is_empty() => {}
        Scenario::All(run) => report.scenario(what, || run(cluster, &kinds)),
    }
}
