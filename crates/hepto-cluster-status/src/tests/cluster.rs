//! A cluster that is polled once a minute.

use std::collections::BTreeMap;

use hepto_base::{Seconds, Timestamp};
use serde_json::{Value, json};

use super::scan::{add, plural};
use crate::{Inventory, Problem, ScalableKind, Scan, ScanState};

pub const START: &str = "1970-01-01T00:00:00Z";

#[derive(Default)]
pub struct Cluster {
    /// By the plural name of their kind.
    pub objects: BTreeMap<&'static str, Vec<Value>>,
    pub discovery: Value,
    pub has_operation: bool,
    pub minute: u64,
    pub inventory: Inventory,
    pub state: ScanState,
}

impl Cluster {
    pub fn with(objects: &[(&'static str, Value)]) -> Cluster {
        let mut cluster = Cluster::default();
        for (kind, object) in objects {
            cluster
                .objects
                .entry(kind)
                .or_default()
                .push(object.clone());
        }
        cluster
    }

    pub fn first(&mut self, kind: &str) -> &mut Value {
        &mut self.objects.get_mut(kind).unwrap()[0]
    }

    fn list(&self, kind: &str) -> std::slice::Iter<'_, Value> {
        self.objects
            .get(kind)
            .map(|objects| objects.iter())
            .unwrap_or_default()
    }

    pub fn poll(&mut self) -> Vec<Problem> {
        let mut scan = Scan::new(Vec::new(), &self.state, Timestamp(60 * self.minute));
        if self.has_operation {
            scan.add_operation("blog");
        }
        let paths = Scan::COLLECTIONS.map(|(path, _)| plural(path));
        for kind in paths {
            self.list(kind)
                .for_each(|object| add(&mut scan, kind, object));
        }
        for kind in ScalableKind::discover(&self.discovery) {
            for object in self.list(plural(&kind.collection())) {
                if scan.needs_scale(&kind, object) {
                    // The objects have their counts where a Scale has them.
                    scan.add_scale(&kind, object, object);
                }
            }
        }
        self.list("events")
            .for_each(|event| add(&mut scan, "events", event));
        self.minute += 1;
        self.inventory.advance(Seconds(60));
        let (inventory, problems, state) = scan.finish(&self.inventory);
        self.inventory = inventory;
        self.state = state;
        problems.iter().map(Problem::from).collect()
    }

    #[track_caller]
    pub fn expect_quiet(&mut self, minutes: u64) {
        for _ in 0..minutes {
            assert_eq!(self.poll(), []);
        }
    }

    /// Expects one problem within three polls.
    #[track_caller]
    pub fn expect(&mut self, code: &str, parts: &[&str]) {
        self.poll();
        self.poll();
        let problems = self.poll();
        let [problem] = &problems[..] else {
            panic!("{problems:?}");
        };
        assert_eq!(problem.code, code, "{problem:?}");
        assert!(problem.is_about_application());
        for part in parts {
            assert!(problem.what.contains(part), "{problem:?}");
        }
    }
}

pub fn object(name: &str, spec: Value, status: Value) -> Value {
    let metadata = json!({ "namespace": "blog", "name": name, "creationTimestamp": START });
    json!({ "metadata": metadata, "spec": spec, "status": status })
}

pub fn owned(mut object: Value, kind: &str, name: &str) -> Value {
    object["metadata"]["ownerReferences"] = json!([{ "kind": kind, "name": name }]);
    object
}
