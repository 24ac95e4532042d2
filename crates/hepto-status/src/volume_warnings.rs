//! Warnings about a node's volumes and the backups that it stores, for the commands that stop or
//! remove that node.
//!
//! A warning consists of complete lines, and is empty if no volume is affected. A failed lookup
//! never fails the command: the warning reports it.

mod backups;

use std::fs;
use std::path::Path;

use anyhow::{Context, anyhow};
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::quote;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_diagnostic::Diagnostic;
use hepto_k3s::api_target;
use hepto_kube::node_local_volumes::{self, Kind, Volume, Volumes};
use hepto_kube::{Role, blocking};
use hepto_net::{namespace, stable_address};
use hepto_sandbox as sandbox;

use crate::{StatusClient, VolumesStatus};

/// A command that takes this machine's node out of service and keeps its data.
#[derive(Debug, Clone, Copy)]
pub enum Outage {
    /// `drain`.
    Drain,
    /// `drain --move-volumes`.
    DrainAfterMove,
    /// `pause`.
    Pause,
    /// `stop`, and `uninstall` without `--purge`.
    Stop,
}

impl Outage {
    fn consequence(self) -> &'static str {
        match self {
            Outage::Drain | Outage::DrainAfterMove => {
                "Pods that use them cannot move to another node: once evicted, they stay down until hepto-node uncordon."
            }
            Outage::Pause => {
                "Pods that use them cannot move to another node: they stay down until hepto-node resume."
            }
            Outage::Stop => {
                "Pods that use them cannot move to another node: they stay down until this node runs again. The data is kept."
            }
        }
    }

    /// The consequence for volumes that have a backup.
    fn consequence_with_backup(self) -> &'static str {
        match self {
            Outage::Drain => {
                "Once evicted, pods that use them stay down until hepto-node uncordon."
            }
            Outage::DrainAfterMove => "They move first, according to the plan below.",
            Outage::Pause => "Pods that use them stay down until hepto-node resume.",
            Outage::Stop => {
                "Pods that use them stay down until this node runs again, or until they fail over. The data is kept."
            }
        }
    }

    /// The consequence for the backups that the node stores; `None` if there is none.
    fn consequence_for_store(self) -> Option<&'static str> {
        match self {
            Outage::Drain | Outage::DrainAfterMove => {
                Some("They stay available as long as this node runs.")
            }
            Outage::Pause => None,
            Outage::Stop => Some("They are kept, but are unavailable until this node runs again."),
        }
    }
}

/// The volume status of a running node.
struct Backups {
    status: VolumesStatus,
    /// Whether it covers the whole cluster.
    is_complete: bool,
    problems: Vec<Diagnostic>,
}

impl Backups {
    /// Returns `None` if the node does not respond.
    fn query(run: &RunDirectory) -> Option<Backups> {
        let status = Client::connect(&run.path).ok()?.status().ok()?;
        Some(Backups {
            is_complete: status.role == crate::Role::Master,
            problems: status.problems,
            status: status.volumes.unwrap_or_default(),
        })
    }

    fn describe_stored(&self, node: &str, consequence: &str) -> String {
        backups::describe_stored(node, &self.status, self.is_complete, consequence)
    }
}

/// The last line of a warning for a node that does not respond.
fn unknown_backups(node: &str, has_volumes: bool) -> String {
    match has_volumes {
        true => format!(
            "{node} is not running, so it cannot check for backups. On a master: hepto-node volume list\n"
        ),
        false => String::new(),
    }
}

/// Returns the warning for an outage of a local node. `directory` is `<storage>/<node>`.
pub fn outage_warning(run: &RunDirectory, directory: &Path, outage: Outage) -> String {
    let (mut volumes, lookup_error) = own_volumes(run, directory);
    if matches!(outage, Outage::Stop) {
        volumes.retain(|_, volume| volume.kind != Kind::Ephemeral);
    }
    let node = &run.node;
    let Some(known) = Backups::query(run) else {
        let unknown = unknown_backups(node, !volumes.is_empty());
        return describe(node, &volumes, outage.consequence()) + &unknown + &lookup_error;
    };
    let tied = backups::tied_namespaces(&volumes, &known.status);
    let backed_up = backups::take_backed_up(node, &mut volumes, &known.status, true);
    let mut text = describe(node, &volumes, outage.consequence());
    text += &backups::describe(node, &backed_up, outage.consequence_with_backup());
    if matches!(outage, Outage::Drain | Outage::Pause) {
        text += &backups::move_commands(node, &backed_up, &tied);
    }
    let stored = outage.consequence_for_store();
    text.extend(stored.map(|consequence| known.describe_stored(node, consequence)));
    text + &lookup_error
}

