//! Metrics of the recovery of applications. Only masters have them.

use super::{Metric, from_count, gauge_by};
use crate::report::{ApplicationStatus, Status};

/// Bounds the number of series.
const MAX_APPLICATIONS: usize = 1024;

pub(super) fn collect(status: &Status) -> Vec<Metric> {
    let metric = |name, help, value: fn(&ApplicationStatus) -> Option<u64>| {
        let all = status
            .volumes
            .iter()
            .flat_map(|volumes| &volumes.applications);
        let samples = all.take(MAX_APPLICATIONS).filter_map(|application| {
            Some((
                vec![application.namespace.clone()],
                from_count(value(application)?),
            ))
        });
        gauge_by(name, &["application"], help, samples.collect())
    };
    vec![
        metric(
            "hepto_application_recoverable",
            "1 if a node in another home could take over the application now.",
            |application| Some(application.recoverable.into()),
        ),
        metric(
            "hepto_application_recovery_estimate_seconds",
            "Estimated duration of the application's failover; absent if it is not recoverable.",
            |application| Some(application.estimate_s?.0),
        ),
        metric(
            "hepto_application_recovery_warnings",
            "Number of warnings about the application's recovery, such as missing objects or images.",
            |application| Some(application.warnings.len() as u64),
        ),
        metric(
            "hepto_application_last_rehearsal_age_seconds",
            "Age of the application's last rehearsal; absent if there was none.",
            |application| Some(application.rehearsal.as_ref()?.age_s.0),
        ),
        metric(
            "hepto_application_last_rehearsal_passed",
            "1 if the application's last rehearsal passed; absent if there was none.",
            |application| Some(application.rehearsal.as_ref()?.passed.into()),
        ),
    ]
}
