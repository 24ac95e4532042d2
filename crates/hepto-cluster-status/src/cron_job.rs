//! Decides whether a CronJob fails. Kubernetes may delete a failed Job, and the next one looks
//! healthy until it fails too, so a failure is remembered until the next success.

use hepto_base::Timestamp;
use hepto_diagnostic::{Text, text};
use serde_json::Value;

use crate::object::time;

/// What one poll shows of a CronJob, and passes to the next.
#[derive(Clone)]
pub struct CronJob {
    last_schedule: Option<Timestamp>,
    pub last_success: Option<Timestamp>,
    /// Each run stops the previous one.
    replaces_runs: bool,
    is_active: bool,
    /// Why a run has ended without success, or was never created.
    pub failure: Option<Text>,
}

impl CronJob {
    pub fn new(object: &Value) -> CronJob {
        let status = &object["status"];
        CronJob {
            last_schedule: time(&status["lastScheduleTime"]),
            last_success: time(&status["lastSuccessfulTime"]),
            replaces_runs: object["spec"]["concurrencyPolicy"] == "Replace",
            is_active: status["active"][0].is_object(),
            failure: None,
        }
    }

    /// Takes a warning that its Job could not be created. The schedule time does not advance then.
    pub fn add_rejection(&mut self, time: Option<Timestamp>, warning: &Text) {
        if !self.is_active && time > self.last_schedule.max(self.last_success) {
            self.failure = Some(warning.clone());
        }
    }

    /// Adds the failures that only its own status, or the previous poll, shows.
    pub fn add_inferred_failure(&mut self, previous: Option<CronJob>) {
        let previous = previous.filter(|previous| previous.last_success == self.last_success);
        let was_replaced = previous.as_ref().is_some_and(|previous| {
            self.replaces_runs
                && previous.last_schedule > previous.last_success
                && previous.last_schedule < self.last_schedule
        });
        let has_ended = !self.is_active && self.last_schedule > self.last_success;
        self.failure = self
            .failure
            .take()
            .or(previous.and_then(|previous| previous.failure))
            .or_else(|| (has_ended || was_replaced).then(|| text!(cause_job_failed)));
    }
}
