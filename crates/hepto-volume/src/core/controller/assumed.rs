//! Records that the controller has decided on, but that the watch has not delivered yet.
//!
//! Applications are reconciled concurrently. Like the assumed pods of Kubernetes' scheduler, these
//! keep two of them from counting on the same memory, CPU or disk space of a node.

use std::borrow::Cow;
use std::collections::BTreeMap;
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

/// By application.
#[derive(Default)]
pub struct AssumedRecords(BTreeMap<String, Write>);

impl AssumedRecords {
    pub fn insert(&mut self, application: &str, old: &Record, new: &Record, now: Now) {
        let write = Write {
            old: old.clone(),
            new: new.clone(),
            expires_at: now.boot + LIFETIME,
        };
        self.0.insert(application.into(), write);
    }

    /// Returns `view` with the assumed records of all applications but this one.
    pub fn apply<'a>(&mut self, view: &'a View, application: &str, now: Now) -> Cow<'a, View> {
        self.0.retain(|name, write| {
            now.boot < write.expires_at && view.records.get(name) == Some(&write.old)
        });
        let mut view = Cow::Borrowed(view);
        for (name, write) in &self.0 {
            if name != application {
                view.to_mut()
                    .records
                    .insert(name.clone(), write.new.clone());
            }
        }
        view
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
            let seen = assumed.apply(&view, reader, at(seconds, seconds));
            assert_eq!(
                &seen.records["blog"], expected,
                "{reader} after {seconds} s"
            );
        }
    }
}
