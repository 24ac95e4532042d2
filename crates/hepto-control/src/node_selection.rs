//! Finds the run directory of the node that a command targets, by name or by config file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Args;
use hepto_config::Config;
use hepto_config::master_state::effective_masters;
use hepto_config::paths::{RUN_ROOT, RunDirectory};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_net::{Netns, namespace, stable_address};

use crate::Client;
use crate::state::{RunRecord, config_copy, lock};

/// Selects the target node of a command, by config file or by the name of a running node.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// The node's config file
    #[arg(long, short, value_name = "FILE", conflicts_with = "node")]
    pub config: Option<PathBuf>,
    /// The running node, as `CLUSTER.NODE` or `NODE`; optional if only one is running
    #[arg(long, short, value_name = "NAME")]
    pub node: Option<String>,
}

/// Time that a command waits for the control socket of a node that is starting or reloading.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Connects to the node. A node that is starting or reloading briefly has no control socket, so
/// this waits for it.
///
/// # Errors
/// `E-NOT-RUNNING` (exit code 3) if no process responds, `E-TARGET-PERMISSION` (77) for users
/// other than root.
pub fn connect(run: &RunDirectory) -> Result<Client, Diagnostic> {
    connect_within(run, STARTUP_TIMEOUT)
}

/// Like [`connect`], with a custom timeout.
///
/// # Errors
/// See [`connect`].
pub fn connect_within(run: &RunDirectory, timeout: Duration) -> Result<Client, Diagnostic> {
    let deadline = Instant::now() + timeout;
    loop {
        let error = match Client::connect(&run.path) {
            Ok(client) => return Ok(client),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(permission_error(&run.path));
        }
        let name = run.name();
        let supervisor = RunRecord::read(&run.path)
            .and_then(|record| lock::holder(&record.directory, Some(record.pid)));
        let diagnostic = match supervisor {
            Some(_) if Instant::now() < deadline => {
                thread::sleep(STARTUP_POLL_INTERVAL);
                continue;
            }
            Some(pid) => diagnostic!(E_NOT_RUNNING::starting, name, pid),
            None => diagnostic!(E_NOT_RUNNING::stopped, name, error),
        };
        return Err(diagnostic.with_exit(Exit::NotReady));
    }
}

fn permission_error(path: &Path) -> Diagnostic {
    diagnostic!(E_TARGET_PERMISSION, path = path.display()).with_exit(Exit::NoPermission)
}

/// Finds the target node. A config file selects the node that was started with it, even if the file
/// now has another name in it or none. Otherwise it selects the node that the file names, which
/// need not be running.
///
/// # Errors
/// If no node or several nodes match, or if the caller is not root.
pub fn resolve(target: &Target) -> Result<RunDirectory, Diagnostic> {
    match &target.config {
        Some(config) => find_by_config(Path::new(RUN_ROOT), config),
        None => find_by_name(Path::new(RUN_ROOT), target.node.as_deref()),
    }
}

/// Like [`resolve`], for a command that is meant for a master: if several nodes of one cluster run
/// here, it selects the only master among them.
pub fn resolve_master(target: &Target) -> Result<RunDirectory, Diagnostic> {
    if target.config.is_none()
        && target.node.is_none()
        && let Some(master) = only_master(running_nodes()?)
    {
        return Ok(master);
    }
    resolve(target)
}

fn only_master(mut nodes: Vec<RunDirectory>) -> Option<RunDirectory> {
    let is_one_cluster = nodes.iter().all(|run| run.cluster == nodes[0].cluster);
    nodes.retain(is_master);
    if !is_one_cluster || nodes.len() != 1 {
        return None;
    }
    nodes.pop()
}

/// Whether the node runs as a master.
pub fn is_master(run: &RunDirectory) -> bool {
    hepto_config::read_table(&config_copy(&run.path)).is_ok_and(|table| {
        effective_masters(&table)
            .iter()
            .any(|name| name.as_str() == run.node)
    })
}

/// Returns the config that the node runs with, and its settings as written. The file may have
/// changed since.
pub fn running_config(run: &RunDirectory) -> anyhow::Result<(Config, toml::Table)> {
    let copy = config_copy(&run.path);
    let path = RunRecord::read(&run.path).map_or_else(|| copy.clone(), |record| record.config);
    let table = hepto_config::read_table(&copy)?;
    let (config, _) = hepto_config::read_from_copy(&path, &copy).map_err(|report| {
        let messages: Vec<String> = report
            .diagnostics
            .iter()
            .map(|error| error.diagnostic.message())
            .collect();
        anyhow::anyhow!(messages.join(", "))
    })?;
    Ok((config, table))
}

/// Returns a handle for entering the node's network namespace.
pub fn network_entry(node: &RunDirectory) -> anyhow::Result<Netns> {
    let marker = stable_address::marker(&node.cluster, &node.node);
    let name = node.namespace_name();
    let entry = namespace::find(&name, &marker).map_err(Diagnostic::from)?;
    entry.ok_or_else(|| diagnostic!(E_EXEC_NO_NETWORK::no_namespace, node = node.name()).into())
}

