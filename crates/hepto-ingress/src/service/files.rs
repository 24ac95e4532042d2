//! An ingress node's files. With them it takes over the DNS names while no master is online, and
//! neither repeats an update nor skips a backoff after a restart.

use std::path::Path;

use hepto_base::PersistentClock;
use hepto_ddns::store::Store;
use hepto_diagnostic::diagnostic;
use hepto_ingress_failover::State;
use serde::{Deserialize, Serialize};

use crate::model::setup::Setup;

/// The cluster's setup, including the DNS token.
const SETUP_FILE: &str = "ingress-setup.json";
const STATE_FILE: &str = "ingress.json";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Saved {
    pub state: State,
}

/// The files, and the clock that the state's times refer to.
pub struct Files {
    pub clock: PersistentClock,
    pub setup: Store<Setup>,
    pub state: Store<Saved>,
}

impl Files {
    pub fn open(directory: &Path) -> Self {
        let problem =
            |path: &Path, error| diagnostic!(W_INGRESS_STATE, path = path.display(), error);
        let mut state = Store::open(directory.join(STATE_FILE), problem);
        Files {
            clock: state.resume_clock(),
            setup: Store::open(directory.join(SETUP_FILE), problem),
            state,
        }
    }

    pub fn delete(&mut self) {
        self.setup.set(None);
        self.state.set(None);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, Instant};

    use hepto_base::Timestamp;
    use hepto_diagnostic::Code;

    use super::*;
    use crate::Token;

    #[test]
    fn files_are_private_survive_a_restart_and_are_deleted_together() {
        let directory = tempfile::tempdir().unwrap();
        let setup = Setup {
            token: Token::new("s3cret"),
            ..Setup::default()
        };
        let from_the_future = r#"{"saved_at":9000000000,"state":{}}"#;
        fs::write(directory.path().join(STATE_FILE), from_the_future).unwrap();
        let state = serde_json::from_str(r#"{"dns_settings":"a.example"}"#).unwrap();
        let mut files = Files::open(directory.path());
        files.setup.set(Some(setup.clone()));
        files.state.set(Some(Saved { state }));
        let metadata = fs::metadata(directory.path().join(SETUP_FILE)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);

        let mut restarted = Files::open(directory.path());
        assert_eq!(restarted.setup.get(), Some(&setup));
        assert_eq!(restarted.state.get(), files.state.get());
        assert!(restarted.clock.now() >= Timestamp(9_000_000_000));
        restarted.delete();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn failed_write_is_reported_until_it_succeeds() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        let mut file = Files::open(&directory).setup;
        file.set(Some(Setup::default()));
        assert_eq!(file.problem().unwrap().code(), Code::W_INGRESS_STATE);
        fs::create_dir(&directory).unwrap();
        file.retry(Instant::now() + Duration::from_secs(60));
        assert_eq!(file.problem(), None);
        assert_eq!(Files::open(&directory).setup.get(), Some(&Setup::default()));
    }
}
