//! Records that the controller has decided on, but that the watch has not delivered yet.
//!
//! Applications are reconciled concurrently. Like the assumed pods of Kubernetes' scheduler, these
//! keep two of them from counting on the same memory, CPU or disk space of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::core::view::View;
use crate::model::{Now, Record};

/// Longer than a write and its delivery. After that, the write has failed.
const LIFETIME: Duration = Duration::from_secs(60);

struct Write {
    old: Record,
    new: Record,
    expires_at: Duration,
}

#[derive(Default)]
pub struct AssumedRecords {
    /// By application.
    writes: BTreeMap<String, Write>,
    /// One copy of the view for all reconciliations, until the watch delivers a change.
    overlay: Option<View>,
}

impl AssumedRecords {
    pub fn insert(&mut self, application: &str, old: &Record, new: &Record, now: Now) {
        let write = Write {
            old: old.clone(),
            new: new.clone(),
            expires_at: now.boot + LIFETIME,
        };
        self.writes.insert(application.into(), write);
    }

    /// Forgets the writes that were delivered or have failed. Call it before [`Self::apply`].
    pub fn expire(&mut self, view: &View, now: Now) {
        let count = self.writes.len();
        self.writes.retain(|name, write| {
            now.boot < write.expires_at && view.records.get(name) == Some(&write.old)
        });
        self.overlay.take_if(|overlay| {
            self.writes.len() < count || !Arc::ptr_eq(&overlay.cluster, &view.cluster)
        });
    }

    /// Returns `view` with the assumed records of all applications but this one.
    pub fn apply<'a>(&'a mut self, view: &'a View, application: &str) -> &'a View {
        if self.writes.keys().all(|name| name == application) {
            return view;
        }
        let overlay = self.overlay.get_or_insert_with(|| view.clone());
        for (name, write) in &self.writes {
            let record = if name == application {
                &write.old
            } else {
                &write.new
            };
            if overlay.records.get(name) != Some(record) {
                overlay.records.insert(name.clone(), record.clone());
            }
        }
        overlay
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixtures::at;
    use crate::model::{Operation, OperationKind, TaskId};

    fn moving_to(node: &str) -> Record {
        let kind = OperationKind::Move { to: node.into() };
        Record {
            operation: Some(Operation::new(TaskId(1), kind, [].into())),
            ..Record::default()
        }
    }

    #[test]
    fn others_see_a_decision_until_it_is_superseded_or_expires() {
        let old = Record::default();
        let decided = moving_to("mars");
        let conflicting = moving_to("ceres");
        for (reader, stored, seconds, expected) in [
            ("wiki", &old, 59, &decided),
            ("blog", &old, 59, &old),
            ("wiki", &old, 60, &old),
            ("wiki", &conflicting, 1, &conflicting),
        ] {
            let mut assumed = AssumedRecords::default();
            assumed.insert("blog", &old, &decided, at(0, 0));
            let mut view = View::default();
            view.records.insert("blog".into(), stored.clone());
            // Another reader has used the overlay, and another write outlasts the first.
            assumed.insert("shop", &old, &decided, at(1, 1));
            view.records.insert("shop".into(), old.clone());
            assumed.apply(&view, "forum");
            assumed.expire(&view, at(seconds, seconds));
            let seen = assumed.apply(&view, reader);
            assert_eq!(
                &seen.records["blog"], expected,
                "{reader} after {seconds} s"
            );
        }
    }
}
