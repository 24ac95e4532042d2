//! Restores while Flux or Helm deploy the application. It runs the commands that the messages give.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::application::{Application, GITEA, Kind, SCRIPTS, State};
use crate::check::{eventually, seconds_since};
use crate::cluster::Cluster;
use crate::terminal;

/// A directory with the binary `kustomize-controller` and the YAML of its CRD.
pub const FLUX_ENV: &str = "HEPTO_FLUX";
const FROM_GIT: Kind = Kind {
    namespace: "code",
    ..GITEA
};
/// Three of the intervals in `flux.sh`.
const RECONCILIATIONS: Duration = Duration::from_secs(30);

fn flux(application: &Application<'_>, action: &str) -> Result<String> {
    let namespace = application.kind.namespace;
    let script = format!("NAMESPACE={namespace} bash {SCRIPTS:?}/flux.sh {action}");
    terminal::run(application.cluster.master(), &script)
}

/// Returns the first command in a message that starts with these words.
fn advised_command<'a>(message: &'a str, start: &str) -> Result<&'a str> {
    let position = message.find(start);
    let rest = &message[position.with_context(|| format!("no {start} in:\n{message}"))?..];
    rest.split(['`', '\n']).next().context("an empty command")
}

/// Gitea from Git is deleted and comes back empty, and then has a migrating upgrade rolled back.
pub fn from_git(cluster: &mut Cluster, _: &[Kind]) -> Result<String> {
    let application = &Application {
        cluster,
        kind: FROM_GIT,
    };
    application
        .on_first_primary(|| flux(application, "start").and_then(|_| flux(application, "wait")))?;
    let result = deleted(application).and_then(|restore| {
        let rollback = rolled_back(application)?;
        Ok(format!("restore in {restore}, rollback in {rollback}"))
    });
    flux(application, "stop")?;
    result
}

fn deleted(application: &Application<'_>) -> Result<String> {
    let saved = application.save()?;
    application.on_first_primary(|| {
        application.delete_namespace()?;
        flux(application, "wait")
    })?;
    let took = restore_recreated(application, &saved)?;
    sleep(RECONCILIATIONS);
    flux(application, "wait")?;
    application.check(&saved)?;
    Ok(took)
}

/// Checks that the empty application is reported and not restored by mistake, and repairs it.
fn restore_recreated(application: &Application<'_>, saved: &State) -> Result<String> {
    let master = application.cluster.master();
    let claim = format!(
        "{}/{}",
        application.kind.namespace, application.kind.claims[0]
    );
    terminal::wait_for_problem(master, &["W-VOLUME-RECREATED", &claim])?;
    application.back_up()?;
    let refusal = application.try_volume("restore", "--yes")?;
    let refusal = refusal.require(1, &["E-VOLUME-AMBIGUOUS"])?;
    let start = Instant::now();
    terminal::run(
        master,
        advised_command(&refusal, "hepto-node volume restore")?,
    )?;
    let took = seconds_since(start);
    application.check_items(saved)?;
    eventually(|| {
        let problems = master.problems_about(&claim).map_err(anyhow::Error::msg)?;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })?;
    Ok(took)
}

fn rolled_back(application: &Application<'_>) -> Result<String> {
    let master = application.cluster.master();
    let is_migrated = || -> Result<bool> {
        let (_, directory) = application.locate(application.kind.claims[0])?;
        Ok(directory.join("migrated").exists())
    };
    let saved = application.save()?;
    flux(application, "commit 2")?;
    flux(application, "wait")?;
    application.write()?;
    let refusal = application.try_volume("restore", "--objects --yes")?;
    let refusal = refusal.require(1, &["E-OBJECTS-MANAGED", "Kustomization code/gitea"])?;
    ensure!(is_migrated()?, "version 2 has not migrated the data");

    terminal::run(master, advised_command(&refusal, "hepto-node kubectl")?)?;
    let start = Instant::now();
    let report = application.volume("restore", "--objects --yes")?;
    let took = seconds_since(start);
    sleep(RECONCILIATIONS);
    application.check(&saved)?;
    ensure!(!is_migrated()?, "the rollback was undone");

    flux(application, "commit 1")?;
    terminal::run(master, advised_command(&report, "hepto-node kubectl")?)?;
    flux(application, "wait")?;
    application.check(&saved)?;
    ensure!(!is_migrated()?, "version 2 has run again");
    Ok(took)
}

/// The new installation has new claims, and a new random password for its database.
pub fn reinstalled(application: &Application<'_>) -> Result<String> {
    let saved = application.save()?;
    application.script("uninstall")?;
    application.kubectl("delete pvc --all")?;
    application.on_first_primary(|| application.script("deploy"))?;
    let took = restore_recreated(application, &saved)?;
    application.script("upgrade")?;
    application.check_items(&saved)?;
    Ok(took)
}
