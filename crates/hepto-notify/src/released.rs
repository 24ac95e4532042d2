//! The state and the settings of earlier releases (`tests/released`) are read without loss.

use hepto_base::StateFile;
use hepto_tests::{assert_preserved, read_json, releases_with};

use crate::Endpoint;
use crate::core::State;

const FILE: &str = "stored/notify.json";

#[test]
fn state_is_preserved_and_the_settings_stay_authentic() {
    for release in releases_with(FILE) {
        let state: State = StateFile::new(release.join(FILE)).read().unwrap().unwrap();
        assert_preserved(&read_json(&release, FILE), &state);

        let settings = &state.settings;
        let key = std::fs::read(release.join("stored/notify.key")).unwrap();
        assert!(settings.is_signed_with(&key));
        assert_eq!(settings.agents.keys().collect::<Vec<_>>(), ["pluto"]);
        let targets = settings.targets.iter();
        assert_eq!(
            targets
                .map(|target| (&*target.name, target.french))
                .collect::<Vec<_>>(),
            [
                ("webhook", true),
                ("webhook-2", false),
                ("heartbeat", false)
            ]
        );
        for target in &settings.targets {
            assert!(Endpoint::parse(&target.url).is_ok(), "{}", target.name);
        }

        let alert = &state.alerts.0["venus"];
        assert!(alert.is_open());
        assert_eq!(alert.problem.as_ref().unwrap().code, "W-NOTIFY-OFFLINE");
        assert!(!alert.is_pending("webhook"));
        assert!(alert.is_pending("webhook-2"));
    }
}
