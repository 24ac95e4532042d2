//! A cluster upgrade that an earlier release has started (`tests/released`) is read without loss.

use hepto_base::Seconds;
use hepto_tests::{assert_preserved, read_json, releases_with};

use super::simulation::version;
use crate::{Phase, Rollout, follower};

#[test]
fn running_rollout_is_preserved() {
    for release in releases_with("stored/rollout.json") {
        let released = read_json(&release, "stored/rollout.json");
        let rollout: Rollout = serde_json::from_value(released.clone()).unwrap();
        assert_preserved(&released, &rollout);
        assert_eq!(rollout.version, version("v1.37.0+k3s1"));
        assert_eq!(rollout.phase, Phase::Running);
        assert_eq!(rollout.min_ready_s, Seconds(2));
        assert_eq!(rollout.health_timeout_s, Seconds(300));
        assert_eq!(rollout.step.unwrap().node, "mars");
    }
}

#[test]
fn requested_version_overrides_the_configured_one() {
    for release in releases_with("stored/k3s-version.json") {
        let newest = follower::newest(&version("v1.36.2+k3s1"), &release.join("stored"));
        assert_eq!(newest, version("v1.37.0+k3s1"));
    }
}
