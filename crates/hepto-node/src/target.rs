//! Which node a command means: a run directory, found by name or by config file.

use std::fs;
use std::io::ErrorKind;
use std::iter;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::config;
use crate::control::Client;
use crate::fault::{Exit, Fault};
use crate::paths::{RUNS, RunDirectory};
use crate::state::Record;

/// Which node a command speaks to: by its config file, or by name where it runs.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// The node's config file
    #[arg(long, short, value_name = "FILE", conflicts_with = "node")]
    pub config: Option<PathBuf>,
    /// The running node, `CLUSTER.NODE` or `NODE`; not needed where only one runs
    #[arg(long, short, value_name = "NAME")]
    pub node: Option<String>,
}

/// How long a command waits for the control socket of a node that is starting or reloading.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl RunDirectory {
    /// Connects to the node. A node that is starting or reloading has no control socket for a moment: this waits for it.
    ///
    /// # Errors
    /// `E-NOT-RUNNING` (exit code 3) when no process responds there, `E-TARGET-PERMISSION` (77) for others than root.
    pub fn connect(&self) -> Result<Client, Fault> {
        self.connect_within(STARTUP_TIMEOUT)
    }

    /// The same with another limit on the wait.
    ///
    /// # Errors
    /// As [`RunDirectory::connect`].
    pub fn connect_within(&self, timeout: Duration) -> Result<Client, Fault> {
        let deadline = Instant::now() + timeout;
        loop {
            let error = match Client::connect(&self.path) {
                Ok(client) => return Ok(client),
                Err(error) => error,
            };
            if error.kind() == ErrorKind::PermissionDenied {
                return Err(only_root(&self.path));
            }
            let name = self.name();
            let fault = match Record::read(&self.path).and_then(|it| supervisor(&it)) {
                Some(_) if Instant::now() < deadline => {
                    thread::sleep(STARTUP_POLL_INTERVAL);
                    continue;
                }
                Some(pid) => {
                    let what = format!(
                        "{name} is starting or reloading (PID {pid}) and does not respond yet"
                    );
                    Fault::new("E-NOT-RUNNING", what)
                        .fix("try again; if it stays, read the node's log")
                }
                None => {
                    let what = format!("{name} does not run: {error}");
                    Fault::new("E-NOT-RUNNING", what)
                        .fix("start it: hepto-node run --config FILE, or its systemd unit")
                }
            };
            return Err(fault.exit(Exit::NotReady));
        }
    }
}

/// The PID of a process that has the node's lock file open: the supervisor, or the guard that rolls back a failed reload.
/// Trying the lock instead would make a concurrent start fail.
fn supervisor(record: &Record) -> Option<i32> {
    let lock = record.directory.join("lock").canonicalize().ok()?;
    let has_lock_open = |pid: &i32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        descriptors
            .flatten()
            .any(|entry| fs::read_link(entry.path()).is_ok_and(|path| path == lock))
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let others = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    // A command may hold the lock itself, to work on a stopped node.
    let own = rustix::process::getpid().as_raw_nonzero().get();
    let mut candidates = iter::once(record.pid).chain(others);
    candidates.find(|pid| *pid != own && has_lock_open(pid))
}

fn only_root(path: &Path) -> Fault {
    let what = format!(
        "the nodes of this host are in {}, which only root may read",
        path.display()
    );
    Fault::new("E-TARGET-PERMISSION", what)
        .fix("run it as root")
        .exit(Exit::NoPermission)
}

/// Finds the node that a command means. By a config file it is the one that was started with it, also when the file gives it
/// another name by now, or none; else the one that the file names, which need not run.
///
/// # Errors
/// When there is none, when there are several, or when only root may know.
pub fn resolve(target: &Target) -> Result<RunDirectory, Fault> {
    match &target.config {
        Some(config) => of_config(Path::new(RUNS), config),
        None => among(Path::new(RUNS), target.node.as_deref()),
    }
}

