//! Random sequences of writes and `volume` commands on two claims, compared with a model. A
//! [`Reconciler`] runs meanwhile.
//!
//! A round runs [`ROUND`] in a random order, with random writes before each command.
//! The parameter `seed` selects the sequence, and `rounds` its length.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_tests::{files_under, isolated_for, parameter, until};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, POD, STATEFUL_SETS, claim_path, selected_node};
use super::fixture::{Cluster, NODES, text};
use super::reconciler::Reconciler;

const CLAIMS: [&str; 2] = ["media", "data"];
const VOLUMES: [&str; 2] = ["blog/media", DATA];
/// The directory of the modelled files. The pod writes its own files beside it.
const ROOT: &str = "files";
/// One name is a prefix of another, which a restore of a path must not match.
const PATHS: [&str; 6] = ["a", "ab", "d/a", "d/b", "d/e/a", "de/a"];
const ROUND: [Step; 14] = [
    Step::Backup,
    Step::RestorePath,
    Step::RestorePath,
    Step::RestoreVolume,
    Step::RestoreNamespace,
    Step::RestoreSnapshot,
    Step::RestoreIntoClaim,
    Step::RestoreLostDirectory,
    Step::RestoreAndUndo,
    Step::RestoreRecreatedClaim,
    Step::RestoreWhileRecreating,
    Step::MistypedPath,
    Step::Move,
    Step::Failover,
];

#[derive(Debug, Clone, Copy)]
enum Step {
    Backup,
    RestorePath,
    RestoreVolume,
    RestoreNamespace,
    RestoreSnapshot,
    RestoreIntoClaim,
    RestoreLostDirectory,
    RestoreAndUndo,
    RestoreRecreatedClaim,
    RestoreWhileRecreating,
    MistypedPath,
    Move,
    Failover,
}

/// File contents by path, relative to a volume's root.
type Files = BTreeMap<PathBuf, String>;

/// The expected state of one volume.
#[derive(Default)]
struct Model {
    current: Files,
    /// What a restore without `--snapshot` brings back.
    backup: Files,
    /// The IDs and contents of the requested backups.
    snapshots: Vec<(String, Files)>,
}

struct Sequence<'a> {
    cluster: &'a Cluster,
    reconciler: &'a Reconciler<'a>,
    random: ChaCha20Rng,
    primary: &'static str,
    /// In the order of [`VOLUMES`].
    models: [Model; 2],
}

#[test]
fn random_commands_match_the_model() {
    let seed: u32 = parameter("seed", 0);
    let rounds: u32 = parameter("rounds", 1);
    isolated_for(rounds * hepto_tests::minutes(20), || {
        println!("HEPTO_PARAMS=seed={seed},rounds={rounds}");
        let cluster = Cluster::start();
        // The model cannot predict the contents of a scheduled backup.
        cluster.deploy(&json!({ "hepto-node/backup-interval": "7d" }), &CLAIMS);
        Reconciler::run(&cluster, &CLAIMS, |reconciler| {
            let mut sequence = Sequence::start(&cluster, reconciler, seed);
            (0..rounds).for_each(|_| sequence.run_round());
        });
        cluster.stop();
    });
}

