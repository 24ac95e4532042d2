//! `[backup]`: the space offered for other nodes' volumes, and the data directories to back up.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Checker;
use super::node::{is_system_directory, overlap, resolve};
use super::units::explain;
use crate::file::{BackupSection, Text};
use crate::paths::BACKUP_DIRECTORY;
use crate::secret_file::quote;
use crate::{Backup, Node};

/// The reason why a node does not run the volume service.
#[derive(Debug, Clone, Copy)]
pub(super) enum Disabled {
    NoK3s,
    NoFirewall,
}

/// Checks the section. `node` is `None` if `[node]` is invalid.
pub(super) fn backup(
    file: &BackupSection,
    node: Option<&Node>,
    disabled: Option<Disabled>,
    checker: &mut Checker<'_>,
) -> Option<Backup> {
    let space = checker.optional(&file.space, |value: &str| {
        let invalid = |error| explain(error, diagnostic!(E_BACKUP_SPACE, value));
        Backup::parse_space(value).map_err(invalid)
    });
    let node = node?;
    let directory = directory(file.directory.as_ref(), node, checker);
    let texts = file.include.iter().flatten();
    let include: Vec<_> = texts.map(|text| included(text, node, checker)).collect();
    if let Some(disabled) = disabled {
        if space > Some(0) {
            warn_unused("space", file.space.as_ref(), disabled, checker);
        }
        let first_included = file.include.iter().flatten().next();
        warn_unused("include", first_included, disabled, checker);
    }
    let mut include: Vec<PathBuf> = include.into_iter().collect::<Option<_>>()?;
    include.sort();
    include.dedup();
    Some(Backup {
        space: space.unwrap_or(0),
        directory: directory?,
        include,
    })
}

fn directory(text: Option<&Text>, node: &Node, checker: &mut Checker<'_>) -> Option<PathBuf> {
    let node_directory = node.storage.join(node.name.as_str());
    let default = node_directory.join(BACKUP_DIRECTORY);
    let Some(text) = text else {
        return Some(default);
    };
    let path = checker.path(text, "backup.directory")?;
    let resolved = resolve(&path);
    if resolved == resolve(&default) {
        return Some(default);
    }
    let mut in_use = std::iter::once(&node_directory).chain(&node.data);
    let conflict = if is_system_directory(&resolved) {
        Some(diagnostic!(
            E_BACKUP_DIRECTORY::system,
            path = path.display()
        ))
    } else {
        let other = in_use.find(|other| overlap(&resolved, &resolve(other)));
        // Backups may share the bulk disk, in a directory of their own.
        let bulk = node.bulk_storage.as_ref();
        let bulk = bulk.filter(|bulk| resolve(bulk).starts_with(&resolved));
        other.or(bulk).map(|other| {
            let path = path.display();
            let directory = other.display();
            diagnostic!(E_BACKUP_DIRECTORY::overlap, path, directory)
        })
    };
    if let Some(diagnostic) = conflict {
        return checker.reject(text, diagnostic);
    }
    // Not fatal for a node that has run: an unplugged backup disk must not stop its pods.
    if let Some(diagnostic) = checker.host_interfaces.and_then(|_| check_exists(&path)) {
        checker.report_host_error(text.span(), diagnostic);
    }
    Some(path)
}

fn check_exists(directory: &Path) -> Option<Diagnostic> {
    let path = directory.display();
    let error = match directory.metadata() {
        Ok(metadata) if metadata.is_dir() => return None,
        Ok(_) => ErrorKind::NotADirectory.into(),
        Err(error) => error,
    };
    Some(match error.kind() {
        ErrorKind::NotFound => {
            let directory = quote(directory);
            diagnostic!(E_BACKUP_DIRECTORY::absent, path, directory)
        }
        _ => diagnostic!(E_BACKUP_DIRECTORY::unusable, path, error),
    })
}

/// Returns the entry of `node.data` that `text` names, without a trailing slash.
fn included(text: &Text, node: &Node, checker: &mut Checker<'_>) -> Option<PathBuf> {
    let path = checker.path(text, "backup.include")?;
    if node.data.contains(&path) {
        return Some(path.components().collect());
    }
    let diagnostic = diagnostic!(E_BACKUP_INCLUDE, path = path.display());
    checker.reject(text, diagnostic)
}

fn warn_unused(key: &str, text: Option<&Text>, disabled: Disabled, checker: &mut Checker<'_>) {
    let Some(text) = text else { return };
    let diagnostic = match disabled {
        Disabled::NoK3s => diagnostic!(W_BACKUP_UNUSED::no_k3s, key),
        Disabled::NoFirewall => diagnostic!(W_BACKUP_UNUSED::no_firewall, key),
    };
    checker.report_at(text.span(), diagnostic);
}
