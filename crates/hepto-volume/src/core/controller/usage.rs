//! Copies the pods' usage into the record, which outlasts the primary and the leader.

use std::time::Duration;

use super::context::Context;
use crate::model::Lifecycle;

/// Pods that have just started use less than they will.
const DECREASE_DELAY: Duration = Duration::from_secs(600);

pub fn track(context: &mut Context) {
    let now = context.world.now.boot;
    let timer = &mut context.timers.lower_usage_since;
    let may_decrease = timer.is_some_and(|since| now >= since + DECREASE_DELAY);
    let mut is_lower = false;
    for entry in context.record.volumes.values_mut() {
        if entry.assignment.lifecycle == Lifecycle::Bound
            && let Some(report) = context
                .world
                .peers
                .current_report(&entry.assignment.primary)
            && let Some(&usage) = report.usage.get(context.application)
        {
            entry.usage = if may_decrease {
                usage
            } else {
                entry.usage.max(usage)
            };
            is_lower |= entry.usage != usage;
        }
    }
    *timer = is_lower.then_some(timer.unwrap_or(now));
}
