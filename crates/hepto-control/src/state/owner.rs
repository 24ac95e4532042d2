//! Ownership of a node's storage. The storage records its cluster and node name. The identity's
//! fingerprint is saved next to the config file, which distinguishes a missing disk from a new
//! node.
//!
//! Each is one line of text, written atomically and synced. A disk may still lose it in a power
//! failure. It is then rewritten if another source confirms it; the fix must never require deleting
//! data.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use hepto_config::Config;
use hepto_config::paths::CLUSTER_FILE;
use hepto_config::secret_file::quote;
use hepto_diagnostic::{Diagnostic, Exit, Text, diagnostic, log, text};
use hepto_k3s::config_files::last_node_name;
use hepto_mesh::identity::{self, Identity, IdentityError};

/// File in the node directory that names the node, even after the directory is copied.
const NODE_NAME_FILE: &str = "node";

/// Writes a one-line file atomically.
fn write(path: &Path, line: &str) -> std::io::Result<()> {
    atomic_file::write(path, 0o644, format!("{line}\n").as_bytes())
}

/// Whether `found` could be `line` after a power failure: truncated, or zero-filled in any part.
fn is_truncated(found: &[u8], line: &str) -> bool {
    let zeros = found.iter().rev().take_while(|byte| **byte == 0).count();
    let rest = &found[..found.len() - zeros];
    let written = format!("{line}\n");
    let mut pairs = rest.iter().zip(written.bytes());
    rest.len() <= written.len() && pairs.all(|(found, written)| [0, written].contains(found))
}

fn identity_directory(directory: &Path) -> PathBuf {
    directory.join("identity")
}

/// Claims the storage for this cluster. Two clusters may each have a node `mars`, but not in the
/// same directory.
pub(super) fn claim(directory: &Path, config: &Config) -> Result<(), Diagnostic> {
    let path = directory.join(CLUSTER_FILE);
    let ours = config.cluster.name.as_str();
    let write_name = || {
        write(&path, ours).map_err(|error| {
            diagnostic!(E_STORAGE::write_cluster_name, path = path.display(), error)
        })
    };
    let found = match fs::read(&path) {
        Ok(found) => found,
        Err(error) if error.kind() == ErrorKind::NotFound => return write_name(),
        Err(error) => {
            let path = path.display();
            return Err(diagnostic!(E_STORAGE::read_cluster_name, path, error));
        }
    };
    let theirs = String::from_utf8_lossy(&found);
    let theirs = theirs.trim();
    if theirs == ours {
        return Ok(());
    }
    if !is_truncated(&found, ours) {
        let error = diagnostic!(
            E_STORAGE_OTHER::at_start,
            directory = directory.display(),
            other = theirs,
            cluster = ours
        );
        return Err(error.with_exit(Exit::BadConfig));
    }
    if !has_expected_identity(directory, config) {
        return Err(diagnostic!(
            E_STORAGE::truncated_cluster_name,
            path = path.display(),
            directory = directory.display(),
            cluster = ours,
            file = quote(&path)
        ));
    }
    tracing::info!(path = %path.display(), "the saved cluster name was lost in a power failure; rewriting it");
    write_name()
}

/// Whether the directory holds no identity, or the one whose fingerprint is saved next to the
/// config.
fn has_expected_identity(directory: &Path, config: &Config) -> bool {
    match Identity::load(&identity_directory(directory)) {
        Ok(None) => true,
        Ok(Some(identity)) => fs::read_to_string(fingerprint_file(&config.path))
            .is_ok_and(|saved| saved.trim() == identity.fingerprint()),
        Err(_) => false,
    }
}

/// Rejects a directory copied from another node: it holds that node's identity, which all peers
/// know under the other name.
pub(super) fn check_not_copied(directory: &Path, config: &Config) -> Result<(), Diagnostic> {
    let ours = config.node.name.as_str();
    let has_identity = identity::file(&identity_directory(directory)).exists();
    match recorded_node_name(directory).filter(|theirs| has_identity && theirs != ours) {
        Some(theirs) => Err(copy_error(directory, &theirs, ours)),
        None => {
            // Without this file the mesh still detects a copy later, so a full disk is not an
            // error.
            let _ = write(&directory.join(NODE_NAME_FILE), ours);
            Ok(())
        }
    }
}

fn copy_error(directory: &Path, theirs: &str, ours: &str) -> Diagnostic {
    diagnostic!(
        E_STORAGE_COPY,
        directory = directory.display(),
        other = theirs,
        node = ours,
        source = quote(directory),
        target = quote(&directory.with_added_extension("copy"))
    )
    .with_exit(Exit::BadConfig)
}

/// The name of the node for which a directory was created. Older directories have it only in k3s's
/// config.
fn recorded_node_name(directory: &Path) -> Option<String> {
    let written = fs::read_to_string(directory.join(NODE_NAME_FILE)).ok();
    let written = written.and_then(|text| Some(text.strip_suffix('\n')?.to_owned()));
    let written = written.filter(|name| !name.contains('\0'));
    written.or_else(|| last_node_name(directory))
}

