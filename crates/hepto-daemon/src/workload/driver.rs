//! The lifecycle's only driver: executes its actions, and waits for its timers and events.

use std::future::pending;
use std::time::Instant;

use hepto_k3s::acquire::{Acquisition, BinaryInfo};
use hepto_k3s::lifecycle::{Action, Event};
use hepto_k3s::{State, Supervisor};

use super::Workload;

/// The outcome of one [`Workload::step`].
pub enum Step {
    /// The status may have changed.
    Progressed,
    /// The caller must [`Workload::unpack`] this binary.
    Unpack(BinaryInfo),
    /// The caller must call [`Workload::start`].
    Prepare,
    /// The caller must call [`Workload::remove_lost_sandbox`].
    SandboxLost,
    /// The workload has stopped for a pause. Holds the teardown errors.
    Paused(Vec<String>),
}

/// The reason why [`Workload::wait`] returned.
enum Wakeup {
    /// The acquisition of the binary or the preparation of the pods' disk has progressed.
    Prerequisites,
    Supervisor(Vec<Event>),
    Timeout,
    UpgradeDeadline,
}

impl Workload {
    /// Waits for the next event, or forever if nothing runs, and executes the resulting actions.
    /// Cancel-safe.
    pub async fn step(&mut self) -> Step {
        if let Some(shutdown) = &mut self.shutdown {
            let failures = shutdown.await;
            self.shutdown = None;
            self.lifecycle.handle(Instant::now(), Event::Stopped);
            return Step::Paused(failures.iter().map(ToString::to_string).collect());
        }
        if let Some(step) = self.execute_actions().await {
            return step;
        }
        let supervisor = self.supervisor.as_ref();
        if !supervisor
            .is_some_and(|supervisor| supervisor.has_unreported_transition(&self.lifecycle))
        {
            let wakeup = self.wait().await;
            self.on_wakeup(wakeup);
            // Let the caller publish the new state before it creates the sandbox, which is slow.
            if self.supervisor.is_none() {
                return Step::Progressed;
            }
            if let Some(step) = self.execute_actions().await {
                return step;
            }
        }
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.report_transition(&self.lifecycle);
            if self.lifecycle.state() == State::Lost {
                return Step::SandboxLost;
            }
        }
        Step::Progressed
    }

    /// Executes the pending actions in order, up to the first one that needs the caller.
    /// Cancel-safe.
    async fn execute_actions(&mut self) -> Option<Step> {
        loop {
            // Persist before acting, so that a later supervisor can interpret what it finds.
            if let Some(supervisor) = &mut self.supervisor {
                supervisor.persist_and_sync(&self.lifecycle);
            }
            if self.action.is_none() {
                self.action = self.lifecycle.poll_action();
            }
            let action = self.action.clone()?;
            let step = self.execute(action).await;
            self.action = None;
            if step.is_some() {
                return step;
            }
        }
    }

    /// Executes an action, or returns the step with which the caller completes it.
    async fn execute(&mut self, action: Action) -> Option<Step> {
        match (action, &mut self.supervisor) {
            (Action::Unpack(binary), None) => return Some(Step::Unpack(binary)),
            (Action::Prepare, None) => return Some(Step::Prepare),
            (Action::Disk(plan), Some(supervisor)) => {
                let refusal = supervisor.start_disk_work(plan, &self.lifecycle).await;
                self.handle_events(refusal);
            }
            (Action::Spawn(binary), Some(supervisor)) => {
                let failure = supervisor.spawn(&binary, &self.lifecycle).await;
                self.handle_events(failure);
            }
            (Action::Terminate { kill }, Some(supervisor)) => supervisor.terminate(kill).await,
            (Action::Probe { pid }, Some(supervisor)) => supervisor.start_probe(pid),
            (Action::Stalled, Some(supervisor)) => supervisor.log_stall(&self.lifecycle),
            // The sandbox already exists.
            (Action::Unpack(_) | Action::Prepare, Some(_)) => {}
            // The action was interrupted, and its sandbox has been stopped since.
            (
                Action::Disk(_)
                | Action::Spawn(_)
                | Action::Terminate { .. }
                | Action::Probe { .. }
                | Action::Stalled,
                None,
            ) => {}
        }
        None
    }

    /// Waits for any input of the lifecycle. Cancel-safe.
    async fn wait(&mut self) -> Wakeup {
        // An upgrade cannot time out while there is no sandbox to run it in.
        let upgrade_deadline = if self.supervisor.is_some() {
            self.lifecycle.upgrade_deadline()
        } else {
            None
        };
        tokio::select! {
            () = changed(&mut self.acquisition) => Wakeup::Prerequisites,
            () = self.disk.done() => Wakeup::Prerequisites,
            events = next_events(self.supervisor.as_deref_mut()) => Wakeup::Supervisor(events),
            () = sleep_until(self.lifecycle.poll_timeout()) => Wakeup::Timeout,
            () = sleep_until(upgrade_deadline) => Wakeup::UpgradeDeadline,
        }
    }

    fn on_wakeup(&mut self, wakeup: Wakeup) {
        match wakeup {
            Wakeup::Prerequisites => self.sync_acquisition(),
            Wakeup::Supervisor(events) => self.handle_events(events),
            Wakeup::Timeout => self.lifecycle.handle_timeout(Instant::now()),
            Wakeup::UpgradeDeadline => {
                let supervisor = self.supervisor.as_ref();
                let logged_error =
                    supervisor.and_then(|supervisor| supervisor.startup_error(&self.lifecycle));
                self.lifecycle
                    .handle(Instant::now(), Event::UpgradeTimeout { logged_error });
            }
        }
    }

    /// Passes the supervisor's events to the lifecycle, in order.
    pub(super) fn handle_events(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.lifecycle.handle(Instant::now(), event);
        }
    }
}

/// Waits for the acquisition to make progress, or forever if there is none.
async fn changed(acquisition: &mut Option<Acquisition>) {
    match acquisition {
        Some(acquisition) => acquisition.changed().await,
        None => pending().await,
    }
}

/// Waits for the supervisor's next events, or forever if there is no supervisor.
async fn next_events(supervisor: Option<&mut Supervisor>) -> Vec<Event> {
    match supervisor {
        Some(supervisor) => supervisor.next_events().await,
        None => pending().await,
    }
}

/// Sleeps until `due`, or forever if it is `None`.
async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => pending().await,
    }
}
