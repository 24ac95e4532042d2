//! Persists the updaters' state, so that a restart neither repeats an update nor skips a backoff.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use hepto_base::{Timestamp, atomic_file};
use hepto_ddns::{Settings, State};
use hepto_diagnostic::diagnostic;
use serde::{Deserialize, Serialize};

/// The file's name in the node directory.
const FILE: &str = "ddns.json";

#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    /// The settings that the states apply to.
    settings: String,
    saved_at: u64,
    states: Vec<State>,
}

/// The state file, and the clock that its times refer to.
pub(super) struct Store {
    path: PathBuf,
    contents: Contents,
    /// The clock's value at an instant.
    origin: (u64, Instant),
}

impl Store {
    /// Reads the file. It is ignored if it is damaged or was written for other settings.
    pub fn open(directory: &Path, settings: &Settings) -> Self {
        let path = directory.join(FILE);
        let settings = format!("{} {}", settings.name, settings.state_key());
        let saved = fs::read(&path).ok();
        let saved = saved.and_then(|bytes| serde_json::from_slice::<Contents>(&bytes).ok());
        let contents = saved.filter(|it| it.settings == settings);
        let contents = contents.unwrap_or(Contents {
            settings,
            ..Contents::default()
        });
        Store {
            // A machine without a real-time clock boots with a time in the past.
            origin: (Timestamp::now().0.max(contents.saved_at), Instant::now()),
            path,
            contents,
        }
    }

    /// Seconds on a clock that does not go back, also across restarts.
    pub fn now(&self) -> u64 {
        self.origin.0 + self.origin.1.elapsed().as_secs()
    }

    /// The saved state of an updater.
    pub fn state(&self, index: usize) -> State {
        self.contents.states.get(index).cloned().unwrap_or_default()
    }

    /// Writes the states if they have changed. A failed write is retried at the next change.
    pub fn save<'a>(&mut self, states: impl Iterator<Item = &'a State> + Clone) {
        if states.clone().eq(&self.contents.states) {
            return;
        }
        self.contents.states = states.cloned().collect();
        self.contents.saved_at = self.now();
        let json = serde_json::to_vec(&self.contents).expect("the state has only string keys");
        if let Err(error) = atomic_file::write(&self.path, 0o600, &json) {
            diagnostic!(W_DDNS_STATE, path = self.path.display(), error).log();
        }
    }
}

#[cfg(test)]
mod tests {
    use hepto_ddns::{Action, Ipv4, Network, NodeName, Provider, Record};

    use super::*;

    /// As release d45c194 writes it. It took the address from DNS without verifying it.
    const RELEASED: &str = r#"{"settings":"a.example url https://dns.example/{token} ",
        "saved_at":1091,"states":[{"published":{"ipv4":"source","ipv6":null},"ipv4":"192.0.2.1",
        "is_ipv4_confirmed":true,"updated_at":1001,"attempts":[null,1000],"is_dirty":false,
        "failure":null,"failure_count":0,"retry_at":0,"token_version":1,"probe_interval":600,
        "repair_interval":0,"repaired_at":0}]}"#;

    #[test]
    fn released_state_is_restored_and_verified() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), RELEASED).unwrap();
        let settings = Settings {
            name: "a.example".into(),
            provider: Provider::Url,
            url: "https://dns.example/{token}".into(),
            username: None,
            families: None,
            combine_addresses: false,
        };
        let store = Store::open(directory.path(), &settings);
        let address = |host| std::net::Ipv4Addr::new(192, 0, 2, host);
        for (reported, is_current) in [(Some(1), true), (Some(2), false), (None, false)] {
            let mut name = NodeName::new(&settings, |index| store.state(index));
            let network = Network {
                ipv4: Some(Ipv4::Source),
                reported: reported.map(address).into_iter().collect(),
                has_remote_peer: true,
                ..Network::default()
            };
            assert_eq!(name.poll(&network, &[], 1, 2000), Some((0, Action::Lookup)));
            let record = Record {
                ipv4: vec![address(1)],
                ipv6: Vec::new(),
            };
            name.updaters[0].on_lookup(Some(record), 2000);
            assert_eq!(name.is_current(2000), is_current, "{reported:?}");
            assert_eq!(name.poll(&network, &[], 1, 2010).is_none(), is_current);
        }
    }

    #[test]
    fn state_is_restored_only_for_the_same_settings() {
        let directory = tempfile::tempdir().unwrap();
        let open = |name: &str| {
            let settings = Settings {
                name: name.into(),
                provider: Provider::Desec,
                url: "https://dns.example/".into(),
                username: None,
                families: None,
                combine_addresses: false,
            };
            Store::open(directory.path(), &settings)
        };
        let state: State = serde_json::from_str(r#"{"failure":{"rejected":"badauth"}}"#).unwrap();
        let mut store = open("a.example");
        store.origin.0 *= 2;
        store.save([&state].into_iter());
        assert_eq!(open("a.example").state(0), state);
        assert!(open("a.example").now() >= store.origin.0);
        assert_eq!(open("b.example").state(0), State::default());
        fs::write(directory.path().join(FILE), "{\"sett").unwrap();
        assert_eq!(open("a.example").state(0), State::default());
    }
}
