//! The start of k3s: which one, after what work of the disk, and what follows when it was another than before.

use std::time::Instant;

use hepto_sandbox::{self as sandbox, Program};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::acquire::{History, Known, PROGRAM};
use crate::api_target::Target;
use crate::drain::{self, By};
use crate::lifecycle::{Event, Lifecycle};
use crate::machine_arguments::Machine;
use crate::paths::{ETC, outside};
use crate::upgrade::{Plan, Stage, Trial, progress_file};
use crate::version::Kubernetes;
use crate::{
    Error, ID, Join, LOG, Role, Supervisor, argument, config_files, containerd, log_error,
    no_proxy, refounding, several_masters,
};

/// What the disk has to do before a start, under way.
pub(super) type DiskWork = (Plan, JoinHandle<Result<Kubernetes, String>>);

/// Waits for the disk; for ever where it has nothing to do. Cancel-safe.
pub(super) async fn disk_done(work: Option<&mut DiskWork>) -> Result<Kubernetes, String> {
    match work {
        Some((_, work)) => work.await.unwrap_or_else(|error| Err(error.to_string())),
        None => std::future::pending().await,
    }
}

impl Supervisor {
    /// Why `plan` must not be carried out, if it is a rollback.
    pub(super) fn rollback_obstacle(&self, plan: &Plan) -> Option<String> {
        let is_rollback = matches!(plan, Plan::Return(_)) && self.role == Role::Server;
        is_rollback.then(|| progress_file::rollback_obstacle(&self.settings.directory))?
    }

    /// Has the disk do its part before a start, beside all else.
    pub(super) async fn begin_disk_work(&mut self, plan: Plan) {
        // One that was overtaken still writes.
        if self.disk_work.is_some() {
            let _ = disk_done(self.disk_work.as_mut()).await;
        }
        let (directory, store) = (self.settings.directory.clone(), self.settings.store.clone());
        let work = plan.clone();
        let work = move || {
            progress_file::prepare(&directory, &store, &work)?;
            let known = work.known();
            let program = store.path(&known.sha256, PROGRAM);
            Ok(Kubernetes::of(&program, &known.name))
        };
        self.disk_work = Some((plan, tokio::task::spawn_blocking(work)));
    }

    /// The disk has done its part, or not.
    pub(super) fn on_disk(&mut self, done: Result<Kubernetes, String>, lifecycle: &mut Lifecycle) {
        let Some((plan, _)) = self.disk_work.take() else {
            return;
        };
        let result = done.map(|kubernetes| self.kubernetes = kubernetes);
        lifecycle.handle(Instant::now(), Event::DiskDone { plan, result });
    }

    /// Starts a k3s. Cancel-safe.
    ///
    /// # Errors
    /// Why it cannot be started now.
    pub(super) async fn spawn(
        &mut self,
        known: &Known,
        trial: Option<&Trial>,
        join: &Join,
    ) -> Result<(), String> {
        // All of it before it runs: who comes after us has to know what it finds.
        let noted = progress_file::write(&self.settings.directory, trial);
        noted.map_err(|error| format!("how far the upgrade is cannot be written: {error}"))?;
        let ran = Some(known.clone());
        let noted = History::update(&self.settings.directory, |history| history.ran = ran);
        noted.map_err(|error| error.to_string())?;
        let fitted = match self.role == self.settings.arguments.role {
            true => self.fit(self.kubernetes, join),
            // It goes on with what it was started with as a master.
            false => several_masters::refuse_removed(&self.settings.directory),
        };
        fitted.map_err(|error| error.to_string())?;
        self.record_maintenance();
        let program = self.program(known);
        self.log_begin = log_error::Place::end(&outside(&self.settings.directory, LOG));
        let spawned = self.sandbox.spawn(&program).await;
        spawned.map_err(|error| error.to_string())
    }

    /// Writes what this machine and the k3s that is about to start need of each other.
    fn fit(&mut self, kubernetes: Kubernetes, join: &Join) -> Result<(), Error> {
        if self.role == Role::Agent && several_masters::has_etcd(&self.settings.directory) {
            config_files::prepare(&mut self.settings, false)?;
            let aside = several_masters::set_aside(&self.settings.directory)?;
            tracing::info!(
                aside = %aside.unwrap_or_default().display(),
                "moved aside what this node had as a master: the cluster's data, and all its secrets"
            );
        }
        config_files::write_secrets(&self.settings)?;
        config_files::record_start(&self.settings)?;
        let machine = Machine::observe();
        if !std::mem::replace(&mut self.told_machine, true) {
            machine.warn(kubernetes);
        }
        if self.settings.arguments.role == Role::Server {
            config_files::age_tokens(&self.settings.directory)?;
        }
        crate::path_overrides::prepare(&self.settings.directory);
        containerd::prepare(
            &self.settings.directory,
            machine.can_lower_oom_score,
            kubernetes,
        )?;
        config_files::write_kubelet(&self.settings.directory, &self.settings.arguments)?;
        let directory = &self.settings.directory;
        let mut arguments = machine.arguments(&self.settings.arguments, kubernetes);
        arguments.join = join.clone();
        let is_told = (arguments.role, join) != (Role::Agent, &Join::Known);
        if arguments.has_several_masters() && !is_told {
            // With another one k3s would forget the masters that it has learned of.
            arguments.join = config_files::joined_by(directory).map_or(Join::Known, Join::By);
        }
        if arguments.role == Role::Server {
            several_masters::record_founding(directory, join)?;
        }
        if matches!(join, Join::Anew { .. }) {
            let from = refounding::begin(directory)?;
            arguments.join = Join::Anew { from };
        }
        config_files::write_config(directory, &arguments, self.settings.held.as_ref())
    }

