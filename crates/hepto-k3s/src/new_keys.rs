//! Removes k3s's credentials from a node directory, so that k3s issues new ones.
//!
//! A server creates its CAs and its service account key if neither its disk nor its SQLite
//! datastore has them (`storageBootstrap` in k3s's pkg/cluster). It refuses that with etcd, so an
//! etcd snapshot is converted.

mod objects;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hepto_base::atomic_file;
use hepto_diagnostic::Diagnostic;
use serde_json::{Value, json};

use crate::paths::{CONFIG_DIR, host_path};
use crate::{Error, cluster_reset, config_files, datastore, etcd_snapshot, ha};

const ENCRYPTION_CONFIG: &str = "server/cred/encryption-config.json";
const NODE_PASSWORD: &str = "/etc/rancher/node/password";
/// In the config directory: credentials, and the state of an etcd member.
const CONFIG_FILES: [&str; 7] = [
    "token",
    "agent-token",
    ha::KUBECONFIG,
    ha::BOOTSTRAP_MARKER,
    ha::LEFT_MARKER,
    cluster_reset::RESET_TIME_FILE,
    cluster_reset::REQUEST_FILE,
];

/// Returns the paths that tie a node to its cluster's CAs and masters. Some may not exist.
pub fn node_credentials(directory: &Path) -> Vec<PathBuf> {
    let etc = host_path(directory, CONFIG_DIR);
    let mut paths = Vec::from(CONFIG_FILES.map(|name| etc.join(name)));
    paths.push(host_path(directory, NODE_PASSWORD));
    paths.push(ha::data(
        directory,
        "agent/etc/k3s-agent-load-balancer.json",
    ));
    for path in list(&ha::data(directory, "agent")) {
        let extension = path.extension().and_then(|text| text.to_str());
        if matches!(extension, Some("crt" | "key" | "kubeconfig")) {
            paths.push(path);
        }
    }
    paths
}

/// Strips a master snapshot that was extracted to `directory` of k3s's credentials. Secrets are
/// encrypted with `secrets_key` from then on.
pub fn reset_server(directory: &Path, secrets_key: &[u8; 32]) -> Result<(), Diagnostic> {
    let database = datastore::path(directory);
    let etcd = etcd_snapshot::restore_path(directory);
    if etcd.exists() {
        etcd_snapshot::verify(&etcd)?;
        objects::import_etcd(&etcd, &database)?;
    }
    objects::remove_credentials(&database)?;
    // This also hides the gaps that the removed rows leave in the revisions.
    datastore::bump_revision(&database)?;

    let encryption = ha::data(directory, ENCRYPTION_CONFIG);
    let mut paths = node_credentials(directory);
    paths.extend(
        ["tls", "token", "agent-token", "node-token"]
            .map(|name| ha::data(directory, "server").join(name)),
    );
    paths.extend(list(&ha::data(directory, "server/cred")).filter(|path| *path != encryption));
    // It may name another master.
    paths.push(host_path(directory, CONFIG_DIR).join(config_files::CONFIG));
    paths.push(etcd);
    for path in paths {
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            atomic_file::remove(&path)
        };
        removed.map_err(|error| Error::file("remove", &path, error))?;
    }
    if encryption.exists() {
        add_encryption_key(&encryption, secrets_key)
            .map_err(|error| Error::file("update", &encryption, error))?;
    }
    Ok(())
}

fn list(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// The API server writes with a provider's first key, and reads with all of them.
fn add_encryption_key(path: &Path, key: &[u8; 32]) -> io::Result<()> {
    let mut config: Value = serde_json::from_slice(&fs::read(path)?)?;
    let providers = config
        .pointer_mut("/resources/0/providers")
        .and_then(Value::as_array_mut);
    let mut providers = providers
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut);
    let keys = providers.find_map(|provider| {
        provider
            .values_mut()
            .next()?
            .get_mut("keys")?
            .as_array_mut()
    });
    let keys = keys.ok_or_else(|| io::Error::other("it has no provider with keys"))?;
    let name = format!("takeover-{}", keys.len());
    keys.insert(0, json!({ "name": name, "secret": STANDARD.encode(key) }));
    atomic_file::write(path, 0o600, config.to_string().as_bytes())
}