/// Returns the warning for `uninstall --purge`. `is_removed` returns whether a host path will be
/// deleted.
pub fn purge_warning(
    run: &RunDirectory,
    directory: &Path,
    backup_directory: &Path,
    is_removed: impl Fn(&Path) -> bool,
) -> String {
    let (volumes, lookup_error) = own_volumes(run, directory);
    let on_host = |path: &Path| sandbox::disk::host_location(directory, path);
    let (mut deleted, mut kept): (Volumes, Volumes) =
        volumes.clone().into_iter().partition(|(_, volume)| {
            let path = volume.path.as_deref().and_then(on_host);
            path.is_some_and(|path| is_removed(&path))
        });
    // For what is deleted, it does not matter where its pods can start.
    for volume in deleted.values_mut() {
        volume.kind = Kind::Pinned;
    }
    let storage =
        sandbox::host_path(directory, Path::new(sandbox::disk::VOLUMES)).unwrap_or_default();
    let loss = format!(
        "Their data is DELETED, and no snapshot contains it. Back it up first, or add --keep-data {}",
        quote(&storage)
    );
    let unavailable = "Their data stays on this machine, but pods that use them stop permanently.";
    let stored_loss = match is_removed(backup_directory) {
        true => format!(
            "These backups are DELETED. To keep them, add --keep-data {}",
            quote(backup_directory)
        ),
        false => {
            "These backups stay on this machine, but the cluster can no longer use them.".into()
        }
    };
    let node = &run.node;
    let with_backups = match Backups::query(run) {
        Some(known) => {
            let lost = backups::take_backed_up(node, &mut deleted, &known.status, false);
            let mut others = backups::take_backed_up(node, &mut kept, &known.status, true);
            others.retain(|volume| !lost.contains(volume));
            let tied = backups::tied_namespaces(&volumes, &known.status);
            let since_backup = "Their data is DELETED here: excluded paths and whatever was written since the last backup are lost.";
            backups::describe(node, &lost, since_backup)
                + &backups::describe(node, &others, unavailable)
                + &backups::move_commands(node, &[lost, others].concat(), &tied)
                + &backups::describe_diverged(node, &known.status)
                + &backups::describe_left_behind(node, &known.problems)
                + &known.describe_stored(node, &stored_loss)
        }
        None => {
            unknown_backups(node, !deleted.is_empty() || !kept.is_empty())
                + &describe_repositories(node, backup_directory, &stored_loss)
        }
    };
    describe(node, &deleted, &loss)
        + &describe(node, &kept, unavailable)
        + &with_backups
        + &lookup_error
}

/// Counts the repositories of a node that is not running.
fn describe_repositories(node: &str, directory: &Path, consequence: &str) -> String {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    // Every restic repository has this file.
    let is_repository = |entry: &fs::DirEntry| entry.path().join("config").is_file();
    match entries.filter(is_repository).count() {
        0 => String::new(),
        1 => format!("{node} stores backups of 1 volume.\n{consequence}\n"),
        count => format!("{node} stores backups of {count} volumes.\n{consequence}\n"),
    }
}