impl<'a> Sequence<'a> {
    fn start(cluster: &'a Cluster, reconciler: &'a Reconciler, seed: u32) -> Sequence<'a> {
        let mut sequence = Sequence {
            cluster,
            reconciler,
            random: ChaCha20Rng::seed_from_u64(seed.into()),
            primary: "venus",
            models: Default::default(),
        };
        sequence.wait_for_backups();
        sequence.write();
        sequence.back_up();
        sequence
    }

    fn run_round(&mut self) {
        let mut remaining = ROUND.to_vec();
        while !remaining.is_empty() {
            let step = remaining.swap_remove(self.below(remaining.len()));
            self.write();
            self.apply(step);
            self.assert_matches_model();
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> T {
        let mut items: Vec<T> = items.into_iter().collect();
        items.swap_remove(self.below(items.len()))
    }

    /// In each volume, deletes up to one file and writes up to three, which keep their size.
    fn write(&mut self) {
        for (index, name) in VOLUMES.iter().enumerate() {
            let directory = self.cluster.directory(name);
            let path = Path::new(ROOT).join(self.choose(PATHS));
            if self.models[index].current.remove(&path).is_some() {
                fs::remove_file(directory.join(path)).expect("remove a file");
            }
            for _ in 0..3 {
                let path = Path::new(ROOT).join(self.choose(PATHS));
                let file = directory.join(&path);
                let content = format!("{:08x}", self.random.next_u32());
                fs::create_dir_all(file.parent().expect("a parent")).expect("create a directory");
                fs::write(file, &content).expect("write a file");
                self.models[index].current.insert(path, content);
            }
        }
    }

    fn apply(&mut self, step: Step) {
        let index = self.below(VOLUMES.len());
        let name = VOLUMES[index];
        println!("{step:?}");
        match step {
            Step::Backup => self.back_up(),
            Step::RestorePath => self.restore_path(index),
            Step::RestoreVolume => self.restore_volume(index),
            Step::RestoreNamespace => {
                self.run("restore blog");
                self.expect_rollback();
            }
            Step::RestoreSnapshot => {
                let (id, files) = self.choose(self.models[index].snapshots.clone());
                self.run(&format!("restore {name} --snapshot {id}"));
                self.models[index].current = files;
            }
            Step::RestoreIntoClaim => self.restore_into_claim(index),
            Step::RestoreLostDirectory => {
                fs::remove_dir_all(self.cluster.directory(name)).expect("remove the directory");
                self.restore_volume(index);
            }
            Step::RestoreAndUndo => {
                self.run(&format!("restore {name}"));
                let id = self.newest_snapshot(name, "safety");
                self.run(&format!("restore {name} --snapshot {id}"));
            }
            Step::RestoreRecreatedClaim => self.restore_recreated_claim(index),
            Step::RestoreWhileRecreating => self.restore_while_recreating(name),
            Step::MistypedPath => {
                let uid = self.pod()["metadata"]["uid"].take();
                let command = format!("restore {name} --path {ROOT}/typo --yes");
                self.cluster.assert_refused(&command, "E-BACKUP-RESTORE");
                assert_eq!(self.pod()["metadata"]["uid"], uid, "the pod was restarted");
            }
            Step::Move => {
                self.relocate("move blog");
                self.record_backup();
            }
            Step::Failover => {
                // Otherwise the newest backup may be one that ran concurrently with the writes.
                self.back_up();
                self.write();
                self.relocate("failover blog --force --to");
                self.expect_rollback();
            }
        }
    }

    /// Runs a `volume` command, after which the pod must be Ready on the primary.
    fn run(&self, arguments: &str) {
        println!("    volume {arguments}");
        self.cluster.run(&format!("{arguments} --yes"));
        let pod = self.pod();
        assert!(is_ready(&pod), "{pod}");
        assert_eq!(pod["spec"]["nodeName"], self.primary);
    }

    fn pod(&self) -> Value {
        self.cluster.get(POD).expect("the pod exists")
    }

    fn back_up(&mut self) {
        // A new pod writes before the kubelet reports it, and a backup does not wait for that.
        until(OPERATION_TIMEOUT, "the pod is Ready", || {
            self.cluster.get(POD).is_ok_and(|pod| is_ready(&pod))
        });
        self.run("backup blog");
        self.record_backup();
    }

    fn record_backup(&mut self) {
        let ids = VOLUMES.map(|name| self.newest_snapshot(name, "regular"));
        for (model, id) in self.models.iter_mut().zip(ids) {
            model.backup = model.current.clone();
            model.snapshots.push((id, model.current.clone()));
        }
    }

    fn expect_rollback(&mut self) {
        for model in &mut self.models {
            model.current = model.backup.clone();
        }
    }

    fn restore_volume(&mut self, index: usize) {
        self.run(&format!("restore {}", VOLUMES[index]));
        self.models[index].current = self.models[index].backup.clone();
    }

    /// Restores a file of the backup, or one of its parent directories.
    fn restore_path(&mut self, index: usize) {
        let mut restored = self.models[index].backup.clone();
        let file = self.choose(restored.keys()).clone();
        let path = self.choose(file.ancestors().filter(|path| path.starts_with(ROOT)));
        self.run(&format!(
            "restore {} --path {}",
            VOLUMES[index],
            path.display()
        ));
        restored.retain(|file, _| file.starts_with(path));
        let current = &mut self.models[index].current;
        current.retain(|file, _| !file.starts_with(path));
        current.extend(restored);
    }

    fn restore_into_claim(&mut self, index: usize) {
        let copy = format!("blog/copy-{}", self.random.next_u32());
        self.run(&format!("restore {} --into {copy}", VOLUMES[index]));
        assert_eq!(self.read(&copy), self.models[index].backup);
        // Its first backup includes the other claims, and must not become their default.
        self.cluster.wait_for_backups(&copy, &self.other_nodes());
        let deleted = self.cluster.api("DELETE", &claim_path(&copy), &Value::Null);
        deleted.expect("delete the claim");
        self.cluster.wait_for_state(&copy, "deleted");
    }

    fn uninstall(&self, name: &str) {
        for path in [&format!("{STATEFUL_SETS}/writer"), POD, &claim_path(name)] {
            self.cluster.delete(path);
        }
    }

    fn restore_recreated_claim(&mut self, index: usize) {
        let name = VOLUMES[index];
        self.back_up();
        let other = 1 - index;
        let file = self
            .cluster
            .directory(VOLUMES[other])
            .join(ROOT)
            .join("later");
        fs::write(file, "kept").expect("write a file");
        self.models[other]
            .current
            .insert(Path::new(ROOT).join("later"), "kept".into());
        let mut node = self.reconciler.suspend();
        *node = self.primary;
        self.uninstall(name);
        drop(node);
        self.cluster
            .wait_for_problem(&format!("{name} was deleted and recreated"), true);
        self.cluster
            .assert_refused("restore blog --yes", "E-VOLUME-AMBIGUOUS");
        self.cluster.wait_for_write(self.primary);
        self.run(&format!("restore {name} --before-deletion"));
        self.wait_for_backups();
        self.back_up();
    }

    /// The claim comes back before, during or after the restore.
    fn restore_while_recreating(&mut self, name: &str) {
        self.back_up();
        let delay = Duration::from_millis(self.below(3000) as u64);
        let id = self.newest_snapshot(name, "regular");
        let cluster = self.cluster;
        let mut node = self.reconciler.suspend();
        *node = self.primary;
        self.uninstall(name);
        println!("    the reconciler resumes after {delay:?}");
        std::thread::scope(|scope| {
            scope.spawn(|| cluster.run(&format!("restore {name} --snapshot {id} --yes")));
            std::thread::sleep(delay);
            drop(node);
        });
        self.cluster.wait_for_write(self.primary);
        self.wait_for_backups();
        self.back_up();
    }

    /// Runs a command whose last argument is the new primary.
    fn relocate(&mut self, command: &str) {
        self.primary = self.choose(self.other_nodes());
        self.run(&format!("{command} {}", self.primary));
        self.wait_for_backups();
    }

    fn other_nodes(&self) -> Vec<&'static str> {
        NODES
            .into_iter()
            .filter(|node| *node != self.primary)
            .collect()
    }

    /// Waits for a new primary's first backups, so that they do not race with the next writes.
    fn wait_for_backups(&self) {
        for name in VOLUMES {
            let epoch = self.cluster.wait_for_backups(name, &self.other_nodes())["epoch"].take();
            until(
                OPERATION_TIMEOUT,
                "both nodes have a backup of this epoch",
                || {
                    let mut history = self.history(name, "regular");
                    history.retain(|entry| {
                        entry["epoch"] == epoch && entry["earlier_claim"].is_null()
                    });
                    let has_backup =
                        |node: &&str| history.iter().any(|entry| entry["node"] == *node);
                    self.other_nodes().iter().all(has_backup)
                },
            );
        }
    }

    fn history(&self, name: &str, kind: &str) -> Vec<Value> {
        let mut history = self
            .cluster
            .master()
            .volume_history(name)
            .expect("the history");
        history.retain(|entry| entry["kind"] == kind);
        history
    }

    fn newest_snapshot(&self, name: &str, kind: &str) -> String {
        text(&self.history(name, kind)[0], "snapshot").to_owned()
    }

    fn read(&self, name: &str) -> Files {
        let directory = self.cluster.directory(name);
        let read = |file: PathBuf| {
            let path = file.strip_prefix(&directory).expect("a file in the volume");
            (
                path.to_owned(),
                fs::read_to_string(&file).expect("read a file"),
            )
        };
        files_under(&directory.join(ROOT))
            .into_iter()
            .map(read)
            .collect()
    }

    fn assert_matches_model(&self) {
        for (name, model) in VOLUMES.iter().zip(&self.models) {
            assert_eq!(
                selected_node(&self.cluster.persistent_volume(name)),
                self.primary
            );
            assert_eq!(self.read(name), model.current, "{name}");
        }
        self.cluster.wait_for_write(self.primary);
    }
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
