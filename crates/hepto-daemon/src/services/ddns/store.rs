//! Persists the updaters' state, so that a restart neither repeats an update nor skips a backoff.

use std::path::Path;

use hepto_ddns::store::Store;
use hepto_ddns::{Settings, State};
use hepto_diagnostic::diagnostic;
use serde::{Deserialize, Serialize};

/// The file's name in the node directory.
const FILE: &str = "ddns.json";

#[derive(PartialEq, Serialize, Deserialize)]
pub struct Saved {
    /// The settings that the states apply to.
    settings: String,
    states: Vec<State>,
}

pub fn open(directory: &Path) -> Store<Saved> {
    let problem = |path: &Path, error| diagnostic!(W_DDNS_STATE, path = path.display(), error);
    Store::open(directory.join(FILE), problem)
}

/// Returns the saved state of an updater, unless it was written for other settings.
pub fn state(store: &Store<Saved>, settings: &Settings, index: usize) -> State {
    let saved = store.get().filter(|saved| saved.settings == key(settings));
    let state = saved.and_then(|saved| saved.states.get(index));
    state.cloned().unwrap_or_default()
}

/// Writes the states if they have changed.
pub fn save(store: &mut Store<Saved>, settings: &Settings, states: Vec<State>) {
    let settings = key(settings);
    store.set(Some(Saved { settings, states }));
}

fn key(settings: &Settings) -> String {
    format!("{} {}", settings.name, settings.state_key())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hepto_base::Timestamp;
    use hepto_ddns::{Action, Ipv4, Network, OwnName, Provider, Record};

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
        let settings = Settings::new("a.example", Provider::Url, "https://dns.example/{token}");
        let store = open(directory.path());
        let address = |host| std::net::Ipv4Addr::new(192, 0, 2, host);
        for (reported, is_current) in [(Some(1), true), (Some(2), false), (None, false)] {
            let mut name = OwnName::new(&settings, |index| state(&store, &settings, index));
            let network = Network {
                ipv4: Some(Ipv4::Source),
                reported: reported.map(address).into_iter().collect(),
                has_remote_peer: true,
                ..Network::default()
            };
            assert_eq!(
                name.poll(&network, &[], 1, Timestamp(2000)),
                Some((0, Action::Lookup))
            );
            let record = Record {
                ipv4: vec![address(1)],
                ipv6: Vec::new(),
            };
            name.updaters[0].on_lookup(Some(record), Timestamp(2000));
            assert_eq!(name.is_current(Timestamp(2000)), is_current, "{reported:?}");
            assert_eq!(
                name.poll(&network, &[], 1, Timestamp(2010)).is_none(),
                is_current
            );
        }
    }

    #[test]
    fn state_is_restored_only_for_the_same_settings() {
        let directory = tempfile::tempdir().unwrap();
        let settings = |name| Settings::new(name, Provider::Desec, "https://dns.example/");
        let restore = |name| state(&open(directory.path()), &settings(name), 0);
        let saved: State = serde_json::from_str(r#"{"failure":{"rejected":"badauth"}}"#).unwrap();
        let from_the_future = RELEASED.replace("1091", "9000000000");
        fs::write(directory.path().join(FILE), from_the_future).unwrap();
        let mut store = open(directory.path());
        store.resume_clock();
        save(&mut store, &settings("a.example"), vec![saved.clone()]);
        assert_eq!(restore("a.example"), saved);
        assert!(open(directory.path()).resume_clock().now() >= Timestamp(9_000_000_000));
        assert_eq!(restore("b.example"), State::default());
        fs::write(directory.path().join(FILE), "{\"sett").unwrap();
        assert_eq!(restore("a.example"), State::default());
    }
}
