//! Removes a node from its host.
//!
//! [`plan`] decides what to remove without changing anything, and [`Plan::execute`] removes it.
//! Only what the plan lists is removed, and never files of another node, the operator or the
//! system.

mod tree;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use derive_more::Display;
use hepto_config::NodeInfo;
use hepto_config::paths::CLUSTER_FILE;
use hepto_control::state;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_sandbox::disk;

use crate::systemd::{self, systemctl};

/// The reason for keeping a path at the user's request.
const KEEP_DATA: &str = "--keep-data names it";

/// Something to remove. The variants are in removal order.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Item {
    /// The systemd unit, which is stopped and disabled.
    #[display("unit       {_0}: stopped and disabled")]
    Unit(String),
    /// The running node, and everything that it created outside its storage.
    #[display("run        network namespace, tunnel, pods, cgroups, run directory")]
    Run,
    /// A file.
    #[display("file       {}", _0.display())]
    File(PathBuf),
    /// The node's directory, except for the kept paths.
    #[display("directory  {}", _0.display())]
    Directory(PathBuf),
    /// The k3s binaries, which all nodes of a storage directory share.
    #[display("cache      {}", _0.display())]
    Cache(PathBuf),
}

/// The result of [`plan`], which is shown to the user before it is executed.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// The items to remove.
    pub items: Vec<Item>,
    /// The paths that are kept, each with the reason.
    pub kept: Vec<(PathBuf, String)>,
    /// The canonical paths given with `--keep-data`.
    keep: Vec<PathBuf>,
}

/// The user's choices for an uninstall.
#[derive(Debug, Default)]
pub struct Options {
    /// Also delete the node's data, its config file and its keys.
    pub purge: bool,
    /// Files and directories to keep.
    pub keep: Vec<PathBuf>,
}

/// Inspects the node's files and decides which to remove.
///
/// # Errors
/// `E-UNINSTALL-KEEP` if a path to keep does not exist, `E-UNINSTALL-NOT-NODE` if the directory is
/// not this node's, `E-UNINSTALL-MOUNT` if something is mounted in it.
pub fn plan(info: &NodeInfo, options: &Options) -> Result<Plan, Diagnostic> {
    let keep = options
        .keep
        .iter()
        .map(|path| canonical_keep_path(path))
        .collect::<Result<Vec<_>, _>>()?;
    let mut plan = Plan {
        items: systemd::unit(&info.config)
            .map(Item::Unit)
            .into_iter()
            .collect(),
        kept: Vec::new(),
        keep,
    };
    plan.items.push(Item::Run);
    plan.add_file(state::fingerprint_file(&info.config));
    // The owner chose this directory, so it may hold other files too.
    if !info.backups.starts_with(&info.directory) && info.backups.exists() {
        let reason = "backup.directory: delete it yourself once its backups are no longer needed";
        plan.kept.push((info.backups.clone(), reason.to_owned()));
    }
    if let Some(bulk) = disk::last_bulk_directory(&info.directory) {
        let reason = "node.bulk_storage: delete it yourself once its volumes are no longer needed";
        plan.kept.push((bulk, reason.to_owned()));
    }
    for copy in state::relocation::copies(&info.directory) {
        let reason = "an old copy, with the node's keys and data: delete it yourself";
        plan.kept.push((copy, reason.to_owned()));
    }
    if !options.purge {
        let kept = [&info.directory, &info.config];
        let reason = "only --purge removes it";
        plan.kept.extend(
            kept.into_iter()
                .chain(&info.keys)
                .filter(|path| path.exists())
                .map(|path| (path.clone(), reason.to_owned())),
        );
        return Ok(plan);
    }
    plan.add_file(crate::Progress::path(&info.config));
    plan.add_directory(info)?;
    plan.add_cache(info);
    // A node that became a master no longer names its agent key. The cluster key can derive it
    // again.
    for key in info.keys.iter().chain(&info.unreferenced_keys("agent")) {
        match info.other_user(key) {
            Some(other) => plan
                .kept
                .push((key.clone(), format!("{} names it too", other.display()))),
            None => plan.add_file(key.clone()),
        }
    }
    // A node that was a master may still have the cluster key, and this may be the last copy.
    for key in info.unreferenced_keys("cluster") {
        if info.other_user(&key).is_none() {
            let reason = "the config does not name it; this key controls the cluster, so delete it unless it is your only copy";
            plan.kept.push((key, reason.to_owned()));
        }
    }
    for key in info.unreferenced_keys("operator") {
        let reason = "this key decrypts the snapshots and pulled copies; delete it once you have a copy elsewhere";
        plan.kept.push((key, reason.to_owned()));
    }
    plan.add_file(info.config.clone());
    Ok(plan)
}

fn canonical_keep_path(path: &Path) -> Result<PathBuf, Diagnostic> {
    path.canonicalize().map_err(|error| {
        diagnostic!(E_UNINSTALL_KEEP, path = path.display(), error).with_exit(Exit::Usage)
    })
}

