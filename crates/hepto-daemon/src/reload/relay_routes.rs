//! Carries the relay's routes across a reload, in a file of the run directory. Without them the
//! relayed nodes would notice only by a timeout that their packets are dropped.

use std::path::Path;

use hepto_base::StateFile;
use hepto_config::{Config, Relay};
use hepto_tunnel::{RelayRoute, Tunnel};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Saved {
    /// With `mesh.relay` unset, the node relayed because it is one of these anchors. `None`: the
    /// config enabled relaying.
    anchors: Option<Vec<String>>,
    /// Public keys and receiver indices.
    routes: Vec<[([u8; 32], Option<u32>); 2]>,
}

fn file(run_directory: &Path) -> StateFile<Saved> {
    StateFile::new(run_directory.join("relay-routes.json"))
}

fn anchors(config: &Config) -> Vec<String> {
    let anchors = config.cluster.anchors.iter();
    anchors.map(ToString::to_string).collect()
}

/// Saves the routes for the successor.
pub fn save(config: &Config, run_directory: &Path, tunnel: &Tunnel) {
    let ends = |route: RelayRoute| [0, 1].map(|at| (route.between[at], route.indices[at]));
    let saved = Saved {
        anchors: (config.mesh.relay == Relay::Auto).then(|| anchors(config)),
        routes: tunnel.relay_routes().into_iter().map(ends).collect(),
    };
    if let Err(error) = file(run_directory).save(&saved) {
        tracing::debug!(%error, "the relay's routes were not saved: relayed nodes reconnect after a timeout");
    }
}

/// Restores the routes that the previous program saved, if the new config still lets this node
/// relay.
pub fn restore(config: &Config, run_directory: &Path, tunnel: &Tunnel) {
    let saved = file(run_directory).read();
    // A file that stays is overwritten at the next reload.
    let _ = file(run_directory).remove();
    let Ok(Some(saved)) = saved else { return };
    if still_relays(
        config.mesh.relay,
        saved.anchors.as_deref(),
        &anchors(config),
    ) {
        let route = |ends: [([u8; 32], Option<u32>); 2]| RelayRoute {
            between: ends.map(|(key, _)| key),
            indices: ends.map(|(_, index)| index),
        };
        tunnel.restore_relay_routes(saved.routes.into_iter().map(route).collect());
    }
}

/// Whether a node is an anchor is known only later, so it counts as one while no anchor was removed
/// from the config.
fn still_relays(relay: Relay, anchors_before: Option<&[String]>, anchors: &[String]) -> bool {
    match relay {
        Relay::Off => false,
        Relay::On | Relay::Limited(_) => true,
        Relay::Auto => anchors_before
            .is_some_and(|before| before.iter().all(|anchor| anchors.contains(anchor))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_dropped_when_the_config_may_have_disabled_relaying() {
        let both = ["mars".to_owned(), "venus".to_owned()];
        let one = &both[..1];
        assert!(still_relays(Relay::Auto, Some(one), &both));
        assert!(still_relays(Relay::On, Some(&both), one));
        assert!(!still_relays(Relay::Auto, Some(&both), one));
        assert!(!still_relays(Relay::Auto, None, one));
        assert!(!still_relays(Relay::Off, Some(one), one));
    }
}
