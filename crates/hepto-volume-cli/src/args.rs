//! The arguments of the `volume` commands.

use std::path::{Component, Path, PathBuf};

use clap::builder::{NonEmptyStringValueParser, PathBufValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use hepto_control::node_selection::Target;
use hepto_volume::core::checks::is_valid_claim_name;
use hepto_volume::model::{Label, Retention};
use hepto_volume_import::Owner;
use hepto_volume_objects::LabelSelector;
use hepto_volume_operations::import::CLASSES;

use crate::browse::{ExportArgs, FilesArgs};
use crate::pull::PullArgs;
use crate::rehearse::RehearseArgs;
use crate::time;

/// Subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes and the ages of their backups
    List(ListArgs),
    /// List a volume's backups, newest first (on a master)
    History(HistoryArgs),
    /// List the files in a volume's backup (on a master)
    Files(FilesArgs),
    /// Write a volume's backup, or one path of it, as a tar archive (on a master)
    Export(ExportArgs),
    /// Copy a directory or a tar archive into a new or existing claim (on a master)
    Import(ImportArgs),
    /// Back up a namespace's volumes and objects now (on a master)
    Backup(BackupArgs),
    /// Restore a namespace, even a deleted one; or one volume or path, in place or into a new claim (on a master)
    Restore(RestoreArgs),
    /// Start an isolated copy of an application from its newest backup, check it and delete it (on a master)
    Rehearse(RehearseArgs),
    /// Move a namespace's volumes and their pods to another node, with their latest writes (on a master)
    Move(MoveArgs),
    /// Start an application from its newest backup after its node is lost (on a master)
    Failover(FailoverArgs),
    /// Move the applications back to a node after a failover or `move --all-from` (on a master)
    Failback(FailbackArgs),
    /// Cancel the operation in progress on a namespace (on a master)
    Cancel(CancelArgs),
    /// Delete a volume's diverged copies and left-behind paths, or the backups of a deleted claim (on a master)
    Discard(DiscardArgs),
    /// Show or set how long a namespace's backups are kept, and list its named backups (on a master)
    Retention(RetentionArgs),
    /// Delete the backups from before a time, or a named backup, with their data (on a master)
    Erase(EraseArgs),
    /// Keep an incremental, encrypted copy of all backups (on a computer that is not a node)
    Pull(PullArgs),
    /// Read every file that `volume pull` has copied, and repair the damaged ones
    Verify(PullArgs),
    /// The master's side of `volume pull`
    #[command(hide = true)]
    ServePull(Target),
    /// The master's side of `volume import`
    #[command(hide = true)]
    ServeImport(Target),
}

