//! A versioned JSON file that holds a component's state across restarts.
//!
//! Version 1 has no marker. A later version is an object with the key `format_version`. Adding an
//! optional field needs no new version.

mod reserve;

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::atomic_file;

/// The newest version that this release reads.
const VERSION: u64 = 1;
/// The extensions of files that were set aside.
const DAMAGED: &str = "damaged.json";
const NEWER: &str = "newer.json";

/// Why a state file that exists cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It is empty, truncated or malformed.
    #[error("the file is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    /// A later release wrote it.
    #[error("the file has format version {0}, which needs a newer hepto-node")]
    Newer(u64),
}

/// The file of a state of type `T`. Buffers are erased after use, so it may contain secrets.
#[derive(Debug)]
pub struct StateFile<T> {
    path: PathBuf,
    mode: u32,
    has_reserve: bool,
    state: PhantomData<fn() -> T>,
}

#[derive(Deserialize)]
struct Marker {
    format_version: u64,
}

impl<T: Serialize + DeserializeOwned> StateFile<T> {
    /// Names a file that only its owner may read.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        StateFile {
            path: path.into(),
            mode: 0o600,
            has_reserve: false,
            state: PhantomData,
        }
    }

    /// Sets the permissions.
    pub fn with_mode(self, mode: u32) -> Self {
        StateFile { mode, ..self }
    }

    /// Reserves space, so that saving succeeds on a full disk. One file per directory may do so.
    pub fn with_reserve(mut self) -> Self {
        self.has_reserve = true;
        self
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the state without changing anything; `None` if the file is missing.
    pub fn read(&self) -> Result<Option<T>, LoadError> {
        let json = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => Zeroizing::new(result?),
        };
        // serde would also take an array for a struct.
        if json.trim_ascii_start().starts_with(b"{")
            && let Ok(Marker { format_version }) = serde_json::from_slice(&json)
            && format_version > VERSION
        {
            return Err(LoadError::Newer(format_version));
        }
        Ok(Some(serde_json::from_slice(&json)?))
    }

    /// Reads the state for its owner. An unusable file is renamed to `NAME.damaged.json` or
    /// `NAME.newer.json`, so that the next save does not destroy it.
    pub fn load(&self) -> Result<Option<T>, LoadError> {
        self.read().inspect_err(|error| {
            let is_newer = matches!(error, LoadError::Newer(_));
            let extension = if is_newer { NEWER } else { DAMAGED };
            if self.path.is_file() {
                let _ = fs::rename(&self.path, self.path.with_extension(extension));
            }
        })
    }

    /// Like [`StateFile::load`], for a state that can be rebuilt.
    pub fn load_or_default(&self) -> T
    where
        T: Default,
    {
        self.load().ok().flatten().unwrap_or_default()
    }

    /// Replaces the state atomically and durably. After an error the old state remains.
    pub fn save(&self, state: &T) -> io::Result<()> {
        let json = Zeroizing::new(serde_json::to_vec(state)?);
        if self.has_reserve {
            return reserve::write(&self.path, self.mode, &json);
        }
        atomic_file::write(&self.path, self.mode, &json)
    }

    /// Removes the file and those that were set aside.
    pub fn remove(&self) -> io::Result<()> {
        let aside = [DAMAGED, NEWER].map(|extension| self.path.with_extension(extension));
        // On a read-only file system, removing a missing file fails too.
        let is_present = |path: &&PathBuf| path.try_exists().unwrap_or(true);
        let mut paths = aside.iter().chain([&self.path]).filter(is_present);
        paths.try_for_each(|path| atomic_file::remove(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_file_is_reported_and_survives_the_next_save() {
        let directory = tempfile::tempdir().unwrap();
        let file = StateFile::<Vec<u8>>::new(directory.path().join("state.json"));
        assert_eq!(file.load().unwrap(), None);
        for (text, kept_as) in [
            ("", DAMAGED),
            ("[1,", DAMAGED),
            ("\0\0\0", DAMAGED),
            (r#"{"format_version":2}"#, NEWER),
        ] {
            fs::write(file.path(), text).unwrap();
            assert!(file.read().is_err() && file.load().is_err(), "{text}");
            file.save(&vec![7]).unwrap();
            assert_eq!(file.load_or_default(), [7]);
            let kept = fs::read_to_string(file.path().with_extension(kept_as));
            assert_eq!(kept.unwrap(), text);
        }
        file.remove().unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