/// Returns the warning for removing the machine of `node` from the cluster: `node forget`, `node
/// revoke`, and `node accept` for a name in use. `target` is the node on which the command runs.
pub fn removal_warning(target: &Target, node: &str) -> String {
    let Some((run, api)) = node_selection::resolve_master(target).ok().and_then(|run| {
        let api = api_target::last_started(&RunRecord::read(&run.path)?.directory)?;
        Some((run, api))
    }) else {
        // No k3s has run here.
        return String::new();
    };
    let mut volumes = match api.role {
        Role::Master => query(&run, api, node),
        Role::Agent => Err(anyhow!("only a master can list them")),
    };
    let known = Backups::query(&run);
    let with_backups = known.map_or_else(String::new, |known| {
        let mut none = Volumes::new();
        let listed = volumes.as_mut().unwrap_or(&mut none);
        let backed_up = backups::take_backed_up(node, listed, &known.status, true);
        let loss = &format!("Excluded paths and whatever was written since the last backup are lost with the machine. To start them from that backup: \
                    hepto-node volume failover --all-from {node}\nIf the machine still runs, hepto-node volume move keeps those writes.");
        let replaced = "The cluster loses these backups. New ones go to another home, if one offers space.";
        backups::describe(node, &backed_up, loss) + &backups::describe_diverged(node, &known.status)
            + &backups::describe_left_behind(node, &known.problems)
            + &known.describe_stored(node, replaced)
    });
    let without_backups = match volumes {
        Ok(volumes) => describe(
            node,
            &volumes,
            "The cluster loses this data with the machine, and no snapshot contains it. Pods that use them cannot move to another \
             node: they need new claims and a restore from your backup.",
        ),
        Err(error) => format!(
            "Cannot check whether {node} has the only copy of a volume: {error}. On a master: hepto-node kubectl describe pv\n"
        ),
    };
    without_backups + &with_backups
}

/// Returns the volumes of a local node, and an error line if its disk could not be read.
fn own_volumes(run: &RunDirectory, directory: &Path) -> (Volumes, String) {
    let root = Path::new(sandbox::disk::VOLUMES);
    let (mut volumes, lookup_error) = match sandbox::disk::volume_directories(&run.path, directory)
    {
        Ok(names) => {
            // A fence renames the directory.
            let names = names
                .iter()
                .map(|name| name.trim_end_matches(".fenced").to_owned());
            (
                node_local_volumes::from_directories(root, names),
                String::new(),
            )
        }
        Err(error) => (
            Volumes::new(),
            format!("Cannot check which volumes {} has: {error}\n", run.node),
        ),
    };
    // The API server adds the pods, and volumes outside of the node's directory. It is expected to
    // be down at times.
    if sandbox::is_running(&run.path)
        && let Some(api) = api_target::last_started(directory)
    {
        volumes.extend(query(run, api, &run.node).unwrap_or_default());
    }
    (volumes, lookup_error)
}

/// Queries the API server from inside the network of `run`.
fn query(run: &RunDirectory, api: hepto_kube::Target, node: &str) -> anyhow::Result<Volumes> {
    let marker = stable_address::marker(&run.cluster, &run.node);
    let entry = namespace::find(&run.namespace_name(), &marker)?
        .with_context(|| format!("{} is not running", run.name()))?;
    let node = node.to_owned();
    Ok(entry.run(move || blocking::volumes(&api, &node))??)
}

/// `consequence` applies to the pinned volumes.
fn describe(node: &str, volumes: &Volumes, consequence: &str) -> String {
    let line = |(name, volume): (&String, &Volume)| {
        // Directory names may contain terminal control characters.
        let name = name.escape_debug();
        let pods: Vec<&str> = volume.pods.iter().map(String::as_str).collect();
        match pods.is_empty() {
            true => format!("  {name}\n"),
            false => format!("  {name}, used by {}\n", pods.join(", ")),
        }
    };
    let sections = [
        (Kind::Pinned, "the only copy of these volumes", consequence),
        (
            Kind::HostPath,
            "these host paths",
            "They are not copied: a pod that restarts on another node finds them EMPTY or missing.",
        ),
        (
            Kind::Ephemeral,
            "these emptyDir and ephemeral volumes",
            "They are deleted with their pods.",
        ),
    ];
    let mut text = String::new();
    for (kind, title, consequence) in sections {
        let listed = volumes.iter().filter(|(_, volume)| volume.kind == kind);
        let lines: String = listed.map(line).collect();
        if !lines.is_empty() {
            text += &format!("{node} has {title}:\n{lines}{consequence}\n");
        }
    }
    text
}
