//! k3s's input files in the node's `/etc/rancher/k3s`: config, tokens and resolv.conf.

mod pod_dns;

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use blake2::{Blake2s256, Digest};
use hepto_base::atomic_file;
use hepto_base::name::NodeName;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::paths::{CONFIG_DIR, DATA_DIR, host_path};
use super::server_settings::ServerSettings;
use super::version::KubernetesVersion;
use super::{Arguments, Error, Role, Secret, Settings, argument};

/// k3s's config file.
pub(crate) const CONFIG: &str = "config.yaml";
/// DNS resolvers for pods.
const RESOLV_CONF: &str = "resolv.conf";
/// Marker file: hepto-node created this cluster, so the defaults for new clusters apply.
pub(crate) const CREATED_BY_HEPTO_MARKER: &str = "founded-by-hepto";

/// A directory of k3s config files, by its host path.
#[derive(Debug)]
pub struct ConfigDir(PathBuf);

impl ConfigDir {
    /// Creates the directory with mode 0700 if it is missing.
    pub fn open(path: PathBuf) -> Result<ConfigDir, Error> {
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path);
        created.map_err(|source| Error::file("create the directory", &path, source))?;
        Ok(ConfigDir(path))
    }

    /// Returns whether hepto-node created this server's cluster, meaning that the first start found
    /// no datastore. The result is persisted, because later starts always find one.
    pub fn created_by_hepto(&self, data: &Path) -> Result<bool, Error> {
        if self.0.join(CREATED_BY_HEPTO_MARKER).exists() {
            return Ok(true);
        }
        let db = data.join("server/db");
        let created_by_hepto = !db.exists() || db.join(CREATED_BY_HEPTO_MARKER).exists();
        if created_by_hepto {
            self.write(CREATED_BY_HEPTO_MARKER, b"")?;
        }
        Ok(created_by_hepto)
    }

    /// Writes the tokens with mode 0600. On an agent, removes the token left from a time as a
    /// master.
    pub fn write_tokens(&self, secret: &Secret) -> Result<(), Error> {
        match secret {
            Secret::Server { token, agent_token } => {
                self.write("token", token.as_bytes())?;
                self.write("agent-token", agent_token.as_bytes())
            }
            Secret::Agent { token } => {
                self.write("token", token.as_bytes())?;
                self.remove("agent-token")
            }
        }
    }

    /// Writes a file atomically with mode 0600.
    pub fn write(&self, name: &str, text: &[u8]) -> Result<(), Error> {
        let path = self.0.join(name);
        atomic_file::write(&path, 0o600, text).map_err(|source| Error::file("write", &path, source))
    }

    /// Returns a file's content, or `None` if it cannot be read.
    pub fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.0.join(name)).ok()
    }

    /// Removes a file if it exists.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        remove(&self.0.join(name))
    }
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    atomic_file::remove(path).map_err(|source| Error::file("remove", path, source))
}

/// Copies [`CREATED_BY_HEPTO_MARKER`] beside the datastore, whose Secrets are unreadable without it.
pub(crate) fn copy_creation_marker(directory: &Path) -> Result<(), Error> {
    let marker = host_path(directory, CONFIG_DIR).join(CREATED_BY_HEPTO_MARKER);
    let db = host_path(directory, DATA_DIR).join("server/db");
    if !marker.exists() || !db.exists() || db.join(CREATED_BY_HEPTO_MARKER).exists() {
        return Ok(());
    }
    ConfigDir(db).write(CREATED_BY_HEPTO_MARKER, b"")
}

/// Holds the digest of the settings with which k3s was last started.
const SETTINGS_DIGEST_FILE: &str = "started-with";

/// Writes the tokens that k3s is about to read.
pub fn write_secrets(settings: &Settings) -> Result<(), Error> {
    let etc = ConfigDir::open(host_path(&settings.directory, CONFIG_DIR))?;
    etc.write_tokens(&settings.secret)
}

/// Records that the running or starting k3s has these settings, so they need no restart.
pub fn record_start(settings: &Settings) -> Result<(), Error> {
    let etc = ConfigDir::open(host_path(&settings.directory, CONFIG_DIR))?;
    etc.write(SETTINGS_DIGEST_FILE, settings_digest(settings).as_bytes())
}

/// Returns a digest of all settings whose change requires a restart. The binary is not included.
pub fn settings_digest(settings: &Settings) -> String {
    digest_with(settings, &settings.arguments)
}