impl Plan {
    fn add_file(&mut self, path: PathBuf) {
        // Do not follow symlinks: the link itself is removed.
        if fs::symlink_metadata(&path).is_err() {
            return;
        }
        let real = path.canonicalize().unwrap_or_else(|_| path.clone());
        if self.keep.iter().any(|keep| real.starts_with(keep)) {
            self.kept.push((path, KEEP_DATA.to_owned()));
        } else {
            self.items.push(Item::File(path));
        }
    }

    fn add_directory(&mut self, info: &NodeInfo) -> Result<(), Diagnostic> {
        let directory = &info.directory;
        match fs::symlink_metadata(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Ok(entry) if entry.is_dir() && info.owns(directory) => {}
            _ => {
                let path = directory.display();
                let node = &info.node;
                let cluster = &info.cluster;
                return Err(diagnostic!(E_UNINSTALL_NOT_NODE, path, node, cluster));
            }
        }
        let mounted = tree::mounts_below(directory)
            .map_err(|error| diagnostic!(E_UNINSTALL_MOUNT::list, error))?;
        // The node's own mounts are not visible here, and disappear when it stops.
        if let Some(first) = mounted.first() {
            return Err(diagnostic!(
                E_UNINSTALL_MOUNT::mounted,
                path = first.display()
            ));
        }
        if self.keep.iter().any(|keep| directory.starts_with(keep)) {
            self.kept.push((directory.clone(), KEEP_DATA.to_owned()));
            return Ok(());
        }
        let within = self.keep.iter().filter(|keep| keep.starts_with(directory));
        let within: Vec<_> = within.cloned().collect();
        if !within.is_empty() {
            let claim = directory.join(CLUSTER_FILE);
            self.kept.push((
                claim,
                "it identifies the node that owns this folder".to_owned(),
            ));
        }
        if let Some(image) = within
            .iter()
            .find_map(|keep| disk::image_containing(directory, keep))
        {
            let reason = "it contains the path given to --keep-data (limits.disk)";
            self.kept.push((image.clone(), reason.to_owned()));
            self.keep.push(image);
        }
        for keep in within {
            self.kept.push((keep, KEEP_DATA.to_owned()));
        }
        self.items.push(Item::Directory(directory.clone()));
        Ok(())
    }

    fn add_cache(&mut self, info: &NodeInfo) {
        let cache = info.storage.join(".hepto");
        if !cache.is_dir() {
            return;
        }
        match info.sibling_node() {
            Some(other) => {
                let reason = format!("{} uses it too", other.display());
                self.kept.push((cache, reason));
            }
            None if self.keep.iter().any(|keep| cache.starts_with(keep)) => {
                self.kept.push((cache, KEEP_DATA.to_owned()));
            }
            None => self.items.push(Item::Cache(cache)),
        }
    }

    /// Returns whether the data at `path` in the node's directory is deleted. With
    /// `limits.disk` it may be in `disk.img`.
    pub fn removes(&self, path: &Path) -> bool {
        self.items.iter().any(|item| {
            let Item::Directory(directory) = item else {
                return false;
            };
            let holder = disk::image_containing(directory, path).unwrap_or_else(|| path.to_owned());
            holder.starts_with(directory) && !self.keep.iter().any(|keep| holder.starts_with(keep))
        })
    }

    /// Removes the files and directories. The node must already be stopped.
    ///
    /// # Errors
    /// Fails on the first path that cannot be removed. Running it again removes the rest.
    pub fn execute(&self) -> Result<(), Diagnostic> {
        let failed = |(path, error): (PathBuf, _)| removal_error(&path, &error);
        for item in &self.items {
            match item {
                Item::Unit(_) | Item::Run => {}
                Item::File(path) => {
                    fs::remove_file(path).map_err(|error| removal_error(path, &error))?
                }
                Item::Directory(path) => {
                    // Keep the node from starting in the meantime.
                    let _lock = state::lock(path)?;
                    // Remove the ownership marker last. A retry needs it, and so does a new node if
                    // data is kept.
                    let claim = path.join(CLUSTER_FILE);
                    let kept = [self.keep.as_slice(), std::slice::from_ref(&claim)].concat();
                    tree::remove(path, &kept).map_err(failed)?;
                    if !self.keep.iter().any(|keep| keep.starts_with(path)) {
                        tree::remove(path, &[]).map_err(failed)?;
                    }
                }
                Item::Cache(path) => {
                    tree::remove(path, &self.keep).map_err(failed)?;
                }
            }
        }
        Ok(())
    }

    /// Stops and disables the unit, if there is one.
    ///
    /// # Errors
    /// `E-UNINSTALL-UNIT` if systemctl fails.
    pub fn disable(&self) -> Result<(), Diagnostic> {
        for item in &self.items {
            if let Item::Unit(unit) = item {
                systemctl(&["disable", "--now", unit])
                    .map_err(|error| diagnostic!(E_UNINSTALL_UNIT, unit, error))?;
            }
        }
        Ok(())
    }
}

fn removal_error(path: &Path, error: &std::io::Error) -> Diagnostic {
    diagnostic!(E_UNINSTALL_LEFTOVERS, path = path.display(), error)
}

#[cfg(test)]
mod tests;
