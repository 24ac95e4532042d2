//! `[node]`: name, storage, data.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic};
use rustix::fs::Access;
use rustix::io::Errno;

use super::Checker;
use super::cluster::Keys;
use crate::Node;
use crate::defaults::DEFAULT_STORAGE;
use crate::file::{NodeSection, Text};
use crate::paths::CLUSTER_FILE;
use crate::secret_file::quote;

/// The maximum name length that the original hepto guide recommends.
const RECOMMENDED_NAME_LEN: usize = 10;

/// System directories, which cannot be used as `storage` because the sandbox mounts over all of it.
const SYSTEM_DIRS: &[&str] = &[
    "/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/opt", "/proc", "/root",
    "/run", "/sbin", "/sys", "/tmp", "/usr", "/var", "/var/lib", "/var/log",
];

/// Directories that the sandbox replaces. A data directory there would hide them or be hidden.
const SANDBOX_DIRS: &[&str] = &[
    "/dev",
    "/etc/cni",
    "/etc/rancher",
    "/opt/cni",
    "/proc",
    "/run",
    "/sys",
    "/usr",
    "/var/lib/cni",
    "/var/lib/kubelet",
    "/var/lib/rancher",
    "/var/log",
];

pub(super) fn node(file: &NodeSection, checker: &mut Checker<'_>) -> Option<Node> {
    let name = checker.required("node", "name", &file.name);
    let name = name.and_then(|text| {
        let name: hepto_base::name::NodeName = checker.parse_name(text)?;
        if name.as_str().len() > RECOMMENDED_NAME_LEN {
            let diagnostic = diagnostic!(W_NAME_LONG, name, max = RECOMMENDED_NAME_LEN);
            checker.report_at(text.span(), diagnostic);
        }
        Some(name)
    });
    let storage = storage(file.storage.as_ref(), checker);
    if let Some((name, storage)) = name.as_ref().zip(storage.as_ref())
        && checker.host_interfaces.is_some()
        && let Some(diagnostic) = reject_foreign_content(&storage.join(name.as_str()))
    {
        let text = file.storage.as_ref().or(file.name.as_ref());
        let span = text.map_or_else(|| checker.section("node"), |text| text.span());
        checker.report_host_error(span, diagnostic);
    }
    let texts = file.data.iter().flatten();
    let data: Vec<PathBuf> = texts
        .filter_map(|text| data_directory(text, checker))
        .collect();
    let name = name?;
    let storage = storage?;
    let directory = storage.join(name.as_str());
    let bulk_text = file.bulk_storage.as_ref();
    Some(Node {
        name,
        storage,
        data,
        volume_image: file
            .volume_image
            .as_ref()
            .is_some_and(|value| *value.get_ref()),
        bulk_storage: bulk_text.and_then(|text| bulk_storage(text, &directory, checker)),
    })
}

/// The directory need not exist: a node starts without its bulk disk, and reports that.
fn bulk_storage(text: &Text, node_directory: &Path, checker: &mut Checker<'_>) -> Option<PathBuf> {
    let path = checker.path(text, "node.bulk_storage")?;
    let resolved = resolve(&path);
    if is_system_directory(&resolved) || resolved.starts_with(resolve(node_directory)) {
        return checker.reject(text, diagnostic!(E_BULK_STORAGE, path = path.display()));
    }
    Some(path)
}

fn storage(text: Option<&Text>, checker: &mut Checker<'_>) -> Option<PathBuf> {
    if text.is_none() && checker.already_reported("node", "storage") {
        return None;
    }
    let span = text.map_or_else(|| checker.section("node"), |text| text.span());
    let path = match text {
        Some(text) => checker.path(text, "node.storage")?,
        None => PathBuf::from(DEFAULT_STORAGE),
    };
    if is_system_directory(&resolve(&path)) {
        checker.report_at(span, diagnostic!(E_STORAGE_SYSTEM, path = path.display()));
        return None;
    }
    match checker.host_interfaces.and_then(|_| check_storage(&path)) {
        None => Some(path),
        Some(diagnostic) => {
            checker.report_host_error(span, diagnostic);
            // An existing directory is still readable, which is enough for the mesh.
            path.is_dir().then_some(path)
        }
    }
}

fn check_storage(storage: &Path) -> Option<Diagnostic> {
    let path = storage.display();
    let directory = quote(storage);
    Some(match fs::metadata(storage) {
        Ok(metadata) if metadata.is_dir() => {
            match rustix::fs::access(storage, Access::WRITE_OK | Access::EXEC_OK) {
                Ok(()) => return None,
                Err(Errno::ROFS) => diagnostic!(E_STORAGE_READONLY, path, directory),
                Err(error) => diagnostic!(E_STORAGE_ACCESS, path, error),
            }
        }
        Ok(_) => diagnostic!(E_PATH_KIND::storage, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            diagnostic!(E_STORAGE_ABSENT::config_directory, path, directory)
        }
        Err(error) => diagnostic!(E_PATH_ACCESS::storage, path, error),
    })
}

