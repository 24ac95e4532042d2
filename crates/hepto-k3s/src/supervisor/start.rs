//! Starting k3s: disk preparation, config files, and persistence of the upgrade state.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_sandbox::{self as sandbox, Program};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::preflight::Preflight;
use crate::acquire::{BinaryInfo, History, PROGRAM};
use crate::host_arguments::Host;
use crate::lifecycle::{Event, Lifecycle};
use crate::paths::{CONFIG_DIR, host_path};
use crate::upgrade::{Attempt, Plan, Stage, progress_file};
use crate::version::{self, KubernetesVersion};
use crate::{
    Error, Join, LOG_PATH, PROGRAM_ID, Role, Supervisor, argument, cluster_reset, config_files,
    containerd, ha, last_logged_error, migration, no_proxy,
};

/// The requests of a drain may outlast its timeout by this much, if no API server responds.
const DRAIN_OVERRUN: Duration = Duration::from_secs(3);

/// A running task that prepares the disk for a start, with its plan.
pub(super) type DiskWork = (Plan, JoinHandle<Result<DiskResult, Diagnostic>>);

/// What the disk task has found.
pub(super) struct DiskResult {
    kubernetes: KubernetesVersion,
    preflight: Preflight,
    /// `None` unless the datastore was to be converted.
    migration: Option<Result<(), Diagnostic>>,
}

/// Waits for the disk task, or forever if there is none. Cancel-safe.
pub(super) async fn disk_done(work: Option<&mut DiskWork>) -> Result<DiskResult, Diagnostic> {
    match work {
        Some((_, work)) => work
            .await
            .unwrap_or_else(|error| Err(diagnostic!(E_RUN_THREAD::k3s_disk_task, error))),
        None => std::future::pending().await,
    }
}

impl Supervisor {
    /// Starts the disk work for `plan` in the background, and [`Event::DiskDone`] follows. Returns
    /// [`Event::RollbackRefused`] instead if `plan` is an impossible rollback. Cancel-safe.
    pub async fn start_disk_work(&mut self, plan: Plan, lifecycle: &Lifecycle) -> Option<Event> {
        if matches!(plan, Plan::Rollback(_))
            && self.role == Role::Server
            && let Some(reason) = progress_file::rollback_obstacle(&self.settings.directory)
        {
            return Some(Event::RollbackRefused(reason));
        }
        // A superseded task may still be writing.
        if self.disk_work.is_some() {
            let _ = disk_done(self.disk_work.as_mut()).await;
        }
        let directory = self.settings.directory.clone();
        let store = self.settings.store.clone();
        let init = self.sandbox.host_pid(1);
        let has_datastore = self.has_local_datastore();
        let wants_migration = lifecycle.wants_migration();
        let args = self.settings.arguments.extra.clone();
        let work = plan.clone();
        let work = move || {
            migration::discard(&directory)?;
            progress_file::prepare(&directory, &store, &work)?;
            let binary = work.binary();
            let program = store.path(&binary.sha256, PROGRAM);
            let preflight = Preflight::run(&directory, init, has_datastore);
            let migrates = wants_migration && preflight.is_clean();
            Ok(DiskResult {
                migration: migrates.then(|| migration::prepare(&directory, &args)),
                preflight,
                kubernetes: version::detect(&program, &binary.name),
            })
        };
        self.disk_work = Some((plan, tokio::task::spawn_blocking(work)));
        None
    }

    /// Returns the events for the result of the disk task.
    pub(super) fn on_disk(&mut self, done: Result<DiskResult, Diagnostic>) -> Vec<Event> {
        let Some((plan, _)) = self.disk_work.take() else {
            return Vec::new();
        };
        let mut events = Vec::new();
        let result = done.map(|found| {
            self.kubernetes = found.kubernetes;
            self.preflight = found.preflight;
            events.extend(found.migration.map(Event::MigrationPrepared));
        });
        events.push(Event::DiskDone { plan, result });
        events
    }