/// Sends an idempotent request. If a reload closes the connection, retries once on the new binary.
pub fn request_with_retry<T>(
    target: &Target,
    request: fn(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let node = resolve(target)?;
    let mut client = connect(&node)?;
    let result = request(&mut client);
    if result.is_err() && client.wait_for_exit(Duration::from_millis(1)) {
        return request(&mut connect(&node)?);
    }
    result
}

/// Converts a sandbox error to a user-facing error with an exit code.
pub fn sandbox_error(error: hepto_sandbox::Error) -> Diagnostic {
    let exit = match &error {
        hepto_sandbox::Error::Namespace { .. } if !rustix::process::geteuid().is_root() => {
            Exit::NoPermission
        }
        _ => Exit::Failed,
    };
    error.diagnostic().with_exit(exit)
}

fn find_by_config(root: &Path, config: &Path) -> Result<RunDirectory, Diagnostic> {
    let runs_from = |run: &RunDirectory| {
        RunRecord::read(&run.path)
            .is_some_and(|record| hepto_config::is_same_file(&record.config, config))
    };
    let started = list_run_directories(root)?.into_iter().filter(runs_from);
    let named = named_in(root, config);
    // Two match if the node crashed and was restarted under another name.
    match started.min_by_key(|run| named.as_ref().ok() != Some(run)) {
        Some(found) => Ok(found),
        None => named,
    }
}

/// Reads only the cluster and node names, so that an error elsewhere in the file cannot prevent
/// stopping the node.
fn named_in(root: &Path, config: &Path) -> Result<RunDirectory, Diagnostic> {
    let table = hepto_config::read_table(config).map_err(|error| {
        diagnostic!(E_TARGET_CONFIG::unreadable, error).with_exit(Exit::BadConfig)
    })?;
    let name = |section: &str| {
        let name = table
            .get(section)
            .and_then(|keys| keys.get("name")?.as_str());
        name.ok_or_else(|| {
            diagnostic!(E_TARGET_CONFIG::no_name, path = config.display(), section)
                .with_exit(Exit::BadConfig)
        })
    };
    Ok(RunDirectory::under(root, name("cluster")?, name("node")?))
}

fn find_by_name(root: &Path, wanted: Option<&str>) -> Result<RunDirectory, Diagnostic> {
    let running = list_run_directories(root)?;
    let mut found: Vec<_> = running
        .iter()
        .filter(|run| wanted.is_none_or(|name| run.node == name || run.name() == name))
        .cloned()
        .collect();
    found.sort_by(|one, other| one.path.cmp(&other.path));
    let names = |nodes: &[RunDirectory]| {
        let names: Vec<String> = nodes.iter().map(RunDirectory::name).collect();
        names.join(", ")
    };
    match (found.len(), wanted) {
        (1, _) => Ok(found.remove(0)),
        (0, None) => Err(diagnostic!(E_TARGET_NONE::no_nodes).with_exit(Exit::NotReady)),
        (0, Some(name)) => {
            let error = match running.is_empty() {
                true => diagnostic!(E_TARGET_NONE::not_running, name),
                false => diagnostic!(E_TARGET_NONE::others_running, name, nodes = names(&running)),
            };
            Err(error.with_exit(Exit::NotReady))
        }
        (_, _) => {
            Err(diagnostic!(E_TARGET_AMBIGUOUS, nodes = names(&found)).with_exit(Exit::Usage))
        }
    }
}

/// Lists the running nodes of this host.
///
/// # Errors
/// `E-TARGET-PERMISSION` for users other than root.
pub fn running_nodes() -> Result<Vec<RunDirectory>, Diagnostic> {
    list_run_directories(Path::new(RUN_ROOT))
}

/// Lists the run directories. Names contain no dots, so the first dot separates cluster and node.
fn list_run_directories(root: &Path) -> Result<Vec<RunDirectory>, Diagnostic> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Err(permission_error(root));
        }
        entries => entries.into_iter().flatten().flatten(),
    };
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let run = |name: String| {
        let (cluster, node) = name.split_once('.')?;
        Some(RunDirectory::under(root, cluster, node))
    };
    Ok(names.filter_map(run).collect())
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    fn host(nodes: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        nodes
            .iter()
            .for_each(|node| fs::create_dir(root.path().join(node)).unwrap());
        root
    }

    #[test]
    fn master_is_selected_only_if_it_is_alone_among_nodes_of_one_cluster() {
        let root = tempfile::tempdir().unwrap();
        let node = |cluster, name| {
            let run = RunDirectory::under(root.path(), cluster, name);
            fs::create_dir_all(&run.path).unwrap();
            fs::write(
                config_copy(&run.path),
                "cluster.masters = ['mars', 'pluto']",
            )
            .unwrap();
            run
        };
        let beside_mars = |other| only_master(vec![node("a", "mars"), other]);
        assert_eq!(beside_mars(node("a", "venus")), Some(node("a", "mars")));
        assert_eq!(beside_mars(node("a", "pluto")), None);
        assert_eq!(beside_mars(node("b", "venus")), None);
        assert_eq!(only_master(Vec::new()), None);
    }

    #[test]
    fn single_node_needs_no_name() {
        let root = host(&["acides.grumpy"]);
        let found = find_by_name(root.path(), None).unwrap();
        assert_eq!(
            (found.cluster.as_str(), found.node.as_str()),
            ("acides", "grumpy")
        );
        assert_eq!(
            found.namespace(),
            Path::new("/run/netns/hepto-acides.grumpy")
        );
        let none = find_by_name(host(&[]).path(), None).unwrap_err();
        assert_eq!(
            (none.code(), none.exit()),
            (Code::E_TARGET_NONE, Exit::NotReady)
        );
    }

    #[test]
    fn connect_waits_only_while_a_process_holds_the_node() {
        let root = host(&["acides.grumpy"]);
        let storage = tempfile::tempdir().unwrap();
        let run = find_by_name(root.path(), None).unwrap();
        let record = RunRecord {
            directory: storage.path().to_owned(),
            ..RunRecord::default()
        };
        RunRecord::file(&run.path).save(&record).unwrap();
        let lock = crate::state::lock(storage.path()).unwrap();
        let crashed = connect(&run).unwrap_err();
        let name = run.name();
        let error = Client::connect(&run.path).unwrap_err();
        assert_eq!(
            crashed,
            diagnostic!(E_NOT_RUNNING::stopped, name, error).with_exit(Exit::NotReady)
        );

        let mut command = std::process::Command::new("sleep");
        let mut holder = command
            .arg("60")
            .stdin(lock.try_clone().unwrap())
            .spawn()
            .unwrap();
        let start = Instant::now();
        let timeout = Duration::from_millis(100);
        let starting = connect_within(&run, timeout).unwrap_err();
        holder.kill().unwrap();
        holder.wait().unwrap();
        assert!(start.elapsed() >= timeout);
        assert_eq!(
            starting,
            diagnostic!(E_NOT_RUNNING::starting, name, pid = holder.id()).with_exit(Exit::NotReady)
        );
    }

    #[test]
    fn one_name_in_two_clusters_needs_both_names() {
        let root = host(&["acides.mars", "bases.mars", "bases.venus"]);
        let find = |name| find_by_name(root.path(), Some(name));
        let error = find("mars").unwrap_err();
        let nodes = "acides.mars, bases.mars";
        assert_eq!(
            error,
            diagnostic!(E_TARGET_AMBIGUOUS, nodes).with_exit(Exit::Usage)
        );
        assert_eq!(find("bases.mars").unwrap().cluster, "bases");
        assert_eq!(find("venus").unwrap().cluster, "bases");
        assert!(
            find("pluto")
                .unwrap_err()
                .fix()
                .unwrap()
                .contains("bases.venus")
        );
    }

    #[test]
    fn config_names_are_read_despite_other_errors() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.toml");
        fs::write(
            &path,
            "[node]\nname = \"grumpy\"\nnonsense = 1\n[cluster]\nname = \"acides\"\n",
        )
        .unwrap();
        let root = host(&[]);
        let found = find_by_config(root.path(), &path).unwrap();
        assert_eq!(found.name(), "acides.grumpy");
        fs::write(&path, "[node]\nname = \"grumpy\"\n").unwrap();
        let error = find_by_config(root.path(), &path).unwrap_err();
        assert_eq!(error.exit(), Exit::BadConfig);
    }

    #[test]
    fn config_selects_the_node_started_with_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("node.toml");
        let root = host(&["acides.grumpy", "acides.sleepy", "acides.dopey"]);
        let record = |node: &str, config: &Path| {
            let record = RunRecord {
                config: config.to_owned(),
                ..RunRecord::default()
            };
            let file = RunRecord::file(&root.path().join(node));
            file.save(&record).unwrap();
        };
        let found = |text: &str| {
            fs::write(&path, text).unwrap();
            find_by_config(root.path(), &path).unwrap().node
        };
        record("acides.grumpy", &path);
        record("acides.sleepy", Path::new("/etc/hepto/sleepy.toml"));
        let renamed = "[node]\nname = \"sleepy\"\n[cluster]\nname = \"acides\"\n";
        assert_eq!(
            found(renamed),
            "grumpy",
            "sleepy was started from another file"
        );
        assert_eq!(found("[node"), "grumpy", "the file no longer parses");
        // grumpy crashed and was restarted from the same file under another name.
        record("acides.dopey", &path);
        assert_eq!(found(&renamed.replace("sleepy", "dopey")), "dopey");
        assert_eq!(found(&renamed.replace("sleepy", "grumpy")), "grumpy");
    }
}
