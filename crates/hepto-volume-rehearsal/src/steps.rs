//! Runs a rehearsal: isolate, restore, start, check, store the result, delete.

use std::time::Duration;

use futures_util::future::join_all;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_kube::storage::Readiness;
use hepto_volume::clock;
use hepto_volume::core::readiness::{Shortfall, shortfalls};
use hepto_volume::model::rehearsal::{LAST_REHEARSAL, LastRehearsal};
use hepto_volume::object::Object;
use hepto_volume_operations::{State, Ticket, api_error};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::isolation::Isolation;
use crate::manifests::pod_mut;
use crate::namespace::{KEPT, Namespace, POLL_INTERVAL, path};
use crate::plan::Rehearsal;

/// Without a readiness probe, a container is Ready until it crashes.
const MIN_READY_TIME: Duration = Duration::from_secs(3);
/// How long pods may be missing, blocked or crashing while no other pod is starting.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(180);
/// A pod may be Ready before its site is.
const SITE_TIMEOUT: Duration = Duration::from_secs(30);
const API_OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);
const DELETE_TIMEOUT: Duration = Duration::from_secs(180);

/// Receives the current step, and the bytes done and in total.
type Progress<'a> = &'a mut dyn FnMut(&str, Option<(u64, u64)>);

/// The result of a rehearsal.
#[derive(Default)]
pub struct Outcome {
    /// Why it has not passed.
    pub error: Option<Diagnostic>,
    /// How long the volumes took to restore.
    pub restore_time: Duration,
    /// The same, plus the time until the pods were Ready.
    pub total_time: Duration,
    /// The copy stays until a person deletes it.
    pub is_kept: bool,
    /// What is left undone.
    pub warnings: Vec<String>,
    ticket: Option<Ticket>,
}

