//! Removes a node's secrets from a text, in every encoding in which they may appear.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use hepto_base::name::ClusterName;
use hepto_base::secret_patterns::{self, HIDDEN, is_secret_name};
use hepto_config::paths::{RunDirectory, VOLUME_STATE_DIRECTORY};
use hepto_config::{NodeInfo, text_file};
use hepto_control::state::{RunRecord, config_copy};
use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};
use hepto_sandbox as sandbox;
use serde_json::Value;
use zeroize::Zeroizing;

/// None of our secrets is shorter, and a lower limit would redact ordinary words.
const MIN_SECRET_LEN: usize = 16;
/// The lower limit for values that follow a name such as "password".
const MIN_NAMED_SECRET_LEN: usize = 8;
/// Larger files are not searched for secrets.
const MAX_FILE_BYTES: u64 = 1 << 16;

/// Directories in which k3s stores secrets, as seen in the sandbox, with the depth to search. This
/// excludes images, the datastore and pod volumes.
const K3S_SECRET_DIRS: [(&str, usize); 5] = [
    ("/etc/rancher", 2),
    ("/var/lib/rancher/k3s/server", 0),
    ("/var/lib/rancher/k3s/server/cred", 1),
    ("/var/lib/rancher/k3s/server/tls", 2),
    ("/var/lib/rancher/k3s/agent", 0),
];

/// The locations of a node's secrets.
#[derive(Debug, Default)]
pub struct SecretLocations {
    /// The cluster name, an input of the key derivation.
    pub cluster: String,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// The key files that the config references.
    pub keys: Vec<PathBuf>,
}

impl SecretLocations {
    /// Includes the keys that a running node started with: its config may have changed since.
    pub fn of(node: &RunDirectory, config: Option<&Path>) -> SecretLocations {
        let config = config.into_iter();
        let copy = config_copy(&node.path);
        let infos =
            config.flat_map(|config| [NodeInfo::read_from(config, &copy), NodeInfo::read(config)]);
        let infos: Vec<NodeInfo> = infos.flatten().collect();
        let directory = RunRecord::read(&node.path).map(|record| record.directory);
        SecretLocations {
            cluster: node.cluster.clone(),
            directory: directory
                .or(infos.first().map(|info| info.directory.clone()))
                .unwrap_or_default(),
            keys: infos.into_iter().flat_map(|info| info.keys).collect(),
        }
    }
}

/// The secrets of one node, in every encoding in which they may appear.
#[derive(Default)]
pub struct Secrets(Vec<Zeroizing<String>>);

impl Secrets {
    /// Collects a node's keys, the keys derived from them, its identity, its volumes' passwords
    /// and k3s's secrets.
    pub fn of(locations: &SecretLocations) -> Secrets {
        let mut secrets = Secrets::default();
        for path in &locations.keys {
            secrets.add_file(path);
        }
        secrets.add_directory(&locations.directory.join("identity"), 0);
        for (sandbox_path, depth) in K3S_SECRET_DIRS {
            let dir = sandbox::host_path(&locations.directory, Path::new(sandbox_path));
            secrets.add_directory(&dir.expect("the sandbox binds this directory"), depth);
        }
        secrets.add_volume_passwords(&locations.directory.join(VOLUME_STATE_DIRECTORY));
        secrets.add_derived_keys(locations);
        // Longest first: redacting a key inside a token must not leave the rest of the token
        // visible.
        secrets
            .0
            .sort_by_key(|encoding| std::cmp::Reverse(encoding.len()));
        secrets.0.dedup();
        secrets
    }

    /// Redacts the known secrets, and anything that matches a secret pattern.
    pub fn redact(&self, text: &str) -> String {
        let present = self
            .0
            .iter()
            .filter(|encoding| text.contains(encoding.as_str()));
        let known = present.fold(text.to_owned(), |text, encoding| {
            text.replace(encoding.as_str(), HIDDEN)
        });
        secret_patterns::redact(&known)
    }