    /// Starts k3s. Returns [`Event::PrepareFailed`] if it cannot be started now. Cancel-safe.
    pub async fn spawn(&mut self, binary: &BinaryInfo, lifecycle: &Lifecycle) -> Option<Event> {
        let error = self.try_spawn(binary, lifecycle).await.err()?;
        Some(Event::PrepareFailed(error.message()))
    }

    async fn try_spawn(
        &mut self,
        binary: &BinaryInfo,
        lifecycle: &Lifecycle,
    ) -> Result<(), Diagnostic> {
        cluster_reset::adopt(
            &self.settings.directory,
            self.settings.arguments.role,
            lifecycle.reset_at(),
        )?;
        let checked = self.check_preflight(lifecycle.join());
        self.preflight_error = checked.clone().err();
        checked?;
        // Persist everything before the start, so that a later supervisor can interpret what it
        // finds.
        let recorded = progress_file::write(&self.settings.directory, lifecycle.attempt());
        recorded.map_err(|error| diagnostic!(E_K3S_FILE::upgrade_progress, error))?;
        let last_started = Some(binary.clone());
        History::update(&self.settings.directory, |history| {
            history.last_started = last_started
        })?;
        if matches!(lifecycle.join(), Join::Via(_)) {
            ha::delay_rejoin(&self.settings.directory)?;
        }
        if self.role == self.settings.arguments.role {
            self.write_start_files(self.kubernetes, lifecycle.join())?;
        } else {
            // A leaving master keeps the settings with which it was started.
            ha::refuse_removed(&self.settings.directory)?;
        }
        self.record_maintenance();
        let program = self.program(binary);
        self.log_start =
            last_logged_error::Position::end(&host_path(&self.settings.directory, LOG_PATH));
        Ok(self.sandbox.spawn(&program).await?)
    }

    /// Writes the files for the next start, which depend on the host and the k3s version.
    fn write_start_files(
        &mut self,
        kubernetes: KubernetesVersion,
        join: &Join,
    ) -> Result<(), Error> {
        if self.role == Role::Agent && ha::has_server_data(&self.settings.directory) {
            config_files::prepare(&mut self.settings, false)?;
            let aside = ha::set_aside(&self.settings.directory)?;
            tracing::info!(
                aside = %aside.unwrap_or_default().display(),
                "moved aside this node's data from its time as a master: the cluster's data, and all its secrets"
            );
        }
        config_files::write_secrets(&self.settings)?;
        config_files::record_start(&self.settings)?;
        let host = Host::detect();
        if !std::mem::replace(&mut self.host_warnings_logged, true) {
            host.warn(kubernetes);
        }
        if self.settings.arguments.role == Role::Server {
            config_files::age_tokens(&self.settings.directory)?;
            config_files::skip_gateway_api(&self.settings.directory)?;
        }
        crate::path_overrides::prepare(&self.settings.directory);
        containerd::prepare(
            &self.settings.directory,
            host.can_lower_oom_score,
            kubernetes,
        )?;
        config_files::write_kubelet(
            &self.settings.directory,
            &self.settings.arguments,
            kubernetes,
        )?;
        let directory = &self.settings.directory;
        let mut arguments = host.arguments(&self.settings.arguments, kubernetes);
        arguments.join = join.clone();
        let has_explicit_join = (arguments.role, join) != (Role::Agent, &Join::Implicit);
        if arguments.is_ha() && !has_explicit_join {
            // With a different server URL, k3s would forget the masters that it has discovered.
            let target = config_files::last_join_target(directory);
            arguments.join = target
                .filter(|name| arguments.masters.contains(name))
                .map_or(Join::Implicit, Join::Via);
        }
        if arguments.role == Role::Server {
            ha::record_bootstrap(directory, join)?;
        }
        if matches!(join, Join::Reset { .. }) {
            let from = cluster_reset::begin(directory)?;
            arguments.join = Join::Reset { from };
        }
        config_files::write_config(directory, &arguments, self.settings.held.as_ref())
    }