/// Rejects a directory with foreign content, which the node would adopt and a purge would delete.
/// The original hepto, a Podman pod, stored its nodes' data in the same location.
fn reject_foreign_content(directory: &Path) -> Option<Diagnostic> {
    // Every start writes the claim first, and a restored snapshot contains an identity.
    if [CLUSTER_FILE, "identity"]
        .iter()
        .any(|own| directory.join(own).exists())
    {
        return None;
    }
    // Left by a start that fails immediately, or present on a new file system.
    let harmless = |name: &OsStr| name == "lock" || name == "lost+found";
    // A user who cannot list the directory cannot start the node either.
    let mut names = fs::read_dir(directory)
        .ok()?
        .flatten()
        .map(|entry| entry.file_name());
    let foreign = names.find(|name| !harmless(name))?;
    Some(diagnostic!(
        E_STORAGE_FOREIGN,
        path = directory.display(),
        name = foreign.display(),
        directory = quote(directory),
        backup = quote(&directory.with_extension("old"))
    ))
}

fn check_data_directory(directory: &Path) -> Option<Diagnostic> {
    let path = directory.display();
    Some(match fs::metadata(directory) {
        Ok(metadata) if metadata.is_dir() => return None,
        Ok(_) => diagnostic!(E_PATH_KIND::data, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            diagnostic!(E_DATA_ABSENT, path, directory = quote(directory))
        }
        Err(error) => diagnostic!(E_PATH_ACCESS::data, path, error),
    })
}

fn data_directory(text: &Text, checker: &mut Checker<'_>) -> Option<PathBuf> {
    let path = checker.path(text, "node.data")?;
    let resolved = resolve(&path);
    if let Some(taken) = SANDBOX_DIRS
        .iter()
        .find(|own| overlap(&resolved, Path::new(own)))
    {
        let diagnostic = diagnostic!(E_DATA_SYSTEM, path = path.display(), directory = taken);
        return checker.reject(text, diagnostic);
    }
    let error = checker
        .host_interfaces
        .and_then(|_| check_data_directory(&path));
    // Not fatal: the mesh does not need the directory.
    if let Some(diagnostic) = error {
        checker.report_host_error(text.span(), diagnostic);
    }
    Some(path)
}

/// The content of a directory that pods must not see.
enum SecretContent {
    Storage,
    Keys,
}

/// Rejects data directories that would expose keys or the node's own storage to pods.
pub(super) fn check_data_exposure(
    file: &NodeSection,
    node: Option<&Node>,
    keys: Option<&Keys>,
    checker: &mut Checker<'_>,
) {
    let mut secret: Vec<(PathBuf, SecretContent)> = Vec::new();
    if let Some(node) = node {
        secret.push((
            resolve(&node.storage.join(node.name.as_str())),
            SecretContent::Storage,
        ));
    }
    for key in keys.iter().flat_map(|keys| keys.files.paths()) {
        let directory = key.parent().unwrap_or(Path::new("/"));
        secret.push((resolve(directory), SecretContent::Keys));
    }
    for text in file.data.iter().flatten() {
        let data = resolve(Path::new(text.get_ref()));
        let Some((directory, content)) = secret.iter().find(|(path, _)| overlap(&data, path))
        else {
            continue;
        };
        let contains = directory.starts_with(&data);
        let path = text.get_ref();
        let directory = directory.display();
        let diagnostic = match (content, contains) {
            (SecretContent::Storage, true) => {
                diagnostic!(E_DATA_SECRET::contains_storage, path, directory)
            }
            (SecretContent::Storage, false) => {
                diagnostic!(E_DATA_SECRET::inside_storage, path, directory)
            }
            (SecretContent::Keys, true) => {
                diagnostic!(E_DATA_SECRET::contains_keys, path, directory)
            }
            (SecretContent::Keys, false) => {
                diagnostic!(E_DATA_SECRET::inside_keys, path, directory)
            }
        };
        checker.report_at(text.span(), diagnostic);
    }
}

/// Canonicalizes as much of the path as exists.
pub(super) fn resolve(path: &Path) -> PathBuf {
    match (fs::canonicalize(path), path.parent(), path.file_name()) {
        (Ok(path), ..) => path,
        (Err(_), Some(parent), Some(name)) => resolve(parent).join(name),
        (Err(_), ..) => path.to_owned(),
    }
}

pub(super) fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

pub(super) fn is_system_directory(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|other| Path::new(other) == path)
}
