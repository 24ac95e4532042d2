//! An ingress node's files. With them it takes over the DNS names while no master is online, and
//! neither repeats an update nor skips a backoff after a restart.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hepto_base::{Timestamp, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress_failover::State;
use hepto_kube::ingress::Setup;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The cluster's setup, including the DNS token.
const SETUP_FILE: &str = "ingress-setup.json";
const STATE_FILE: &str = "ingress.json";
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    saved_at: u64,
    state: State,
}

/// A file and the contents that it should have.
struct File {
    path: PathBuf,
    /// `Some(None)` if the file should not exist, and `None` before the first change.
    wanted: Option<Option<Zeroizing<Vec<u8>>>>,
    failure: Option<(Instant, io::Error)>,
}

impl File {
    fn new(path: PathBuf) -> Self {
        File {
            path,
            wanted: None,
            failure: None,
        }
    }

    /// A damaged file is ignored.
    fn read<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&Zeroizing::new(fs::read(&self.path).ok()?)).ok()
    }

    fn set(&mut self, contents: Option<&impl Serialize>) {
        let encode = |it| serde_json::to_vec(it).expect("the files have only string keys");
        let wanted = Some(contents.map(encode).map(Zeroizing::new));
        if self.wanted != wanted {
            self.wanted = wanted;
            self.write();
        }
    }

    fn retry(&mut self) {
        if (self.failure.as_ref()).is_some_and(|(at, _)| at.elapsed() >= RETRY_INTERVAL) {
            self.write();
        }
    }

    fn write(&mut self) {
        let result = match self.wanted.as_ref().and_then(Option::as_ref) {
            Some(contents) => atomic_file::write(&self.path, 0o600, contents),
            // On a read-only file system, removing a missing file fails too.
            None if !self.path.exists() => Ok(()),
            None => atomic_file::remove(&self.path),
        };
        let had_failed = self.failure.is_some();
        self.failure = result.err().map(|error| (Instant::now(), error));
        if let Some(problem) = self.problem().filter(|_| !had_failed) {
            problem.log();
        }
    }

    fn problem(&self) -> Option<Diagnostic> {
        let (_, error) = self.failure.as_ref()?;
        Some(diagnostic!(
            W_INGRESS_STATE,
            path = self.path.display(),
            error
        ))
    }
}

/// The files, and the clock that the state's times refer to.
pub(super) struct Store {
    setup_file: File,
    state_file: File,
    saved: Saved,
    /// The clock's value at an instant.
    origin: (u64, Instant),
}

impl Store {
    pub fn open(directory: &Path) -> Self {
        let state_file = File::new(directory.join(STATE_FILE));
        let saved: Saved = state_file.read().unwrap_or_default();
        Store {
            setup_file: File::new(directory.join(SETUP_FILE)),
            state_file,
            // A machine without a real-time clock boots with a time in the past.
            origin: (Timestamp::now().0.max(saved.saved_at), Instant::now()),
            saved,
        }
    }

    /// Seconds on a clock that does not go back, also across restarts.
    pub fn now(&self) -> u64 {
        self.origin.0 + self.origin.1.elapsed().as_secs()
    }

    pub fn read_setup(&self) -> Option<Setup> {
        self.setup_file.read()
    }

    pub fn save_setup(&mut self, setup: &Setup) {
        self.setup_file.set(Some(setup));
    }

    pub fn state(&self) -> State {
        self.saved.state.clone()
    }

    /// Writes the state if it has changed.
    pub fn save_state(&mut self, state: State) {
        if state != self.saved.state {
            let saved_at = self.now();
            self.saved = Saved { saved_at, state };
            self.state_file.set(Some(&self.saved));
        }
    }

    pub fn delete(&mut self) {
        self.saved = Saved::default();
        self.setup_file.set(None::<&Setup>);
        self.state_file.set(None::<&Saved>);
    }

    /// Repeats failed writes and deletions at intervals.
    pub fn retry(&mut self) {
        self.setup_file.retry();
        self.state_file.retry();
    }

    pub fn problem(&self) -> Option<Diagnostic> {
        (self.setup_file.problem()).or_else(|| self.state_file.problem())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use hepto_diagnostic::Code;
    use hepto_kube::ingress::Token;

    use super::*;

    #[test]
    fn files_are_private_survive_a_restart_and_are_deleted_together() {
        let directory = tempfile::tempdir().unwrap();
        let setup = Setup {
            token: Token::new("s3cret"),
            ..Setup::default()
        };
        let state: State = serde_json::from_str(r#"{"dns_settings":"a.example"}"#).unwrap();
        let mut store = Store::open(directory.path());
        store.origin.0 *= 2;
        store.save_setup(&setup);
        store.save_state(state.clone());
        let metadata = fs::metadata(directory.path().join(SETUP_FILE)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);

        let mut restarted = Store::open(directory.path());
        assert_eq!(
            (restarted.read_setup(), restarted.state()),
            (Some(setup), state)
        );
        assert!(restarted.now() >= store.origin.0);
        restarted.delete();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn failed_write_is_reported_until_it_succeeds() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        let mut store = Store::open(&directory);
        store.save_setup(&Setup::default());
        assert_eq!(
            store.problem().map(|it| it.code()),
            Some(Code::W_INGRESS_STATE)
        );
        fs::create_dir(&directory).unwrap();
        store.setup_file.write();
        assert_eq!(
            (store.problem(), store.read_setup()),
            (None, Some(Setup::default()))
        );
    }
}
