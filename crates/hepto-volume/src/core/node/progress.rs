//! Adds up the transfers of a task, so that the reported progress never decreases.

use super::Node;
use super::job::Job;
use crate::model::{Assignment, Progress, TaskId};

impl Job {
    fn task(&self) -> Option<TaskId> {
        match self {
            Job::Backup { task, .. } => Some(*task),
            Job::Restore(_, task) => Some(task.id),
            _ => None,
        }
    }
}

impl Node {
    /// Records how far the current attempt of a job is. A retry may count only what is left.
    pub fn record_progress(&mut self, job: &Job, attempt: Progress) {
        // The worker is still measuring.
        if attempt.total > 0 {
            let progress = self.transfer(job);
            progress.total = progress.total.max(attempt.total);
            let remaining = attempt.total.saturating_sub(attempt.done);
            progress.done = progress.done.max(progress.total - remaining);
        }
    }

    pub(super) fn complete_transfer(&mut self, job: &Job) {
        if job.task().is_some() {
            let progress = self.transfer(job);
            progress.done = progress.total;
        }
    }

    fn transfer(&mut self, job: &Job) -> &mut Progress {
        let index = self.transfers.iter().position(|(other, _)| other == job);
        let index = index.unwrap_or_else(|| {
            self.transfers.push((job.clone(), Progress::default()));
            self.transfers.len() - 1
        });
        &mut self.transfers[index].1
    }

    pub(super) fn forget_obsolete_transfers(&mut self) {
        let tasks = self
            .assignments()
            .map(|assignment| self.current_task(assignment));
        let tasks: Vec<_> = tasks.flatten().map(|(id, _)| Some(id)).collect();
        self.transfers
            .retain(|(job, _)| tasks.contains(&job.task()));
    }

    /// Returns the task, and the number of its transfers. A restore follows its safety backup.
    fn current_task(&self, assignment: &Assignment) -> Option<(TaskId, usize)> {
        let restore = assignment.restore_on(&self.name).map(|task| (task.id, 1));
        restore.or(assignment
            .backup
            .as_ref()
            .map(|task| (task.id, task.nodes.len())))
    }

    /// A capture of several volumes counts for its first.
    pub(super) fn progress(&self, assignment: &Assignment) -> Option<Progress> {
        let (task, count) = self.current_task(assignment)?;
        let is_part =
            |job: &Job| job.task() == Some(task) && job.volumes().first() == Some(&assignment.id());
        let parts = self.transfers.iter().filter(|(job, _)| is_part(job));
        let totals = parts.clone().map(|(_, part)| part.total);
        // A transfer that has not started is probably as large as the others.
        let waiting = count.saturating_sub(totals.clone().count()) as u64;
        let estimate = totals.clone().max()?.saturating_mul(waiting);
        let done = parts
            .map(|(_, part)| part.done)
            .fold(0, u64::saturating_add);
        let total = totals.fold(estimate, u64::saturating_add);
        (total > 0).then_some(Progress { done, total })
    }
}