/// Options of every subcommand.
#[derive(Debug, Clone, Args)]
pub struct CommonArgs {
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Options of the subcommands that start an operation.
#[derive(Debug, Clone, Args)]
pub struct OperationArgs {
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Return once the operation has started
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Options of the subcommands for a whole node.
#[derive(Debug, Args)]
pub struct BatchArgs {
    /// For a whole node: show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// For a whole node: leave out these namespaces, separated by commas
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    pub except: Vec<String>,
}

/// The arguments that exclude a single namespace or volume.
const WHOLE_NODE: [&str; 3] = ["all_from", "dry_run", "except"];

/// Arguments of `volume list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only the volumes of this namespace
    pub namespace: Option<String>,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Arguments of `volume history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// NAMESPACE/CLAIM, or NODE:/PATH for a directory in backup.include
    pub volume: String,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Arguments of `volume backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The namespace, or one of its volumes
    pub namespace: String,
    /// Keep this backup until `volume erase --name`; --snapshot accepts the name
    #[arg(long, value_parser = backup_name)]
    pub name: Option<String>,
    /// Accept a directory that was replaced as the volume's new contents
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// NAMESPACE for all its volumes and its missing objects, NAMESPACE/CLAIM, or NODE:/PATH for a directory in backup.include
    pub volume: String,
    /// Restore the newest backup from this time or earlier, such as "yesterday 18:00" (UTC) or "2h ago"
    #[arg(long, value_name = "TIME")]
    pub at: Option<time::When>,
    /// Restore the backup that has this name, or whose ID starts with this, as shown by `volume history`
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = NonEmptyStringValueParser::new())]
    pub snapshot: Option<String>,
    /// Put the last data of deleted claims into the new claims of the same names
    #[arg(long, conflicts_with_all = ["at", "snapshot"])]
    pub before_deletion: bool,
    /// Restore only the application whose objects have these labels, such as app.kubernetes.io/instance=blog
    #[arg(long, short = 'l', value_name = "LABELS", conflicts_with_all = ["path", "into"])]
    pub selector: Option<LabelSelector>,
    /// Restore only this file or directory, relative to the volume's root
    #[arg(long, value_parser = PathBufValueParser::new().try_map(|path| relative_path(&path)))]
    pub path: Option<PathBuf>,
    /// Restore into a new claim of this name in the same namespace; the application keeps running
    #[arg(long, value_name = "CLAIM")]
    pub into: Option<String>,
    /// Also revert the objects, and delete newer ones; this undoes a failed upgrade. A claim then stands for its whole application
    #[arg(long, conflicts_with_all = ["path", "into"])]
    pub objects: bool,
    /// Restore only the volumes, and do not create the namespace's missing objects
    #[arg(long, conflicts_with = "objects")]
    pub no_objects: bool,
    /// The node that gets the namespace's deleted claims; by default the one that had them, or for much data its backup node
    #[arg(long, value_name = "NODE", conflicts_with_all = ["path", "into"])]
    pub to: Option<String>,
    /// Restore the replicas of one store although their backups are from different instants
    #[arg(long, conflicts_with_all = ["path", "into"])]
    pub force: bool,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The claim; it is created if it does not exist
    #[arg(value_name = "NAMESPACE/CLAIM", value_parser = claim_name)]
    pub volume: ClaimName,
    /// A directory or a tar archive on this computer, plain or compressed with gzip, zstd, xz or bzip2
    #[arg(required_unless_present = "discard")]
    pub source: Option<PathBuf>,
    /// Give all files to the user that the application runs as, such as 33:33
    #[arg(long, value_name = "UID[:GID]")]
    pub owner: Option<Owner>,
    /// Replace only this directory, relative to the volume's root
    #[arg(long, value_parser = PathBufValueParser::new().try_map(|path| relative_path(&path)))]
    pub path: Option<PathBuf>,
    /// The node of a new volume; by default that of the namespace's other volumes, or the one with the most space
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    pub to: Option<String>,
    /// The storage class of a new claim; by default local-path
    #[arg(long, value_parser = CLASSES)]
    pub class: Option<String>,
    /// The size that a new claim requests, such as 10Gi; by default that of the source, rounded up
    #[arg(long, value_parser = claim_size)]
    pub size: Option<String>,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Delete the upload of an unfinished import, and leave the claim as it is
    #[arg(long, conflicts_with_all = ["source", "dry_run"])]
    pub discard: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// A claim that need not exist.
#[derive(Debug, Clone)]
pub struct ClaimName {
    pub namespace: String,
    pub name: String,
}

fn claim_name(text: &str) -> Result<ClaimName, &'static str> {
    match text.split_once('/') {
        Some((namespace, name)) if is_valid_claim_name(namespace) && is_valid_claim_name(name) => {
            Ok(ClaimName {
                namespace: namespace.into(),
                name: name.into(),
            })
        }
        _ => Err("expected NAMESPACE/CLAIM, in lowercase letters, digits, hyphens and dots"),
    }
}

fn claim_size(text: &str) -> Result<String, &'static str> {
    let decimal = text.strip_suffix('i').unwrap_or(text);
    match decimal.strip_suffix(['M', 'G', 'T']).map(str::parse::<u32>) {
        Some(Ok(1..)) => Ok(text.into()),
        _ => Err("expected a whole number of Mi, Gi or Ti, such as 10Gi"),
    }
}

/// Arguments of `volume move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The namespace, or one of its volumes if they are on several nodes
    #[arg(required_unless_present = "all_from", conflicts_with_all = WHOLE_NODE)]
    pub namespace: Option<String>,
    /// The node to move them to
    #[arg(value_name = "NODE", required_unless_present = "all_from")]
    pub destination: Option<String>,
    /// Move every application off this node, until `volume failback`
    #[arg(long, value_name = "NODE")]
    pub all_from: Option<String>,
    #[command(flatten)]
    pub batch: BatchArgs,
    /// For a whole node: the node to move them to; by default they are spread over the others
    #[arg(long, value_name = "NODE", conflicts_with = "namespace")]
    pub to: Option<String>,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// The namespace, or one of its volumes if they are on several nodes
    #[arg(required_unless_present = "all_from", conflicts_with_all = WHOLE_NODE)]
    pub namespace: Option<String>,
    /// Fail over every application of this node
    #[arg(long, value_name = "NODE")]
    pub all_from: Option<String>,
    #[command(flatten)]
    pub batch: BatchArgs,
    /// The node to start the application on; by default one is selected
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Proceed although the primary is reachable or a backup node is offline; two nodes may then write
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume failback`.
#[derive(Debug, Args)]
pub struct FailbackArgs {
    /// The node that has returned
    #[arg(value_name = "NODE")]
    pub destination: String,
    #[command(flatten)]
    pub batch: BatchArgs,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume cancel`.
