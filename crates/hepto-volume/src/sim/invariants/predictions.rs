//! An operation that was predicted to work does work, unless a new fault intervenes.
//!
//! A command that is not refused is such a prediction, and so is a target in the recovery report.

use std::time::Duration;

use hepto_kube::storage::{Annotations, Readiness};

use crate::command::Command;
use crate::core::{placement, recovery};
use crate::model::{Cancel, DiskFailures, OperationKind, TaskId};
use crate::sim::api::NAMESPACE;
use crate::sim::{MAX_DELAY, NAMES, SECOND, World, index};

const OPERATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Any change of these counts as a new fault.
#[derive(PartialEq)]
struct Conditions {
    machines: Vec<MachineConditions>,
    annotations: Option<Annotations>,
    promotions: u32,
    lost_directories: u32,
}

#[derive(PartialEq)]
struct MachineConditions {
    is_running: bool,
    is_cordoned: bool,
    side: u8,
    offer: u64,
    disk_failures: DiskFailures,
}

pub struct Prediction {
    conditions: Conditions,
    deadline: Duration,
}

impl World {
    fn conditions(&self) -> Conditions {
        let cluster = &self.api.data.cluster;
        let machines = self
            .machines
            .iter()
            .zip(NAMES)
            .map(|(machine, name)| MachineConditions {
                is_running: machine.node.is_some(),
                is_cordoned: cluster.nodes.get(name).is_none_or(|node| node.is_cordoned),
                side: self.sides[index(name)],
                offer: machine.offer,
                disk_failures: machine.disk_failures.clone(),
            });
        Conditions {
            machines: machines.collect(),
            annotations: cluster.namespaces.get(NAMESPACE).cloned(),
            promotions: self.database.promotions,
            lost_directories: self.ledger.lost_directories,
        }
    }

    /// Returns whether there is a fault that only an attempt reveals.
    fn has_hidden_fault(&self) -> bool {
        let is_machine_faulty = self.machines.iter().enumerate().any(|(index, machine)| {
            let mut disks = machine.disks.values();
            disks.any(|disk| disk.is_repository_broken || disk.is_full || disk.is_unreadable)
                || self.time < machine.kubelet_stalled_until
                || (machine.pod.is_some() && (self.api.probe)(self, index) != Readiness::Ready)
        });
        let mut stalls = self.masters.iter().map(|master| master.stalled_until);
        is_machine_faulty
            || stalls.any(|end| !end.is_zero() && self.time < end + MAX_DELAY)
            || self.faults.network + self.faults.crash > 0
            || self.broken_link.is_some()
            || self.downgraded.is_some()
            || !self.api.is_up
    }

    /// Returns what a command on `master` has promised by not refusing the operation.
    pub fn predict(&self, master: usize, kind: &OperationKind) -> Option<Prediction> {
        // A backup has no prompt, and fails if any of its nodes does.
        let is_promise = !matches!(kind, OperationKind::Backup { .. });
        (is_promise && self.reaches_api(master)).then(|| Prediction {
            conditions: self.conditions(),
            deadline: self.time + OPERATION_TIMEOUT,
        })
    }

    /// Runs at every tick.
    pub fn check_predictions(&mut self) {
        for (id, prediction) in std::mem::take(&mut self.ledger.predictions) {
            if self.check_prediction(id, &prediction) {
                self.ledger.predictions.push((id, prediction));
            }
        }
    }

    /// Returns whether the prediction is still open.
    fn check_prediction(&mut self, id: TaskId, prediction: &Prediction) -> bool {
        if self.has_hidden_fault() || self.conditions() != prediction.conditions {
            return false;
        }
        let record = &self.api.data.record;
        if let Some(finished) = record.finished.iter().find(|finished| finished.id == id) {
            let error = finished.error.as_ref().map(|error| error.message());
            assert_eq!(
                error, None,
                "an operation that was predicted to work has failed"
            );
            self.ledger.coverage.insert("true prediction".into());
            return false;
        }
        record.operation.as_ref().is_some_and(|operation| {
            assert!(
                self.time < prediction.deadline,
                "an operation that was predicted to work is stuck: {operation:?}"
            );
            operation.cancel == Cancel::No
        })
    }

    /// Returns the failover that the recovery report promises after the loss of the primary's home.
    pub fn predicted_failover(&mut self) -> Option<Command> {
        let (view, peers) = &self.observe(0);
        let now = self.now(0);
        let world = placement::World { view, peers, now };
        let report = recovery::assess(world, NAMESPACE, &self.api.pods())?;
        let part = &report.parts[0];
        let (target, _) = part.targets.as_ref().ok()?.first()?;
        Some(Command::Failover {
            name: NAMESPACE.into(),
            to: Some(target.clone()),
            force: part.needs_force,
        })
    }

    /// If the report predicts a recovery, switches the primary's home off and runs that failover.
    /// The home then returns. Failover must be manual, and no fault may be in progress.
    pub fn check_loss_of_home(&mut self) {
        let Some(command) = self.predicted_failover() else {
            return;
        };
        let home = self.home(NAMES[self.primary()]);
        let mut lost: Vec<_> = (0..NAMES.len()).collect();
        lost.retain(|machine| self.home(NAMES[*machine]) == home);
        let remains = |master: &usize| self.has_joined(*master) && !lost.contains(master);
        let Some(master) = (0..self.masters.len()).find(remains) else {
            return;
        };
        for machine in &lost {
            self.power_off(*machine);
        }
        self.masters[master].is_leader = true;
        self.masters[1 - master].is_leader = false;
        self.run(15 * SECOND);
        if let Err(error) = self.command(master, &command, Duration::ZERO) {
            panic!("a predicted failover is refused: {}", error.message());
        }
        self.await_operation();
        assert!(
            !lost.contains(&self.primary()),
            "a predicted failover has failed"
        );
        self.ledger.coverage.insert("predicted failover".into());
        for machine in lost {
            self.boot(machine);
        }
    }

    pub fn await_operation(&mut self) {
        let is_idle = |world: &mut World| world.api.data.record.operation.is_none();
        let has_ended = self.run_until(2 * OPERATION_TIMEOUT, is_idle);
        assert!(has_ended, "{:?}", self.api.data.record.operation);
    }
}
