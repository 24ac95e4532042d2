//! Volume operations in a cluster of both versions. mars is the master, venus is the first primary,
//! and all nodes store backups.
//!
//! For a release without volumes, run `make test-released EXCLUDE="volumes remote"`.

mod commands;
mod operations;
mod upgrade;

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::application::{DATA, POD};
use crate::cluster::Version;
use crate::fixture::{Cluster, NODES, OFFER};
use crate::released_has_command;

/// Timeout for a whole test. It only guards against a hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(900);
const MEDIA: &str = "blog/media";
const VOLUMES: [&str; 2] = [DATA, MEDIA];

impl Cluster {
    /// Starts the nodes, and an application whose [`VOLUMES`] are backed up only on request.
    fn start_blog(versions: [Version; 3]) -> Cluster {
        Cluster::start_blog_with(versions, &json!({ "hepto-node/backup-interval": "1d" }))
    }

    fn start_blog_with(versions: [Version; 3], annotations: &Value) -> Cluster {
        assert!(
            released_has_command(&["volume"]),
            "HEPTO_RELEASED has no volumes; add volumes to EXCLUDE"
        );
        let cluster = Cluster::start_mixed(versions, |spec| spec.with("backup", OFFER));
        cluster.deploy(annotations, &["media", "data"]);
        cluster.wait_until_protected("venus");
        cluster
    }

    fn wait_until_protected(&self, primary: &str) {
        let others: Vec<_> = NODES.into_iter().filter(|name| *name != primary).collect();
        for name in VOLUMES {
            self.wait_for_backups(name, &others);
            self.wait_for_volume(name, "is protected", |volume| {
                volume["state"] == "protected"
            });
        }
    }

    /// Writes the file `note` in each volume.
    fn write_notes(&self, content: &str) {
        for name in VOLUMES {
            fs::write(self.directory(name).join("note"), content).expect("write the note");
        }
    }

    /// Backs up notes with the content `saved`, and overwrites them with `damaged`.
    fn back_up_and_damage_notes(&self) {
        self.write_notes("saved");
        self.run_with_retries("backup blog");
        self.write_notes("damaged");
    }

    fn note(&self, name: &str) -> String {
        fs::read_to_string(self.directory(name).join("note")).expect("read the note")
    }

    fn notes(&self) -> [String; 2] {
        VOLUMES.map(|name| self.note(name))
    }

    fn pod_uid(&self) -> Value {
        self.get(POD).expect("the pod")["metadata"]["uid"].take()
    }
}