#[derive(Debug, Args)]
pub struct CancelArgs {
    /// The namespace, or one of its volumes
    pub namespace: String,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume discard`.
#[derive(Debug, Args)]
pub struct DiscardArgs {
    /// NAMESPACE/CLAIM
    #[arg(required_unless_present = "all_from", conflicts_with_all = WHOLE_NODE)]
    pub volume: Option<String>,
    /// Delete all diverged copies from this node, and nothing else
    #[arg(long, value_name = "NODE")]
    pub all_from: Option<String>,
    #[command(flatten)]
    pub batch: BatchArgs,
    #[command(flatten)]
    pub operation: OperationArgs,
}

/// Arguments of `volume retention`.
#[derive(Debug, Args)]
pub struct RetentionArgs {
    /// The namespace, or node.NODE for a node's directories in backup.include
    pub namespace: String,
    /// Keep a daily backup for this many days, from 1 to 366; initially 30
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(Retention::MAX_DAYS)))]
    pub days: Option<u16>,
    /// Keep a monthly backup for this many months, up to 120; initially 0
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=i64::from(Retention::MAX_MONTHS)))]
    pub months: Option<u16>,
    /// Do not prompt before shortening the retention
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Arguments of `volume erase`.
#[derive(Debug, Args)]
pub struct EraseArgs {
    /// NAMESPACE for all its volumes, NAMESPACE/CLAIM, or NODE:/PATH for a directory in backup.include
    pub volume: String,
    /// Erase the backups from before this time, such as 2026-09-01 (UTC), except named, diverged and the newest ones
    #[arg(long, value_name = "TIME", required_unless_present = "name")]
    pub before: Option<time::When>,
    /// Erase the backup of this name
    #[arg(long, conflicts_with = "before", value_parser = backup_name)]
    pub name: Option<String>,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// The text cannot name a backup.
#[derive(Debug, thiserror::Error)]
#[error(
    "write a name such as before-v2: up to 63 lowercase letters and digits, with \"-\", \".\" or \"_\" between them. \
     It cannot consist only of 0-9 and a-f, like a backup's ID"
)]
struct NameError;

fn backup_name(name: &str) -> Result<String, NameError> {
    if Label::is_valid_name(name) {
        Ok(name.to_owned())
    } else {
        Err(NameError)
    }
}

/// The path does not name an entry of a volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write the path of a file or directory inside the volume, without \"..\"")]
pub struct PathError;

/// Normalizes a path in a volume. A leading `/` stands for the volume's root.
pub fn relative_path(path: &Path) -> Result<PathBuf, PathError> {
    let mut relative = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => relative.push(name),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => return Err(PathError),
        }
    }
    // An empty variable in a script must not widen the restore to the whole volume.
    match relative.as_os_str().is_empty() {
        true => Err(PathError),
        false => Ok(relative),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_for_a_whole_node_are_never_ignored() {
        for (line, is_valid) in [
            ("move blog happy", true),
            (
                "move --all-from doc --to happy --except a,b --dry-run",
                true,
            ),
            ("failover --all-from doc --force", true),
            ("failback doc --dry-run --node mars", true),
            ("discard --all-from doc", true),
            ("move blog", false),
            ("move blog happy --to doc", false),
            ("move --all-from doc happy", false),
            ("move blog happy --dry-run", false),
            ("failover blog --dry-run", false),
            ("failover --dry-run", false),
            ("discard --except blog", false),
            ("discard blog/data --dry-run", false),
            ("discard blog/data --all-from doc", false),
        ] {
            let parser = VolumeCommand::augment_subcommands(clap::Command::new("volume"));
            let result = parser
                .no_binary_name(true)
                .try_get_matches_from(line.split(' '));
            assert_eq!(result.is_ok(), is_valid, "{line}");
        }
    }

    #[test]
    fn path_is_normalized_and_stays_inside_the_volume() {
        for path in ["a/b", "/a/b/", "./a//b"] {
            assert_eq!(relative_path(Path::new(path)), Ok("a/b".into()));
        }
        for path in ["", "/", ".", "..", "a/../../b"] {
            assert_eq!(relative_path(Path::new(path)), Err(PathError), "{path}");
        }
    }
}