/// Fails if a fingerprint is saved but the identity is missing. This prevents creating a directory
/// on the wrong disk, or a new identity under the old name.
pub(super) fn check_storage_present(config: &Config) -> Result<(), Diagnostic> {
    let identity = identity::file(&identity_directory(&config.node_directory()));
    match fs::read(fingerprint_file(&config.path)) {
        Ok(saved) if !identity.exists() => Err(absent_error(config, &saved, Found::NoIdentity)),
        _ => Ok(()),
    }
}

/// Checks, without changing anything, that a node which has run still has its identity.
///
/// # Errors
/// The one with which it would fail to start.
pub fn check_identity(config: &Config) -> Result<(), Diagnostic> {
    check_storage_present(config)?;
    super::relocation::check(config)?;
    let identity = Identity::load(&identity_directory(&config.node_directory()));
    identity
        .map(drop)
        .map_err(|error| identity_error(config, error))
}

/// Compares the fingerprint with the one saved next to the config file, or saves it if there is
/// none.
///
/// # Errors
/// `E-STORAGE-ABSENT` if they differ.
pub fn check_or_save_fingerprint(config: &Config, fingerprint: &str) -> Result<(), Diagnostic> {
    let path = fingerprint_file(&config.path);
    match fs::read(&path) {
        Ok(saved) if saved.trim_ascii() == fingerprint.as_bytes() => Ok(()),
        Ok(saved) if !is_truncated(&saved, fingerprint) => {
            Err(absent_error(config, &saved, Found::OtherIdentity))
        }
        _ => {
            if let Err(error) = write(&path, fingerprint) {
                log!(WARN, diagnostic!(W_NODE_IDENTITY::save), %error, path = %path.display());
            }
            Ok(())
        }
    }
}

/// Overwrites the fingerprint saved next to the config file.
pub fn replace_fingerprint(config: &Config, fingerprint: &str) {
    let path = fingerprint_file(&config.path);
    if let Err(error) = write(&path, fingerprint) {
        log!(WARN, diagnostic!(W_NODE_IDENTITY::replace), %error, path = %path.display());
    }
}

/// The contents of a storage that lacks the expected identity.
enum Found {
    NoIdentity,
    OtherIdentity,
}

fn absent_error(config: &Config, saved: &[u8], found: Found) -> Diagnostic {
    let directory = config.node_directory();
    let path = fingerprint_file(&config.path);
    let directory = directory.display();
    let path = path.display();
    let saved = String::from_utf8_lossy(saved);
    let fingerprint = match saved.trim_matches(['\0', '\n', ' ']) {
        "" => "one",
        saved => saved,
    };
    let recovery = lost_identity_fix(config);
    let error = match found {
        Found::NoIdentity => diagnostic!(
            E_STORAGE_ABSENT::no_identity,
            directory,
            path,
            fingerprint,
            recovery
        ),
        Found::OtherIdentity => diagnostic!(
            E_STORAGE_ABSENT::other_identity,
            directory,
            path,
            fingerprint,
            recovery
        ),
    };
    error.for_node(&config.node.name, &config.path)
}

/// The fix for a node whose keys are lost. They cannot be recreated, and peers know the node by
/// them.
fn lost_identity_fix(config: &Config) -> Text {
    match config.is_master() {
        true if config.cluster.masters.is_ha() => text!(identity_lost_ha_master),
        true => text!(identity_lost_master),
        false => {
            let directory = identity_directory(&config.node_directory());
            let mut files = vec![quote(&fingerprint_file(&config.path))];
            if let Err(IdentityError::Malformed { path }) = Identity::load(&directory) {
                files.push(quote(&path));
            }
            text!(identity_lost_agent, path = files.join(" "))
        }
    }
}

/// Converts an error from loading the identity, with a fix if the keys are corrupt.
pub fn identity_error(config: &Config, error: IdentityError) -> Diagnostic {
    match error {
        IdentityError::Malformed { .. } => error
            .diagnostic()
            .with_fix(lost_identity_fix(config))
            .for_node(&config.node.name, &config.path),
        _ => error.diagnostic(),
    }
}

/// `<config>.identity`.
pub fn fingerprint_file(config: &Path) -> PathBuf {
    config.with_added_extension("identity")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_name_is_distinguished_from_another_name() {
        for truncated in [
            "",
            "ac",
            "acides",
            "\0\0\0\0\0\0\0",
            "aci\0\0\0\0",
            "a\0\0des\n",
        ] {
            assert!(
                is_truncated(truncated.as_bytes(), "acides"),
                "{truncated:?}"
            );
        }
        for other in ["ac\n", "other\n", "other", "acidesb", "o\0\0ers\n", "\n"] {
            assert!(!is_truncated(other.as_bytes(), "acides"), "{other:?}");
        }
    }
}
