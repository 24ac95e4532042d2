//! The directory that the backups of one capture share.

use std::path::PathBuf;

use hepto_volume::core::node::Capture;
use hepto_volume::model::VolumeId;
use hepto_volume::sandbox::Sandbox;
use hepto_volume::system::random;

use super::settings::Settings;

/// In the work directory: the engine's caches, named `VOLUME.NODE` or `VOLUME.NODE.COPY`, and the
/// directories of the rounds.
pub const CACHE_DIR: &str = "cache";

/// Returns the name of a volume's cache for one backup node.
pub fn cache_name(volume: VolumeId, node: &str) -> String {
    format!("{volume}.{node}")
}

/// Backups of the same volumes that start together, and share one capture. No job joins later, so
/// none gets a capture from before its start. Dropping it deletes the spool.
#[derive(Debug)]
pub struct Round {
    pub name: String,
    caches: PathBuf,
    nodes: Vec<String>,
}

impl Round {
    pub fn new(settings: &Settings, sandbox: &Sandbox, nodes: Vec<String>) -> Round {
        Round {
            name: format!("round-{:016x}", random()),
            caches: settings.work_directory(sandbox, CACHE_DIR),
            nodes,
        }
    }

    pub fn request(&self, capture: &Capture) -> hepto_restic::Round {
        let peers = capture.volumes.iter().map(|(id, _)| {
            let others = self.nodes.iter().filter(|node| **node != capture.to);
            others
                .map(|node| self.caches.join(cache_name(*id, node)))
                .collect::<Vec<_>>()
        });
        hepto_restic::Round {
            directory: self.caches.join(&self.name),
            peers: peers.collect(),
        }
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        // Otherwise housekeeping deletes it.
        let _ = std::fs::remove_dir_all(self.caches.join(&self.name));
    }
}