    /// Has the pods go elsewhere, in half of the time that a stop may take: the other half is for those that stay.
    pub(super) async fn drain(&self) {
        let (target, enter) = (self.target(), self.enter.clone());
        let deadline = Instant::now() + self.settings.drain / 2;
        let work = move || {
            enter().map_err(|error| format!("cannot enter the node's network: {error}"))?;
            let tell = |pod: &str| tracing::info!(pod, "asked to go to another node");
            drain::drain(&target, By::Stop, deadline, &tell).map_err(|error| error.to_string())
        };
        let (sender, receiver) = oneshot::channel();
        // A thread of its own: it stays in the node's network.
        let started = std::thread::Builder::new()
            .name("hepto-drain".into())
            .spawn(move || drop(sender.send(work())));
        drop(started);
        match receiver.await {
            Ok(Ok(drained)) => tracing::info!(
                gone = drained.gone.len(),
                left = ?drained.left,
                "drained; the node takes pods again when it is ready again"
            ),
            Ok(Err(why)) => {
                tracing::warn!(
                    code = "W-K3S-DRAIN",
                    fix = "nothing now; before the next stop, hepto-node drain says what stands in the way",
                    why,
                    "the pods cannot be asked to go elsewhere; they are ended here"
                );
            }
            Err(_) => tracing::warn!(
                code = "E-RUN-THREAD",
                fix = "raise the limit of tasks (TasksMax= of the unit)",
                "the drain could not be started"
            ),
        }
    }

    /// From now on an upgrade can return to the k3s that runs.
    pub(super) fn record_good(&self, running: Option<&Known>) {
        let Some(good) = running.cloned() else {
            return;
        };
        let noted = History::update(&self.settings.directory, |history| {
            history.good = Some(good);
        });
        if let Err(error) = noted {
            tracing::warn!(code = "W-K3S-NOTE", fix = error.fix(), %error, "that the node was ready with this k3s cannot be noted: the next upgrade may have no way back");
        }
    }

    /// Has the disk know how far an upgrade is, and the log what became of it.
    pub(super) fn save(&mut self, lifecycle: &Lifecycle) {
        let trial = lifecycle.trial();
        if self.saved.as_ref() == trial {
            return;
        }
        // A cancelled rollback changes it without the node becoming ready.
        self.record_good(lifecycle.good());
        if let Some(trial) = trial {
            tell(self.saved.as_ref(), trial);
        }
        if let Err(error) = progress_file::write(&self.settings.directory, trial) {
            tracing::warn!(code = "W-K3S-NOTE", fix = "make room in node.storage", %error, "how far an upgrade of k3s is cannot be written");
        }
        self.saved = trial.cloned();
    }

    fn program(&self, known: &Known) -> Program {
        let command = self.role.command();
        let config = format!("{}/config.yaml", ETC);
        let path = self.settings.store.path(&known.sha256, PROGRAM);
        let mut env = no_proxy::excepting(sandbox::environment(), &self.settings.unproxied);
        if self.role == Role::Server && self.settings.arguments.has_several_masters() {
            let (name, period) = argument::timers::LEADER_VARIABLE;
            env.push((name.into(), period.into()));
        }
        Program {
            id: ID.into(),
            argv: vec![
                path.display().to_string(),
                command.into(),
                "--config".into(),
                config,
            ],
            env,
            notify: true,
            log: LOG.into(),
        }
    }

    /// What a probe asks.
    pub(super) fn target(&self) -> Target {
        let arguments = &self.settings.arguments;
        let bound = arguments
            .addresses
            .first()
            .copied()
            .filter(|_| arguments.bind_overlay);
        Target::new(
            self.role,
            arguments.node.clone(),
            &self.settings.directory,
            bound.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into()),
        )
    }
}

/// Logs how far an upgrade has come.
fn tell(before: Option<&Trial>, trial: &Trial) {
    let name = &trial.to.name;
    match (before.map(|before| &before.stage), &trial.stage) {
        (Some(Stage::Trying), Stage::Settling) => {
            tracing::info!(k3s = name, "k3s was replaced, and is ready");
        }
        (_, Stage::Failed(why)) if trial.from.is_none() => tracing::error!(
            code = "E-K3S-ROLLBACK",
            fix = "fix what k3s's log reports, or configure a later k3s; then hepto-node reload",
            "{name} is not ready and is not rolled back: {why}"
        ),
        (_, Stage::Returning(why)) => tracing::error!(
            code = "E-K3S-UPGRADE",
            fix = "its log has why; name another one in the config, or the same again, then hepto-node reload",
            "{name} is given up, and the earlier k3s started again: {why}"
        ),
        // Told when it was given up.
        (Some(Stage::Returning(_)), Stage::Failed(_)) => {}
        (_, Stage::Failed(why)) => tracing::error!(
            code = "E-K3S-UPGRADE",
            fix = "see to what stands in the way, then hepto-node reload",
            "{name} is not tried, and the earlier k3s goes on, since there would be no way back: {why}"
        ),
        _ => {}
    }
}
