//! One reconciliation of one application: reads what the decision needs, and applies its plan.
//!
//! No view is held across a request. Otherwise every waiting task could keep a copy of the cluster.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_kube::Error;
use hepto_volume::cloudnative_pg::requests;
use hepto_volume::core::checks::Pods;
use hepto_volume::core::controller::{Effect, ObjectTask, Plan};
use hepto_volume::model::{Operation, Record};
use hepto_volume::object_rules::Rules;
use hepto_volume::system::now;
use hepto_volume_objects::apply::Restore;
use hepto_volume_objects::remote::Remote;

use super::Driver;

/// Before a step that has sent requests without progress, or has evaluated all pods, runs again.
const REPEAT_DELAY: Duration = Duration::from_millis(500);

/// When to reconcile again. A version is that of the record that was reconciled.
pub enum Requeue {
    After(Duration),
    OnChange(Option<String>),
    /// That record is outdated, so the watch will deliver another.
    OnNewRecord(Option<String>),
}

impl Driver<'_> {
    pub(super) async fn reconcile(&self, application: &str) -> Result<Requeue, Error> {
        let version = self.view().version(application).map(str::to_owned);
        if self.view().unreadable.contains(application) {
            return Ok(Requeue::OnNewRecord(version));
        }
        let Some(plan) = self.decide(application, version.as_deref()).await? else {
            return Ok(Requeue::OnNewRecord(version));
        };
        let is_expensive = plan.needs_scheduler
            || plan.needs_current_pods
            || plan.objects.is_some()
            || !plan.effects.is_empty();
        let publishes_rewind = plan.rewind.is_some();
        let is_current = self.apply(application, version.as_deref(), plan).await?;
        Ok(if !is_current {
            Requeue::OnNewRecord(version)
        } else if publishes_rewind {
            Requeue::After(Duration::ZERO)
        } else if is_expensive {
            Requeue::After(REPEAT_DELAY)
        } else {
            Requeue::OnChange(version)
        })
    }

    /// Checks the record's version with a linearizable read.
    pub(super) async fn is_current(
        &self,
        application: &str,
        version: Option<&str>,
    ) -> Result<bool, Error> {
        let stored = self.storage.record(application).await?;
        Ok(stored.as_ref().map(|record| record.version.as_str()) == version)
    }

    /// Returns `None` if the record has changed meanwhile.
    async fn decide(
        &self,
        application: &str,
        version: Option<&str>,
    ) -> Result<Option<Plan>, Error> {
        let mut pods = None::<Pods>;
        let mut are_pods_current = false;
        let mut has_scheduler = false;
        // Each attempt uses the latest view, since other applications may have taken room.
        while self.view().version(application) == version {
            let plan =
                self.core
                    .borrow_mut()
                    .reconcile(&self.view(), application, pods.as_ref(), now());
            let needs_list = plan.needs_current_pods && !are_pods_current;
            let needs_scheduler = plan.needs_scheduler && !has_scheduler;
            let lacks_input = match pods {
                None => plan.needs_pods,
                Some(_) => needs_list || needs_scheduler,
            };
            if !lacks_input {
                return Ok(Some(plan));
            }
            let pods = pods.get_or_insert_default();
            if needs_list {
                pods.workloads = self.storage.workloads(application).await?;
                are_pods_current = true;
            } else if plan.needs_pods {
                pods.workloads = self.storage.cached_workloads(application).await?;
            }
            if plan.needs_scheduler {
                pods.scheduler = self.storage.cached_scheduler().await?;
                has_scheduler = true;
            }
        }
        Ok(None)
    }

    /// Returns whether the record still has `version`, as far as is known. A conflict is no error.
    async fn apply(
        &self,
        application: &str,
        version: Option<&str>,
        plan: Plan,
    ) -> Result<bool, Error> {
        let storage = self.storage;
        let previous = self
            .view()
            .records
            .get(application)
            .and_then(|record| record.operation.clone());
        for effect in plan.effects {
            if !self.is_current(application, version).await? {
                return Ok(false);
            }
            match effect {
                Effect::Place { manifest, node } => {
                    storage.place_volume(&manifest, node.as_deref()).await?;
                }
                Effect::DeletePod { pod, force } => {
                    storage.delete_pod(application, &pod, force).await?;
                }
                Effect::CreateClaim(claim) => storage.create_claim(claim).await?,
                Effect::Database { name, change } => {
                    Box::pin(requests::apply(storage, application, &name, &change)).await?;
                }
            }
        }
        if let Some(task) = plan.objects {
            if !self.is_current(application, version).await? {
                return Ok(false);
            }
            let result = Box::pin(self.restore_objects(application, task)).await;
            self.core.borrow_mut().restored_objects(application, result);
        }
        if let Some(id) = plan.rewind {
            if !self.is_current(application, version).await? {
                return Ok(false);
            }
            let result = storage.write_rewind_id(application, &id.to_string()).await;
            let result = result.map_err(|error| error.to_string());
            self.core.borrow_mut().published_rewind(application, result);
        }
        if let Some(record) = &plan.record {
            let json = (!record.is_unused()).then(|| record.to_json());
            if !storage
                .write_record(application, version.map(str::to_owned), json)
                .await?
            {
                return Ok(false);
            }
            log_progress(application, previous.as_ref(), record);
        }
        for claim in plan.released {
            let path = claim.path.display().to_string();
            if let Err(error) = storage.release_directory(claim).await {
                log!(WARN, diagnostic!(E_VOLUME_API, error), application, path);
            }
        }
        for event in plan.events {
            match self.view().claims.get(&event.volume) {
                Some(claim) => storage.publish(claim, event.is_warning, event.reason, event.note),
                None => tracing::info!(application, volume = %event.volume, "{}", event.note),
            }
        }
        Ok(plan.record.is_none())
    }

    async fn restore_objects(&self, application: &str, task: ObjectTask) -> Result<(), Diagnostic> {
        let remote = Remote {
            members: self.members,
            keys: self.keys,
            application,
        };
        let export = remote.read(&task.restore.export).await?;
        let restore = Restore::new(self.storage, &export, Rules::of(&task.restore)).await?;
        if task.is_namespace_only {
            restore.create_namespace().await
        } else {
            restore.apply(&task.restore.skipped_kinds).await
        }
    }
}

fn log_progress(application: &str, previous: Option<&Operation>, record: &Record) {
    if let Some(operation) = &record.operation {
        let kind = operation.kind.name();
        let step = operation.describe();
        tracing::info!(application, operation = kind, id = %operation.id, "{step}");
    } else if let Some(previous) = previous {
        let operation = previous.kind.name();
        let id = previous.id;
        let error = record.finished.last().and_then(|last| last.error.as_ref());
        let error = error.map(|error| error.message());
        tracing::info!(application, operation, %id, error, "finished an operation");
    }
}