fn digest_with(settings: &Settings, arguments: &Arguments) -> String {
    let mut hasher = Blake2s256::new();
    let mut add = |text: &str| {
        hasher.update(text.len().to_le_bytes());
        hasher.update(text);
    };
    add(&render(arguments, settings.held.as_ref()));
    match &settings.secret {
        Secret::Server { token, agent_token } => {
            add(token);
            add(agent_token);
        }
        Secret::Agent { token } => add(token),
    }
    hex::encode(hasher.finalize())
}

/// Returns whether k3s has been started in this directory. If so, the node keeps its overlay
/// addresses.
pub fn has_run(directory: &Path) -> bool {
    host_path(directory, CONFIG_DIR).join(CONFIG).exists()
}

/// Returns the node name with which k3s was last started in `directory`.
pub fn last_node_name(directory: &Path) -> Option<String> {
    last_value(directory, "node-name: ")
}

/// Returns the master that k3s was last configured to join through.
pub fn last_join_target(directory: &Path) -> Option<NodeName> {
    let url = last_value(directory, "server: ")?;
    argument::master_at(&url)
}

/// Returns the server's last configured `bind-address`, if any.
pub fn last_bind_address(directory: &Path) -> Option<IpAddr> {
    last_value(directory, "bind-address: ")?.parse().ok()
}

/// Whether k3s was last started as a server.
pub fn was_server(directory: &Path) -> bool {
    last_value(directory, "agent-token-file: ").is_some()
}

/// Reads a value from the config file of the last start.
fn last_value(directory: &Path, flag: &str) -> Option<String> {
    last_json(directory, flag)
}

fn last_json<T: DeserializeOwned>(directory: &Path, flag: &str) -> Option<T> {
    let settings = host_path(directory, CONFIG_DIR).join(CONFIG);
    let text = fs::read_to_string(settings).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(flag))?;
    serde_json::from_str(value).ok()
}

/// Returns whether k3s was last started with `cluster-reset`.
pub fn was_reset(directory: &Path) -> bool {
    let settings = host_path(directory, CONFIG_DIR).join(CONFIG);
    let text = fs::read_to_string(settings).unwrap_or_default();
    text.lines().any(|line| line == "cluster-reset: true")
}

/// Writes the files that do not depend on the k3s version. Returns whether the settings differ from
/// those of the last start. `has_etcd`: the node has etcd data.
pub fn prepare(settings: &mut Settings, has_etcd: bool) -> Result<bool, Error> {
    let etc = ConfigDir::open(host_path(&settings.directory, CONFIG_DIR))?;
    if settings.arguments.role == Role::Server {
        settings.arguments.created_by_hepto =
            etc.created_by_hepto(&host_path(&settings.directory, DATA_DIR))?;
    }
    settings.arguments.has_etcd = has_etcd;
    settings.held = if has_etcd {
        held_server_settings(settings, &etc)
    } else {
        None
    };
    ensure_password(&settings.directory)?;
    write_resolv_conf(&resolv_conf(&settings.directory), &settings.resolv_conf)?;
    let running = digest_with(settings, &with_former_masters(settings));
    Ok(etc.read(SETTINGS_DIGEST_FILE) != Some(running))
}

/// Returns the arguments with the masters of the last start, if masters were only removed since.
/// That just drops names from a certificate, and a restart would interrupt a quorum of two.
fn with_former_masters(settings: &Settings) -> Arguments {
    let mut arguments = settings.arguments.clone();
    let names: Vec<String> = last_json(&settings.directory, "tls-san: ").unwrap_or_default();
    // The node's addresses follow the masters.
    let former: Vec<NodeName> = names.iter().map_while(|name| name.parse().ok()).collect();
    if arguments.has_etcd && arguments.masters.iter().all(|name| former.contains(name)) {
        arguments.masters = former;
    }
    arguments
}

/// Returns the server settings with which an HA master was last started, if its config has changed
/// them since.
fn held_server_settings(settings: &Settings, etc: &ConfigDir) -> Option<ServerSettings> {
    let arguments = &settings.arguments;
    let directory = &settings.directory;
    let is_master = arguments.role == Role::Server && arguments.is_ha() && was_server(directory);
    if !is_master {
        return None;
    }
    let config = etc.read(CONFIG).filter(|text| !text.contains('\0'))?;
    let previous = ServerSettings::parse(&config);
    (previous != ServerSettings::of(arguments)).then_some(previous)
}

/// Renders k3s's config file, with the `held` server settings if there are any.
fn render(arguments: &Arguments, held: Option<&ServerSettings>) -> String {
    let config = argument::render(arguments);
    match held {
        Some(held) => held.apply_to(&config),
        None => config,
    }
}