fn of_config(runs: &Path, config: &Path) -> Result<RunDirectory, Fault> {
    let runs_from = |run: &RunDirectory| {
        Record::read(&run.path).is_some_and(|record| config::is_same(&record.config, config))
    };
    let started = all(runs)?.into_iter().filter(runs_from);
    let named = named_in(runs, config);
    // There are two where it crashed and was started again under another name.
    match started.min_by_key(|run| named.as_ref().ok() != Some(run)) {
        Some(found) => Ok(found),
        None => named,
    }
}

/// Reads the two names of a config file and nothing else: a mistake elsewhere in it must not keep one from
/// stopping the node.
fn named_in(runs: &Path, config: &Path) -> Result<RunDirectory, Fault> {
    let wrong = |what: String| Fault::new("E-TARGET-CONFIG", what).exit(Exit::BadConfig);
    let table = config::table(config).map_err(wrong)?;
    let name = |section: &str| {
        let name = table
            .get(section)
            .and_then(|section| section.get("name"))
            .and_then(toml::Value::as_str);
        name.ok_or_else(|| wrong(format!("{} has no [{section}] name", config.display())))
    };
    Ok(RunDirectory::under(runs, name("cluster")?, name("node")?))
}

fn among(runs: &Path, wanted: Option<&str>) -> Result<RunDirectory, Fault> {
    let there = all(runs)?;
    let mut found: Vec<_> = there
        .iter()
        .filter(|run| wanted.is_none_or(|name| run.node == name || run.name() == name))
        .cloned()
        .collect();
    found.sort_by(|one, other| one.path.cmp(&other.path));
    let names = |runs: &[RunDirectory]| {
        runs.iter()
            .map(RunDirectory::name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    match (found.len(), wanted) {
        (1, _) => Ok(found.remove(0)),
        (0, None) => Err(Fault::new("E-TARGET-NONE", "no node runs on this host")
            .fix(
                "start one: systemctl start hepto-node@NAME, or hepto-node run --config FILE; one that ended says why in \
                 journalctl -u hepto-node@NAME -n 30",
            )
            .exit(Exit::NotReady)),
        (0, Some(name)) => {
            let what = format!("no node {name} runs on this host");
            let fault = Fault::new("E-TARGET-NONE", what).exit(Exit::NotReady);
            Err(if there.is_empty() {
                fault
            } else {
                fault.fix(format!("name one of those that do: {}", names(&there)))
            })
        }
        (_, _) => Err(Fault::new(
            "E-TARGET-AMBIGUOUS",
            format!("several nodes run on this host: {}", names(&found)),
        )
        .fix("name one: --node CLUSTER.NODE")
        .exit(Exit::Usage)),
    }
}

/// All nodes of this host that run.
///
/// # Errors
/// `E-TARGET-PERMISSION` for others than root.
pub fn every() -> Result<Vec<RunDirectory>, Fault> {
    all(Path::new(RUNS))
}

/// The nodes of this host. A name holds no dot, so the first one parts cluster and node.
fn all(runs: &Path) -> Result<Vec<RunDirectory>, Fault> {
    let entries = match fs::read_dir(runs) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(only_root(runs)),
        entries => entries.into_iter().flatten().flatten(),
    };
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let run = |name: String| {
        let (cluster, node) = name.split_once('.')?;
        Some(RunDirectory::under(runs, cluster, node))
    };
    Ok(names.filter_map(run).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(nodes: &[&str]) -> tempfile::TempDir {
        let runs = tempfile::tempdir().unwrap();
        nodes
            .iter()
            .for_each(|node| fs::create_dir(runs.path().join(node)).unwrap());
        runs
    }

    #[test]
    fn the_only_node_needs_no_name() {
        let runs = host(&["acides.grumpy"]);
        let found = among(runs.path(), None).unwrap();
        assert_eq!(
            (found.cluster.as_str(), found.node.as_str()),
            ("acides", "grumpy")
        );
        assert_eq!(
            found.namespace(),
            Path::new("/run/netns/hepto-acides.grumpy")
        );
        let none = among(host(&[]).path(), None).unwrap_err();
        assert_eq!((none.code, none.exit), ("E-TARGET-NONE", Exit::NotReady));
    }

    #[test]
    fn connect_waits_only_while_a_process_holds_the_node() {
        let (runs, storage) = (host(&["acides.grumpy"]), tempfile::tempdir().unwrap());
        let run = among(runs.path(), None).unwrap();
        let record = Record {
            directory: storage.path().to_owned(),
            ..Record::default()
        };
        fs::write(
            run.path.join("node.json"),
            serde_json::to_vec(&record).unwrap(),
        )
        .unwrap();
        let lock = crate::state::lock(storage.path()).unwrap();
        let crashed = run.connect().unwrap_err();
        assert!(crashed.what.contains("does not run"), "{crashed}");

        let mut command = std::process::Command::new("sleep");
        let mut holder = command
            .arg("60")
            .stdin(lock.try_clone().unwrap())
            .spawn()
            .unwrap();
        let (start, timeout) = (Instant::now(), Duration::from_millis(100));
        let starting = run.connect_within(timeout).unwrap_err();
        holder.kill().unwrap();
        holder.wait().unwrap();
        assert!(start.elapsed() >= timeout);
        assert!(
            starting.what.contains("starting or reloading"),
            "{starting}"
        );
        assert_eq!(starting.exit, Exit::NotReady);
    }

    #[test]
    fn one_name_in_two_clusters_needs_both_names() {
        let runs = host(&["acides.mars", "bases.mars", "bases.venus"]);
        let fault = among(runs.path(), Some("mars")).unwrap_err();
        assert_eq!(
            (fault.code, fault.exit),
            ("E-TARGET-AMBIGUOUS", Exit::Usage)
        );
        assert!(fault.what.contains("acides.mars, bases.mars") && !fault.what.contains("venus"));
        assert_eq!(
            among(runs.path(), Some("bases.mars")).unwrap().cluster,
            "bases"
        );
        assert_eq!(among(runs.path(), Some("venus")).unwrap().cluster, "bases");
        assert!(
            among(runs.path(), Some("pluto"))
                .unwrap_err()
                .fix
                .unwrap()
                .contains("bases.venus")
        );
    }

    #[test]
    fn a_config_file_gives_its_names_whatever_else_it_says() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        fs::write(
            &path,
            "[node]\nname = \"grumpy\"\nnonsense = 1\n[cluster]\nname = \"acides\"\n",
        )
        .unwrap();
        let runs = host(&[]);
        let found = of_config(runs.path(), &path).unwrap();
        assert_eq!(found.name(), "acides.grumpy");
        fs::write(&path, "[node]\nname = \"grumpy\"\n").unwrap();
        let fault = of_config(runs.path(), &path).unwrap_err();
        assert_eq!(fault.exit, Exit::BadConfig);
    }

    #[test]
    fn a_config_file_means_the_node_that_was_started_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().canonicalize().unwrap().join("node.toml");
        let runs = host(&["acides.grumpy", "acides.sleepy", "acides.dopey"]);
        let record = |node: &str, config: &Path| {
            let record = Record {
                config: config.to_owned(),
                ..Record::default()
            };
            let text = serde_json::to_string(&record).unwrap();
            fs::write(runs.path().join(node).join("node.json"), text).unwrap();
        };
        let found = |text: &str| {
            fs::write(&path, text).unwrap();
            of_config(runs.path(), &path).unwrap().node
        };
        record("acides.grumpy", &path);
        record("acides.sleepy", Path::new("/etc/hepto/sleepy.toml"));
        let renamed = "[node]\nname = \"sleepy\"\n[cluster]\nname = \"acides\"\n";
        assert_eq!(found(renamed), "grumpy", "sleepy is another file's");
        assert_eq!(found("[node"), "grumpy", "the file says nothing any more");
        // Grumpy crashed, and the file was started again with another name.
        record("acides.dopey", &path);
        assert_eq!(found(&renamed.replace("sleepy", "dopey")), "dopey");
        assert_eq!(found(&renamed.replace("sleepy", "grumpy")), "grumpy");
    }
}