    fn add_directory(&mut self, dir: &Path, depth: usize) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            match entry.file_type() {
                Ok(kind) if kind.is_dir() && depth > 0 => self.add_directory(&path, depth - 1),
                Ok(kind) if kind.is_file() => {
                    let extension = path.extension().unwrap_or_default().to_string_lossy();
                    match &*extension {
                        "yaml" | "json" | "kubeconfig" | "toml" => self.add_config_file(&path),
                        _ if is_secret_name(&entry.file_name().to_string_lossy()) => {
                            self.add_file(&path);
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
    }

    /// Adds every long word of a file.
    fn add_file(&mut self, path: &Path) {
        let bytes = read(path);
        let Ok(text) = text_file::decode(&bytes) else {
            return self.add_bytes(&bytes);
        };
        for word in text.split(|c: char| c.is_whitespace() || "\"',:=[]".contains(c)) {
            self.add_word(word);
        }
        // Base64 padding is one of the separators above, so also split on whitespace only.
        for word in text.split_whitespace() {
            self.add_word(word.trim_matches(['"', ',']));
        }
    }

    /// Adds the values of a config file whose names indicate a secret.
    fn add_config_file(&mut self, path: &Path) {
        let Ok(text) = text_file::decode(&read(path)) else {
            return;
        };
        let words = text.split(|c: char| c.is_whitespace() || "\"',{}[]".contains(c));
        let mut name = "";
        for word in words.filter(|word| !word.trim_matches([':', '=']).is_empty()) {
            // The path of a secret file is not a secret.
            if is_secret_name(name) && word.len() >= MIN_NAMED_SECRET_LEN && !word.starts_with('/')
            {
                self.0.push(Zeroizing::new(word.to_owned()));
                self.add_word(word);
            }
            name = word;
        }
    }

    /// Adds the passwords in the volume service's state. Its size grows with the number of volumes,
    /// so [`MAX_FILE_BYTES`] does not apply.
    fn add_volume_passwords(&mut self, dir: &Path) {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.path().is_file()) {
            let bytes = Zeroizing::new(fs::read(entry.path()).unwrap_or_default());
            if let Ok(state) = serde_json::from_slice(&bytes) {
                self.add_passwords(&state, false);
            }
        }
    }

    /// Adds every string below a JSON key that contains "password".
    fn add_passwords(&mut self, value: &Value, is_password: bool) {
        match value {
            Value::String(password) if is_password => self.add_word(password),
            Value::Array(items) => {
                for item in items {
                    self.add_passwords(item, is_password);
                }
            }
            Value::Object(entries) => {
                for (key, item) in entries {
                    self.add_passwords(item, is_password || key.contains("password"));
                }
            }
            _ => {}
        }
    }

    fn add_derived_keys(&mut self, locations: &SecretLocations) {
        let Ok(cluster) = locations.cluster.parse::<ClusterName>() else {
            return;
        };
        for path in &locations.keys {
            let Ok(text) = text_file::decode(&read(path)) else {
                continue;
            };
            if let Ok(key) = text.trim().parse::<ClusterKey>() {
                self.add_word(key.agent(&cluster).expose());
            }
            if let Ok(key) = text.trim().parse::<OverlayKey>() {
                let derived = key.derive(&cluster);
                self.add_bytes(&derived.rendezvous);
                self.add_bytes(&derived.gossip);
            }
        }
    }

    /// Adds a textual secret and, if it is base64, the bytes that it encodes.
    fn add_word(&mut self, word: &str) {
        if word.len() < MIN_SECRET_LEN {
            return;
        }
        self.0.push(Zeroizing::new(word.to_owned()));
        self.add_encodings(word.as_bytes());
        if let Ok(bytes) = STANDARD.decode(word).map(Zeroizing::new) {
            self.add_encodings(&bytes);
        }
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        if bytes.len() >= MIN_SECRET_LEN {
            self.add_encodings(bytes);
        }
    }

    fn add_encodings(&mut self, bytes: &[u8]) {
        for engine in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
            self.0.push(Zeroizing::new(engine.encode(bytes)));
        }
        self.0.push(Zeroizing::new(hex::encode_upper(bytes)));
        self.0.push(Zeroizing::new(hex::encode(bytes)));
    }
}

/// Reads a file. Returns no bytes if it is missing or too large to be a secret.
fn read(path: &Path) -> Zeroizing<Vec<u8>> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.len() <= MAX_FILE_BYTES => {
            Zeroizing::new(fs::read(path).unwrap_or_default())
        }
        _ => Zeroizing::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_volume_passwords_in_a_large_state_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let password = "9a".repeat(32);
        let snapshot = "5e".repeat(32);
        let volume = serde_json::json!({ "password": password, "snapshot": snapshot });
        let state = serde_json::json!({ "volumes": vec![volume; 1000] });
        let state_directory = dir.path().join(VOLUME_STATE_DIRECTORY);
        fs::create_dir(&state_directory).expect("a directory");
        fs::write(state_directory.join("state.json"), state.to_string()).expect("a file");
        let secrets = Secrets::of(&SecretLocations {
            directory: dir.path().to_owned(),
            ..SecretLocations::default()
        });
        let redacted = secrets.redact(&format!("{password} {snapshot}"));
        assert_eq!(redacted, format!("{HIDDEN} {snapshot}"));
    }

    #[test]
    fn redacts_every_encoding_of_a_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = dir.path().join("overlay.key");
        let secret = "0verlayKey0verlayKey0verlayKey01";
        // With a BOM and CRLF, as a Windows editor saves it.
        fs::write(&key, format!("\u{feff}{secret}\r\n")).expect("a file");
        let identity = dir.path().join("mars/identity");
        fs::create_dir_all(&identity).expect("a directory");
        let raw = [0xabu8; 32];
        fs::write(
            identity.join("node.key"),
            format!("wireguard = \"{}\"\n", STANDARD.encode(raw)),
        )
        .expect("a file");
        let secrets = Secrets::of(&SecretLocations {
            cluster: "acides".to_owned(),
            directory: dir.path().join("mars"),
            keys: vec![key],
        });
        let overlay: OverlayKey = secret.parse().expect("valid key");
        let gossip = overlay
            .derive(&"acides".parse().expect("valid name"))
            .gossip;
        for encoding in [
            secret.to_owned(),
            format!("token={secret},"),
            STANDARD.encode(secret),
            hex::encode(secret),
            STANDARD.encode(raw),
            hex::encode_upper(raw),
            STANDARD.encode(gossip),
        ] {
            let redacted = secrets.redact(&format!("before {encoding} after"));
            assert!(
                redacted.contains(HIDDEN)
                    && redacted.starts_with("before ")
                    && redacted.ends_with(" after"),
                "{redacted}"
            );
        }
        assert_eq!(secrets.redact("mars is ready"), "mars is ready");
    }
}
