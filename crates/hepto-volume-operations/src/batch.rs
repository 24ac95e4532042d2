//! Submits and follows the operations of a command for a whole node.
//!
//! `hepto_volume::command::batch` decides what they are.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::Scheduler;
use hepto_volume::command::batch::{Action, Item, Request, State};
use hepto_volume::core::placement::World;
use hepto_volume::core::uncovered;
use hepto_volume::core::view::{View, parse_record};
use hepto_volume::model::{Operation, Progress, Record};
use hepto_volume::system::now;

use crate::{Admin, all_nodes, api_error, databases};

/// How often a submission may fail while the records can be read.
const MAX_ATTEMPTS: u8 = 5;

/// The plan and the state of a command for a whole node.
pub struct Batch {
    /// The command.
    pub request: Request,
    /// In the order in which they start.
    pub items: Vec<Item>,
    /// The names of the node's data that no operation copies.
    pub uncovered: Vec<String>,
    records: BTreeMap<String, Record>,
    /// The failed submissions, by application.
    attempts: BTreeMap<String, u8>,
}

impl Batch {
    /// Returns what the command would do. Changes nothing.
    pub async fn prepare(
        admin: &Admin,
        view: &View,
        request: Request,
    ) -> Result<Batch, Diagnostic> {
        let peers = &admin.reports(all_nodes(view)).await;
        let mut scheduler = Scheduler::default();
        let mut applications = Vec::new();
        if request.action != Action::Discard {
            scheduler = admin.storage.scheduler().await.map_err(api_error)?;
            for (application, record) in &view.records {
                if record
                    .assignments()
                    .any(|volume| request.concerns(record, volume))
                {
                    applications.push(application.clone());
                }
            }
        }
        let workloads = admin
            .storage
            .workloads_by_namespace(applications)
            .await
            .map_err(api_error)?;
        let world = World {
            view,
            peers,
            now: now(),
        };
        let mut items = request.plan(world, &scheduler, &workloads);
        for item in &mut items {
            if let State::Planned(plan) = &mut item.state
                && let Err(error) = databases::expect_instances(&admin.storage, world, plan).await
            {
                item.state = State::Blocked(error);
            }
        }
        let mut uncovered = Vec::new();
        if matches!(
            request.action,
            Action::Failover { .. } | Action::Move { .. }
        ) {
            let all = uncovered::node_local(view, &scheduler).into_iter();
            uncovered.extend(
                all.filter(|data| data.node.as_ref() == Some(&request.node))
                    .map(|data| data.name),
            );
        }
        Ok(Batch {
            request,
            items,
            uncovered,
            records: view.records.clone(),
            attempts: BTreeMap::new(),
        })
    }

    /// Updates the items with one request, and submits those that can start. An error is transient.
    pub async fn advance(&mut self, admin: &Admin) -> Result<(), Diagnostic> {
        let stored = admin.storage.records().await.map_err(api_error)?;
        let mut busy = BTreeSet::new();
        for item in self.items.iter_mut().filter(|item| item.state.is_pending()) {
            let application = item.application.clone();
            let Some(record) = stored
                .get(&application)
                .and_then(|stored| parse_record(&stored.json))
            else {
                item.state = State::Failed(diagnostic!(E_VOLUME_FAILED::unknown, application));
                continue;
            };
            self.request.refresh(item, &record);
            if matches!(item.state, State::Running(_)) {
                busy.insert(application.clone());
            }
            self.records.insert(application, record);
        }
        for item in &mut self.items {
            let State::Planned(plan) = &item.state else {
                continue;
            };
            if !busy.insert(item.application.clone()) {
                continue;
            }
            let attempts = self.attempts.entry(item.application.clone()).or_default();
            match admin.submit(plan).await {
                Ok(ticket) => item.state = State::Running(ticket.id),
                // The next call finds out whether this write, or somebody else's, has started it.
                Err(_) if *attempts < MAX_ATTEMPTS => *attempts += 1,
                Err(error) if error.code() == Code::E_VOLUME_API => {
                    item.state = State::Failed(error)
                }
                Err(error) => item.state = State::Blocked(error),
            }
        }
        Ok(())
    }

    /// Returns the operation of a running item, as it was last read.
    pub fn operation(&self, item: &Item) -> Option<&Operation> {
        let operation = self.records.get(&item.application)?.operation.as_ref()?;
        (item.state == State::Running(operation.id)).then_some(operation)
    }

    /// Returns whether `volume failback` would bring the item's application back.
    pub fn can_fail_back(&self, item: &Item) -> bool {
        self.records.get(&item.application).is_some_and(|record| {
            record
                .volumes
                .keys()
                .any(|id| record.is_displaced_from(*id, &self.request.node))
        })
    }

    /// Queries the nodes for the sum of the current transfers.
    pub async fn progress(&self, admin: &Admin) -> Option<Progress> {
        let running = self
            .items
            .iter()
            .filter(|item| self.operation(item).is_some());
        let records: Vec<_> = running
            .map(|item| &self.records[&item.application])
            .collect();
        admin.progress(&records).await
    }
}