impl Rehearsal<'_> {
    /// Runs it. When `interrupt` completes, it deletes the copy; the next time, it returns at once.
    pub async fn run(
        &self,
        progress: Progress<'_>,
        mut interrupt: impl AsyncFnMut(),
    ) -> Result<Outcome, Diagnostic> {
        let application = self.options.application;
        let mut outcome = Outcome::default();
        let copy = Namespace::create(&self.admin.storage, &self.original).await?;
        outcome.error = tokio::select! {
            result = self.test(&copy, progress, &mut outcome) => copy.check_exists().await.and(result).err(),
            error = copy.keep_alive() => Some(error),
            () = interrupt() => Some(diagnostic!(E_REHEARSAL_INTERRUPTED::signal, application).with_exit(Exit::Interrupted)),
        };
        // These errors, and those before the restore, show nothing about the backup.
        let inconclusive = [
            Code::E_REHEARSAL_INTERRUPTED,
            Code::E_VOLUME_API,
            Code::E_VOLUME_CANCELLED,
        ];
        if outcome.ticket.is_some()
            && outcome
                .error
                .iter()
                .all(|error| !inconclusive.contains(&error.code()))
        {
            self.store_result(&mut outcome).await;
            outcome.is_kept = self.options.keep && copy.set_heartbeat(KEPT).await.is_ok();
        }
        if !outcome.is_kept {
            progress("deleting the copy", None);
            tokio::select! {
                () = self.delete(&copy, outcome.ticket.as_ref()) => return Ok(outcome),
                () = sleep(DELETE_TIMEOUT) => {}
                () = interrupt() => {}
            }
            let Rehearsal { copy, node, .. } = self;
            outcome.warnings.push(format!(
                "The deletion of {copy} and of its volumes on {node} continues in the background."
            ));
        }
        Ok(outcome)
    }

    async fn test(
        &self,
        copy: &Namespace<'_>,
        progress: Progress<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), Diagnostic> {
        progress("verifying the isolation", None);
        let isolation = Isolation::create(
            &self.environment,
            copy,
            self.options.application,
            &self.node,
        )
        .await?;
        let start = Instant::now();
        let ticket = outcome
            .ticket
            .insert(self.admin.submit(&self.restore).await?);
        let result = self.wait_for_restore(ticket, progress).await;
        outcome.restore_time = start.elapsed();
        outcome.total_time = start.elapsed();
        result?;
        progress("starting the copy", None);
        for mut object in self.manifests.objects.iter().cloned() {
            if let Some(pod) = pod_mut(&mut object) {
                isolation.apply(pod);
            }
            copy.add(&object).await?;
        }
        let result = self.wait_for_pods().await;
        outcome.total_time = start.elapsed();
        result?;
        if let Some(text) = self.options.expect {
            progress("checking the site", None);
            self.check_site(copy, text).await?;
        }
        Ok(())
    }

    async fn wait_for_restore(
        &self,
        ticket: &Ticket,
        progress: Progress<'_>,
    ) -> Result<(), Diagnostic> {
        let mut last_response = Instant::now();
        loop {
            match self.admin.poll(ticket).await {
                Ok(State::Done) => return Ok(()),
                Ok(State::Failed(error)) => return Err(error),
                Ok(State::Running {
                    progress: bytes, ..
                }) => {
                    last_response = Instant::now();
                    progress(
                        "restoring the volumes",
                        bytes.map(|bytes| (bytes.done, bytes.total)),
                    );
                }
                Err(error) if last_response.elapsed() > API_OUTAGE_TIMEOUT => return Err(error),
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_pods(&self) -> Result<(), Diagnostic> {
        let start = Instant::now();
        let mut last_unready = start;
        let mut last_starting = start;
        loop {
            sleep(POLL_INTERVAL).await;
            let is_overdue = start.elapsed() > self.ready_timeout;
            let workloads = match self.admin.storage.workloads(&self.copy).await {
                Err(_) if !is_overdue => continue,
                result => result.map_err(api_error)?,
            };
            let lacking = shortfalls(&self.manifests.expected, &workloads);
            // `shortfalls` no longer expects a pod without a controller once it has exited.
            let mut expected = self.manifests.expected.keys();
            let cause = match (
                expected.find(|workload| workloads.desired(workload) == Some(0)),
                lacking.first(),
            ) {
                (Some(workload), _) => format!("{workload} has stopped"),
                (None, Some(worst)) if is_overdue || last_starting.elapsed() > FAILURE_TIMEOUT => {
                    self.describe(worst).await
                }
                (None, None) if last_unready.elapsed() >= MIN_READY_TIME => return Ok(()),
                (None, None) => continue,
                (None, Some(_)) => {
                    last_unready = Instant::now();
                    let mut pods = lacking.iter().filter_map(|shortfall| shortfall.pod);
                    if pods.any(|pod| pod.readiness == Readiness::Starting) {
                        last_starting = last_unready;
                    }
                    continue;
                }
            };
            return Err(diagnostic!(
                E_REHEARSAL_FAILED::not_ready,
                application = self.options.application,
                cause
            ));
        }
    }

    /// Only an Event shows why admission has rejected a pod, and it is deleted with the copy.
    async fn describe(&self, shortfall: &Shortfall<'_>) -> String {
        let events = format!(
            "{}/events?fieldSelector=reason%3DFailedCreate",
            path(&self.copy)
        );
        let events = self
            .admin
            .storage
            .json
            .list(&events)
            .await
            .unwrap_or_default();
        match events.last() {
            Some(event) if shortfall.pod.is_none() => {
                event.text("/message").replace(char::is_control, " ")
            }
            _ => shortfall.describe(),
        }
    }

    async fn check_site(&self, copy: &Namespace<'_>, text: &str) -> Result<(), Diagnostic> {
        let start = Instant::now();
        loop {
            let mismatches =
                join_all(self.pages.iter().map(|page| page.mismatch(copy, text))).await;
            let Some(causes) = mismatches.into_iter().collect::<Option<Vec<_>>>() else {
                return Ok(());
            };
            if start.elapsed() > SITE_TIMEOUT {
                let application = self.options.application;
                let cause = causes.join("; ");
                return Err(diagnostic!(
                    E_REHEARSAL_FAILED::unexpected,
                    application,
                    cause
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn store_result(&self, outcome: &mut Outcome) {
        let result = json!(LastRehearsal {
            time: clock::now(),
            node: self.node.clone(),
            passed: outcome.error.is_none(),
            checked: self.options.expect.is_some(),
            seconds: outcome.total_time.into(),
        });
        let patch =
            json!({ "metadata": { "annotations": { LAST_REHEARSAL: result.to_string() } } });
        if let Err(error) = self
            .admin
            .storage
            .json
            .patch(&path(self.options.application), &patch)
            .await
        {
            outcome
                .warnings
                .push(format!("The result is not stored: {error}."));
        }
    }

    /// Completes when the namespace, the PersistentVolumes and their directories are gone.
    async fn delete(&self, copy: &Namespace<'_>, ticket: Option<&Ticket>) {
        while copy.delete().await != Ok(true) {
            sleep(POLL_INTERVAL).await;
        }
        // An unfinished restore fails now, and releases its directories.
        if let Some(ticket) = ticket {
            _ = self.wait_for_restore(ticket, &mut |_, _| {}).await;
        }
        while copy.has_volumes().await != Ok(false) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
