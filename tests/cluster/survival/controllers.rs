//! Restores while Flux, Argo CD or Helm deploy the application. It runs the commands that the messages give.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hepto_tests::guide;

use super::application::{Application, GITEA, Kind, SCRIPTS, State};
use crate::check::{eventually, seconds_since};
use crate::cluster::Cluster;
use crate::monitoring::wait_for_problem;
use crate::terminal;

/// A directory with the binary `kustomize-controller` and the YAML of its CRD.
pub const FLUX_ENV: &str = "HEPTO_FLUX";
/// A directory with the binary `argocd` and the YAML of its CRDs. `redis-server` must be installed.
pub const ARGO_ENV: &str = "HEPTO_ARGO";
/// Three of the intervals in the scripts.
const RECONCILIATIONS: Duration = Duration::from_secs(30);

/// Gitea, and the controller that deploys it.
struct FromGit<'a> {
    application: Application<'a>,
    script: &'static str,
    /// How a refusal names the object that deploys it.
    manager: &'static str,
    /// The object that the script's action `misapply` adds, if it has that action.
    misapplied: Option<&'static str>,
}

impl<'a> FromGit<'a> {
    fn application(cluster: &'a mut Cluster, namespace: &'static str) -> Application<'a> {
        let kind = Kind { namespace, ..GITEA };
        Application { cluster, kind }
    }

    fn run(&self, action: &str) -> Result<String> {
        let namespace = self.application.kind.namespace;
        let script = format!(
            "NAMESPACE={namespace} bash {SCRIPTS:?}/{} {action}",
            self.script
        );
        terminal::run(self.application.cluster.master(), &script)
    }
}

/// Returns the first command in a message that starts with these words.
fn advised_command<'a>(message: &'a str, start: &str) -> Result<&'a str> {
    let position = message.find(start);
    let rest = &message[position.with_context(|| format!("no {start} in:\n{message}"))?..];
    rest.split(['`', '\n']).next().context("an empty command")
}

pub fn with_flux(cluster: &mut Cluster, _: &[Kind]) -> Result<String> {
    from_git(&FromGit {
        application: FromGit::application(cluster, "code"),
        script: "flux.sh",
        manager: "Kustomization code/gitea",
        misapplied: Some("Kustomization flux-system/typo"),
    })
}

pub fn with_argo(cluster: &mut Cluster, _: &[Kind]) -> Result<String> {
    from_git(&FromGit {
        application: FromGit::application(cluster, "source"),
        script: "argo.sh",
        manager: "Application argocd/gitea",
        misapplied: None,
    })
}

/// Gitea from Git is deleted and comes back empty, and then has a migrating upgrade rolled back.
fn from_git(git: &FromGit<'_>) -> Result<String> {
    let application = &git.application;
    application.on_first_primary(|| git.run("start").and_then(|_| git.run("wait")))?;
    let result = deleted(git).and_then(|restore| {
        let rollback = rolled_back(git)?;
        if let Some(object) = git.misapplied {
            git.run("misapply")?;
            wait_for_problem(application.cluster.master(), &[object, "not deployed"])?;
        }
        Ok(format!("restore in {restore}, rollback in {rollback}"))
    });
    git.run("stop")?;
    result
}

fn deleted(git: &FromGit<'_>) -> Result<String> {
    let application = &git.application;
    let saved = application.save()?;
    application.on_first_primary(|| {
        application.delete_namespace()?;
        git.run("wait")
    })?;
    let took = restore_recreated(application, &saved, CommandSource::Guide)?;
    sleep(RECONCILIATIONS);
    git.run("wait")?;
    application.check(&saved)?;
    Ok(took)
}

/// Where a restore command is taken from.
#[derive(Clone, Copy)]
enum CommandSource {
    /// The guide names the namespace.
    Guide,
    /// The error message names one claim, which selects its application.
    Message,
}

/// Checks that the empty application is reported and not restored by mistake, and repairs it.
fn restore_recreated(
    application: &Application<'_>,
    saved: &State,
    source: CommandSource,
) -> Result<String> {
    let master = application.cluster.master();
    let claim = format!(
        "{}/{}",
        application.kind.namespace, application.kind.claims[0]
    );
    terminal::wait_for_problem(master, &["W-VOLUME-RECREATED", &claim])?;
    application.back_up()?;
    let refusal = application.try_volume("restore", "")?;
    let refusal = refusal.require(1, &["E-VOLUME-AMBIGUOUS"])?;
    let advised = advised_command(&refusal, "hepto-node volume restore")?;
    let namespace = application.kind.namespace;
    let expected = application
        .kind
        .claims
        .map(|name| format!("hepto-node volume restore {namespace}/{name} --before-deletion"));
    ensure!(
        expected.contains(&advised.to_owned()),
        "unexpected advice: {advised}"
    );
    let command = match source {
        CommandSource::Guide => {
            guide::block("apps/gitops.md#get-the-data-back-into-an-empty-application")
                .replace("blog", namespace)
        }
        CommandSource::Message => advised.to_owned(),
    };
    let start = Instant::now();
    terminal::run(master, &command)?;
    let took = seconds_since(start);
    application.check_items(saved)?;
    eventually(|| {
        let problems = master.problems_about(&claim).map_err(anyhow::Error::msg)?;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })?;
    Ok(took)
}

fn rolled_back(git: &FromGit<'_>) -> Result<String> {
    let application = &git.application;
    let master = application.cluster.master();
    let is_migrated = || -> Result<bool> {
        let (_, directory) = application.locate(application.kind.claims[0])?;
        Ok(directory.join("migrated").exists())
    };
    let saved = application.save()?;
    let [backup, rollback] = guide::blocks("apps/gitops.md#roll-back-an-upgrade");
    application.try_guide(&backup)?.require(0, &[])?;
    git.run("commit 2")?;
    git.run("wait")?;
    application.write()?;
    let refusal = application.try_guide(&rollback)?;
    let refusal = refusal.require(1, &["E-OBJECTS-MANAGED", git.manager])?;
    ensure!(is_migrated()?, "version 2 has not migrated the data");

    terminal::run(master, advised_command(&refusal, "hepto-node kubectl")?)?;
    let start = Instant::now();
    let report = application.try_guide(&rollback)?.require(0, &[])?;
    let took = seconds_since(start);
    sleep(RECONCILIATIONS);
    application.check(&saved)?;
    ensure!(!is_migrated()?, "the rollback was undone");

    git.run("commit 1")?;
    terminal::run(master, advised_command(&report, "hepto-node kubectl")?)?;
    git.run("wait")?;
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
    let took = restore_recreated(application, &saved, CommandSource::Message)?;
    application.script("upgrade")?;
    application.check_items(&saved)?;
    Ok(took)
}
