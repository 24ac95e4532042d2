//! The text of an import's plan.

use std::collections::BTreeSet;

use hepto_status::format::bytes;
use hepto_volume::import::Import;
use hepto_volume_import::{Owner, Source};
use hepto_volume_operations::import::{ImportPlan, Mode};

use crate::confirm;

/// Describes the files.
pub fn source(source: &Source, owner: Option<Owner>) -> Vec<String> {
    let summary = &source.summary;
    let join = |names: &BTreeSet<String>| names.iter().cloned().collect::<Vec<_>>().join(", ");
    let mut lines = vec![format!(
        "The source has {} file(s) with {}. These names appear in /{} of the claim, among any others: {}.",
        summary.files,
        bytes(summary.bytes),
        source.prefix.display(),
        join(&summary.top_level)
    )];
    lines.push(match owner {
        Some(Owner { uid, gid }) => format!("All files get the owner {uid}:{gid}."),
        None => format!(
            "The files keep their owners, such as {}. If the application runs as another user, add --owner.",
            join(&summary.owners)
        ),
    });
    if summary.skipped > 0 {
        let count = summary.skipped;
        lines.push(format!("{count} device(s) or socket(s) are left out."));
    }
    lines
}

/// Describes what happens in the cluster.
pub fn destination(import: &Import, plan: &ImportPlan) -> Vec<String> {
    let volume = import.volume();
    let node = &plan.node;
    let mut lines = Vec::new();
    match &plan.mode {
        Mode::Created | Mode::Started(_) => {
            return vec![format!(
                "An earlier run has uploaded this source to {volume} on {node}. This one only completes it."
            )];
        }
        Mode::Create(new) => lines.push(format!(
            "{volume} gets a new volume on {node}: {}, storage class {}. Nothing is replaced or stopped.",
            new.capacity, new.class
        )),
        Mode::Replace(_, restore) => {
            let part = match &import.path {
                Some(path) => format!("/{} in {volume}", path.display()),
                None => format!("all of {volume}"),
            };
            lines.push(format!(
                "They REPLACE {part} on {node}: files there that the source lacks are DELETED."
            ));
            lines.push(
                "After the upload, its pods stop for a safety backup, and until the files are written.".into(),
            );
            let notes = confirm::ephemeral(restore) + &confirm::replicas(restore) + &confirm::rewind(restore);
            lines.extend(notes.trim().lines().map(str::to_owned));
            lines.extend(restore.excluded.as_deref().map(excluded));
        }
    }
    if plan.status.bytes > 0 {
        let size = bytes(plan.status.bytes);
        lines.push(format!("{node} already has {size} from an earlier run."));
    }
    lines
}

pub fn excluded(paths: &str) -> String {
    format!("These paths have no backup, so where they exist they are NOT replaced: {paths}.")
}
