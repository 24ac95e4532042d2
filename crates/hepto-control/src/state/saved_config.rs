//! The copy of a node's config and keys in its storage, from which `node adopt` restores them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hepto_base::StateFile;
use hepto_config::{Config, secret_file};
use serde::{Deserialize, Serialize};
use toml::Table;

/// The settings that name a file with a secret, as section and key.
const SECRET_SETTINGS: [(&str, &str); 4] = [
    ("cluster", "overlay_key_file"),
    ("cluster", "cluster_key_file"),
    ("cluster", "agent_key_file"),
    ("ddns", "token_file"),
];

/// The contents of the file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedConfig {
    /// The text of the config.
    pub config: String,
    /// The secrets, by the key of their setting.
    pub secrets: BTreeMap<String, String>,
    /// The machine's CPU architecture.
    pub architecture: String,
}

impl SavedConfig {
    /// Returns the file in a node directory.
    pub fn file(directory: &Path) -> StateFile<SavedConfig> {
        StateFile::new(directory.join("saved-config.json"))
    }

    /// Reads the secrets that the config `text` names. One whose file is lost keeps its `previous`
    /// value, which may be the last copy.
    pub fn collect(text: &str, previous: Option<&SavedConfig>) -> SavedConfig {
        let mut secrets = BTreeMap::new();
        for (key, path) in secret_files(&text.parse().unwrap_or_default()) {
            let secret = match secret_file::read_lenient(&path) {
                Ok((secret, _)) => Some(secret.as_str().to_owned()),
                Err(_) => previous.and_then(|saved| saved.secrets.get(key).cloned()),
            };
            secrets.extend(secret.map(|secret| (key.to_owned(), secret)));
        }
        SavedConfig {
            config: text.to_owned(),
            secrets,
            architecture: std::env::consts::ARCH.to_owned(),
        }
    }
}

/// Returns the secret files that a config names, each with the key of its setting.
pub fn secret_files(config: &Table) -> Vec<(&'static str, PathBuf)> {
    SECRET_SETTINGS
        .into_iter()
        .filter_map(|(section, key)| {
            Some((key, PathBuf::from(config.get(section)?.get(key)?.as_str()?)))
        })
        .collect()
}

/// Updates the copy of a stopped node. A running node does that itself.
pub fn save(config: &Config) -> io::Result<()> {
    let file = SavedConfig::file(&config.node_directory());
    let text = hepto_config::read_text(&config.text_path)?;
    file.save(&SavedConfig::collect(
        &text,
        file.read().ok().flatten().as_ref(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_a_release_is_preserved() {
        let mut checked = 0;
        for release in hepto_tests::releases() {
            let storage = tempfile::tempdir().unwrap();
            hepto_tests::unpack_storage(&release, "grumpy", storage.path());
            let directory = storage.path().join("grumpy");
            if let Some(saved) = SavedConfig::file(&directory).read().unwrap() {
                let released = hepto_tests::read_json(&directory, "saved-config.json");
                hepto_tests::assert_preserved(&released, &saved);
                checked += 1;
            }
        }
        assert!(checked > 0, "no release has a saved config");
    }

    #[test]
    fn follows_rotations_and_roles_but_not_a_lost_file() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("key");
        let text = format!("cluster.cluster_key_file = {path:?}");
        secret_file::replace(&path, "old").unwrap();
        let saved = SavedConfig::collect(&text, None);
        secret_file::replace(&path, "new").unwrap();
        let saved = SavedConfig::collect(&text, Some(&saved));
        std::fs::remove_file(&path).unwrap();
        let saved = SavedConfig::collect(&text, Some(&saved));
        assert_eq!(saved.secrets["cluster_key_file"], "new");
        let agent = text.replace("cluster_key", "agent_key");
        assert!(
            SavedConfig::collect(&agent, Some(&saved))
                .secrets
                .is_empty()
        );
    }
}