/// Directory and name of the node password, which the master checks after the first registration.
const PASSWORD: (&str, &str) = ("/etc/rancher/node", "password");

/// Creates the node password durably if it is missing. k3s would create it without syncing. A power
/// failure in the node's first minute then leaves an empty file, and the master rejects the node
/// permanently.
fn ensure_password(directory: &Path) -> Result<(), Error> {
    let (dir, name) = PASSWORD;
    let dir = ConfigDir::open(host_path(directory, dir))?;
    let is_set = |text: String| !text.trim().is_empty() && !text.contains('\0');
    if dir.read(name).is_some_and(is_set) {
        return Ok(());
    }
    let source = Path::new("/dev/urandom");
    let mut bytes = Zeroizing::new([0; 16]);
    File::open(source)
        .and_then(|mut random| random.read_exact(&mut *bytes))
        .map_err(|error| Error::file("read", source, error))?;
    let mut line = Zeroizing::new([b'\n'; 33]);
    hex::encode_to_slice(bytes.as_slice(), &mut line[..32]).expect("16 bytes are 32 digits");
    dir.write(name, line.as_slice())
}

/// Returns the host path of the resolv.conf that the kubelet passes to new pods.
pub fn resolv_conf(directory: &Path) -> PathBuf {
    host_path(directory, CONFIG_DIR).join(RESOLV_CONF)
}

/// Writes the pods' resolv.conf, given the node's. Running pods keep their copies.
pub fn write_resolv_conf(path: &Path, text: &str) -> Result<(), Error> {
    let text = pod_dns::without_search_domains(text);
    atomic_file::write(path, 0o600, text.as_bytes())
        .map_err(|source| Error::file("write", path, source))
}

/// Writes k3s's config file. Called before each start, because parts depend on the version.
pub fn write_config(
    directory: &Path,
    arguments: &Arguments,
    held: Option<&ServerSettings>,
) -> Result<(), Error> {
    let etc = ConfigDir::open(host_path(directory, CONFIG_DIR))?;
    etc.write(CONFIG, render(arguments, held).as_bytes())
}

/// The kubelet's drop-in directory. k3s before 1.32 ignores it.
const KUBELET: &str = "agent/etc/kubelet.conf.d";
/// Our drop-in. It sorts after k3s's `00-k3s-defaults.conf`, which it overrides, and before the
/// owner's `10-cli-config.conf` (from `--kubelet-arg=config=…`).
const KUBELET_FILE: &str = "05-hepto.conf";

/// Writes the kubelet settings that have no flag.
pub fn write_kubelet(
    directory: &Path,
    arguments: &Arguments,
    kubernetes: KubernetesVersion,
) -> Result<(), Error> {
    let dir = ConfigDir::open(host_path(directory, DATA_DIR).join(KUBELET))?;
    let mut text = argument::timers::kubelet_file(&arguments.extra);
    if kubernetes.verifies_pull_credentials() {
        // It would need the registry for a kept image that it once pulled under another name.
        text += "imagePullCredentialsVerificationPolicy: NeverVerify\n";
    }
    dir.write(KUBELET_FILE, text.as_bytes())
}

/// Keeps k3s 1.37 and later from installing the Gateway API's CRDs, with a Helm job that is a cluster
/// administrator and may run on any agent. Unlike `--disable`, this uninstalls nothing.
pub fn skip_gateway_api(directory: &Path) -> Result<(), Error> {
    let dir = ConfigDir::open(host_path(directory, DATA_DIR).join("server/manifests"))?;
    dir.write("gateway-api-crd.yaml.skip", b"")
}

/// k3s's token table.
const TOKENS: &str = "server/cred/passwd";

/// Resets the mtime of the token table, so that a server starts whatever the table contains.
///
/// k3s rewrites the file from our tokens at each start, but copies it into a SQLite datastore only
/// once. A file that differs from the copy and is newer makes every later start fail ("newer than
/// datastore", `ReconcileBootstrapData` in its pkg/cluster). They differ after a key rotation, or
/// if the datastore comes from a k3s without an agent token. An older file is replaced by the copy,
/// and rewritten a moment later.
pub fn age_tokens(directory: &Path) -> Result<(), Error> {
    let path = host_path(directory, DATA_DIR).join(TOKENS);
    let aged = File::options().write(true).open(&path);
    match aged.and_then(|file| file.set_modified(UNIX_EPOCH)) {
        // The file does not exist before a server's first start.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        aged => aged.map_err(|source| Error::file("set the modification time of", &path, source)),
    }
}

#[cfg(test)]
mod tests;
