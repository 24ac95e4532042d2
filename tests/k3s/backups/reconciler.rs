//! Applies the application's manifests again and again, as Flux does: what is missing comes back,
//! and a claim comes back empty.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use hepto_tests::local_path_volume;
use serde_json::{Value, json};

use super::application::{BLOG, STATEFUL_SETS, claim_path, stateful_set};
use super::fixture::{Cluster, text};

const INTERVAL: Duration = Duration::from_secs(1);

pub struct Reconciler<'a> {
    cluster: &'a Cluster,
    claims: &'a [&'a str],
    /// The node that gets new volumes.
    node: Mutex<&'static str>,
    is_stopping: AtomicBool,
}

/// Stops the reconciler, also if the test panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Reconciler<'_> {
    /// Reconciles the StatefulSet `writer` and these claims while `body` runs.
    pub fn run(cluster: &Cluster, claims: &[&str], body: impl FnOnce(&Reconciler)) {
        let reconciler = Reconciler {
            cluster,
            claims,
            node: Mutex::new("venus"),
            is_stopping: AtomicBool::new(false),
        };
        thread::scope(|scope| {
            let _stop = Stop(&reconciler.is_stopping);
            scope.spawn(|| reconciler.repeat());
            body(&reconciler);
        });
    }

    /// Suspends it until the guard is dropped. The guard holds the node for new volumes.
    pub fn suspend(&self) -> MutexGuard<'_, &'static str> {
        self.node.lock().expect("the reconciler has not panicked")
    }

    fn repeat(&self) {
        let mut round = 0;
        while !self.is_stopping.load(Ordering::Relaxed) {
            thread::sleep(INTERVAL);
            round += 1;
            let Ok(node) = self.node.lock() else {
                return;
            };
            // The next round retries, as after a conflict with a restore.
            if let Err(error) = self.apply(&node, round) {
                println!("    reconciler: {error}");
            }
        }
    }

    fn apply(&self, node: &str, round: u32) -> Result<(), String> {
        let set = format!("{STATEFUL_SETS}/writer");
        let patch = json!({ "metadata": { "labels": { "applied-by": "reconciler" } } });
        if self.cluster.api("PATCH", &set, &patch).is_ok() {
            return Ok(());
        }
        for claim in self.claims {
            if self
                .cluster
                .get(&claim_path(&format!("{BLOG}/{claim}")))
                .is_err()
            {
                self.provision(claim, node, round)?;
            }
        }
        let manifest = stateful_set("writer", self.claims);
        self.cluster.api("POST", STATEFUL_SETS, &manifest).map(drop)
    }

    /// Like the provisioner, it names each volume and its directory differently.
    fn provision(&self, name: &str, node: &str, round: u32) -> Result<Value, String> {
        let manifests = local_path_volume(BLOG, name, node);
        let usual = text(&manifests[0]["metadata"], "name");
        let renamed = json!(manifests)
            .to_string()
            .replace(usual, &format!("{usual}-{round}"));
        let [volume, claim]: [Value; 2] = serde_json::from_str(&renamed).expect("JSON");
        let claims = format!("/api/v1/namespaces/{BLOG}/persistentvolumeclaims");
        self.cluster.api("POST", &claims, &claim)?;
        let directory = self.cluster.node(node).volume_directory(&volume);
        fs::create_dir_all(directory).expect("create the directory");
        self.cluster
            .api("POST", "/api/v1/persistentvolumes", &volume)
    }
}