    /// Evicts the pods within half of the stop grace period. The other half is for those that
    /// remain.
    pub(super) async fn drain(&self) {
        let limit = self.settings.drain / 2;
        let mut task = self.kube.drain(limit);
        match timeout(limit + DRAIN_OVERRUN, task.recv()).await {
            Ok(Some(Ok(drained))) => tracing::info!(
                gone = drained.evicted.len(),
                left = ?drained.remaining,
                "drained; the node accepts pods again when it is next ready"
            ),
            Ok(Some(Err(error))) => log!(WARN, diagnostic!(W_K3S_DRAIN), why = error.message()),
            Ok(None) => log!(WARN, diagnostic!(E_RUN_THREAD::k3s_drain)),
            Err(_) => {
                let why = hepto_kube::Error::Timeout.to_string();
                log!(WARN, diagnostic!(W_K3S_DRAIN), why);
            }
        }
    }

    /// Records `running` as the rollback target for later upgrades.
    pub(super) fn record_good(&self, running: Option<&BinaryInfo>) {
        let Some(last_good) = running.cloned() else {
            return;
        };
        let recorded = History::update(&self.settings.directory, |history| {
            history.last_good = Some(last_good);
        });
        if let Err(error) = recorded {
            let fix = error.diagnostic().fix_text().cloned();
            log!(WARN, diagnostic!(W_K3S_NOTE::last_good).with_fix(fix), %error);
        }
    }

    /// Persists and logs changes of the upgrade state.
    pub(super) fn save(&mut self, lifecycle: &Lifecycle) {
        let attempt = lifecycle.attempt();
        if self.saved.as_ref() == attempt {
            return;
        }
        // A cancelled rollback changes it without the node becoming ready.
        self.record_good(lifecycle.last_good());
        if let Some(attempt) = attempt {
            log_upgrade_stage(self.saved.as_ref(), attempt);
        }
        if let Err(error) = progress_file::write(&self.settings.directory, attempt) {
            log!(WARN, diagnostic!(W_K3S_NOTE::write), %error);
        }
        self.saved = attempt.cloned();
    }

    fn program(&self, binary: &BinaryInfo) -> Program {
        let command = self.role.command();
        let config = format!("{}/config.yaml", CONFIG_DIR);
        let path = self.settings.store.path(&binary.sha256, PROGRAM);
        let mut env = no_proxy::with_exclusions(sandbox::environment(), &self.settings.unproxied);
        if self.role == Role::Server && self.settings.arguments.uses_etcd() {
            let (name, period) = argument::timers::LEADER_RETRY_ENV;
            env.push((name.into(), period.into()));
        }
        Program {
            id: PROGRAM_ID.into(),
            argv: vec![
                path.display().to_string(),
                command.into(),
                "--config".into(),
                config,
            ],
            env,
            notify: true,
            log: LOG_PATH.into(),
        }
    }
}

/// Logs a transition of the upgrade state.
fn log_upgrade_stage(before: Option<&Attempt>, attempt: &Attempt) {
    let name = &attempt.to.name;
    match (before.map(|before| &before.stage), &attempt.stage) {
        (Some(Stage::Trying), Stage::Probation) => {
            tracing::info!(k3s = name, "k3s was replaced, and is ready");
        }
        (_, Stage::Failed(reason)) if attempt.from.is_none() => log!(
            ERROR,
            diagnostic!(E_K3S_ROLLBACK::log_cancelled, name, reason)
        ),
        (_, Stage::RollingBack(reason)) => log!(
            ERROR,
            diagnostic!(E_K3S_UPGRADE::rolling_back, name, reason)
        ),
        // Already logged when the rollback began.
        (Some(Stage::RollingBack(_)), Stage::Failed(_)) => {}
        (_, Stage::Failed(reason)) => {
            log!(ERROR, diagnostic!(E_K3S_UPGRADE::not_started, name, reason))
        }
        _ => {}
    }
}
