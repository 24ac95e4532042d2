//! Converts a node's volumes into those of the cluster's inventory.

use hepto_cluster_status::Volume;

use super::Status;
use super::volumes::{FailoverMode, VolumeState, VolumeStatus};

impl Status {
    /// Returns the volumes of existing claims, and the other data that only one node has.
    pub fn inventory_volumes(&self) -> Vec<Volume> {
        let Some(all) = &self.volumes else {
            return Vec::new();
        };
        let convert = |volume: &VolumeStatus| {
            let mut parts = all
                .applications
                .iter()
                .flat_map(|application| &application.parts);
            let part = parts.find(|part| part.volumes.contains(&volume.name));
            let successors = part
                .filter(|part| part.replicated)
                .into_iter()
                .flat_map(|part| &part.targets);
            let successors: Vec<_> = successors.map(|target| target.node.clone()).collect();
            let is_automatic = volume.failover == FailoverMode::Automatic
                && part.is_none_or(|part| !part.needs_command);
            Volume {
                name: volume.name.clone(),
                primary: volume.primary.clone(),
                excluded: volume.state == VolumeState::Excluded,
                backups: volume
                    .copies()
                    .map(|(node, age)| (node.into(), age))
                    .collect(),
                uncovered: false,
                blocked: part.is_some_and(|part| part.obstacle.is_some()),
                needs_force: part.is_some_and(|part| part.needs_force),
                automatic: is_automatic || !successors.is_empty(),
                successors,
                estimate_s: part.and_then(|part| Some(part.targets.first()?.estimate_s)),
            }
        };
        let is_claim = |volume: &&VolumeStatus| {
            volume.state != VolumeState::Deleted && !volume.name.contains(':')
        };
        let mut volumes: Vec<Volume> = all.volumes.iter().filter(is_claim).map(convert).collect();
        for data in &all.node_local {
            let directories = all
                .volumes
                .iter()
                .filter(|volume| volume.needs_backups() && data.is_in(&volume.name));
            let backups = directories.flat_map(|directory| directory.copies());
            volumes.push(Volume {
                name: data.name.clone(),
                primary: data.node.clone(),
                uncovered: true,
                backups: backups.map(|(node, age)| (node.into(), age)).collect(),
                ..Volume::default()
            });
        }
        volumes
    }
}
