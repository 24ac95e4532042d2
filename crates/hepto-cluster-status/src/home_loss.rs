//! Predicts the effects of losing a home.

use std::time::Duration;

use hepto_base::Seconds;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use crate::inventory::{Application, Inventory, Volume};
use crate::join;
use crate::node::Node;
use crate::summary::Problem;

/// Returns the effects of losing the nodes in `lost`, in the order in which to handle them.
pub fn predict(lost: &[String], nodes: &[Node], inventory: &Inventory) -> Vec<Problem> {
    let (inside, outside) = nodes.iter().partition(|node| lost.contains(&node.name));
    let loss = Loss {
        lost,
        nodes,
        inside,
        outside,
    };
    let mut effects: Vec<_> = loss.kubernetes().into_iter().collect();
    let has_quorum = effects
        .iter()
        .all(|effect| effect.code() == Code::I_LOSS_AUTOMATIC);
    let applications = || inventory.applications.iter();
    effects.extend(applications().filter_map(|application| loss.data(application, has_quorum)));
    effects.extend(loss.uncovered(inventory));

    let stateless = applications().filter(|application| {
        let has_data = application
            .volumes
            .iter()
            .any(|volume| lost.contains(&volume.primary));
        !has_data
            && application.pods > 0
            && lost.iter().any(|node| application.nodes.contains(node))
    });
    let stateless = list(stateless.map(|application| &application.namespace));
    effects.extend(stateless.map(|applications| diagnostic!(I_LOSS_AUTOMATIC::pods, applications)));

    let sites = inventory.sites.iter();
    let sites = sites.filter(|site| lost.iter().any(|node| site.nodes.contains(node)));
    let hosts = list(sites.map(|site| &site.host));
    effects.extend(hosts.map(|hosts| diagnostic!(W_LOSS_OUTAGE::sites, hosts)));

    let volumes = applications().flat_map(|application| &application.volumes);
    let volumes = volumes.filter(|volume| {
        !lost.contains(&volume.primary) && lost.iter().any(|node| volume.backups.contains_key(node))
    });
    let volumes = loss.without_backup(volumes);
    effects.extend(volumes.map(|volumes| diagnostic!(W_LOSS_OUTAGE::backups, volumes)));
    effects.extend(loss.ingress().into_iter().chain(loss.relay()));
    effects.iter().map(Problem::from).collect()
}

/// Rounds an estimate to the nearest minute or hour, because messages truncate it to that unit.
pub fn rounded(Seconds(seconds): Seconds) -> Duration {
    let unit = if seconds < 3600 { 60 } else { 3600 };
    Duration::from_secs((seconds.saturating_add(unit / 2) / unit).max(1) * unit)
}

fn list<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    Some(join(names)).filter(|list| !list.is_empty())
}

struct Loss<'a> {
    lost: &'a [String],
    nodes: &'a [Node],
    inside: Vec<&'a Node>,
    outside: Vec<&'a Node>,
}

impl Loss<'_> {
    fn survivors(&self) -> impl Iterator<Item = &&Node> {
        self.outside.iter().filter(|node| node.is_online())
    }

    fn kubernetes(&self) -> Option<Diagnostic> {
        let is_voter = |node: &&&Node| node.is_voter(self.nodes);
        let lost: Vec<_> = self.inside.iter().filter(is_voter).collect();
        let master = lost.first()?;
        let others = || self.outside.iter().filter(is_voter);
        if 2 * others().filter(|node| node.is_ready()).count() > lost.len() + others().count() {
            return Some(diagnostic!(I_LOSS_AUTOMATIC::quorum));
        }
        if let Some(survivor) = others().min_by_key(|node| !node.is_online()) {
            return Some(diagnostic!(W_LOSS_OUTAGE::quorum, node = survivor.name));
        }
        let holders = self.survivors().filter(|node| {
            node.reports(|summary| summary.has_snapshot)
                || master.reports(|summary| summary.snapshot_on.contains(&node.name))
        });
        // An ingress node has a public address, so it can replace the master as an anchor too.
        let rank = |node: &Node| {
            (
                !node.is_ready(),
                !node.reports(|summary| summary.ingress_standby),
            )
        };
        Some(match holders.min_by_key(|node| rank(node)) {
            Some(holder) => diagnostic!(W_LOSS_OUTAGE::takeover, node = holder.name),
            None => diagnostic!(E_LOSS_DATA::master),
        })
    }

    /// The age of the newest backup that remains.
    fn backup_age(&self, volume: &Volume) -> Option<Seconds> {
        let ages = self
            .survivors()
            .filter_map(|node| volume.backups.get(&node.name));
        ages.min().copied()
    }

    fn without_backup<'a>(&self, volumes: impl Iterator<Item = &'a Volume>) -> Option<String> {
        let volumes = volumes.filter(|volume| self.backup_age(volume).is_none());
        list(volumes.map(|volume| &volume.name))
    }

    fn data(&self, application: &Application, has_quorum: bool) -> Option<Diagnostic> {
        let mut volumes: Vec<_> = application.volumes.iter().collect();
        volumes.retain(|volume| self.lost.contains(&volume.primary) && !volume.stays_behind());
        let has_successor = |volume: &&Volume| {
            self.survivors()
                .any(|node| volume.successors.contains(&node.name))
        };
        let has_replica = volumes.iter().any(has_successor);
        volumes.retain(|volume| !has_successor(volume));
        if has_replica && volumes.is_empty() {
            let namespace = &application.namespace;
            return Some(match has_quorum {
                true => diagnostic!(I_LOSS_AUTOMATIC::replica, namespace),
                false => diagnostic!(W_LOSS_OUTAGE::replica, namespace),
            });
        }
        if let Some(volumes) = self.without_backup(volumes.iter().copied()) {
            return Some(diagnostic!(E_LOSS_DATA::volumes, volumes));
        }
        let ages = volumes.iter().filter_map(|volume| self.backup_age(volume));
        let namespace = &application.namespace;
        let age = ages.max()?.duration();
        let time = volumes
            .iter()
            .try_fold(Seconds(0), |max, volume| Some(volume.estimate_s?.max(max)));
        Some(match time.map(rounded) {
            None => diagnostic!(W_LOSS_OUTAGE::blocked, namespace),
            Some(_) if has_quorum && volumes.iter().all(|volume| volume.automatic) => {
                diagnostic!(I_LOSS_AUTOMATIC::failover, namespace, age)
            }
            Some(time) if volumes.iter().any(|volume| volume.needs_force) => {
                diagnostic!(W_LOSS_OUTAGE::forced_failover, namespace, age, time)
            }
            Some(time) => diagnostic!(W_LOSS_OUTAGE::failover, namespace, age, time),
        })
    }

    /// Names the data that no failover brings back.
    fn uncovered(&self, inventory: &Inventory) -> Vec<Diagnostic> {
        let applications = inventory.applications.iter();
        let staying = applications
            .flat_map(|application| &application.volumes)
            .filter(|volume| self.lost.contains(&volume.primary) && volume.stays_behind());
        let mut effects = Vec::new();
        if let Some(volumes) = self.without_backup(staying.clone()) {
            effects.push(diagnostic!(E_LOSS_DATA::uncovered, volumes));
        }
        let backed_up = staying.filter(|volume| self.backup_age(volume).is_some());
        if let Some(volumes) = list(backed_up.map(|volume| &volume.name)) {
            effects.push(diagnostic!(W_LOSS_OUTAGE::uncovered, volumes));
        }
        effects
    }

    fn ingress(&self) -> Option<Diagnostic> {
        self.inside
            .iter()
            .find(|node| node.reports(|summary| summary.ingress_active))?;
        let others = self.survivors().filter(|node| {
            node.reports(|summary| summary.ingress_active || summary.ingress_standby)
        });
        Some(match list(others.map(|node| &node.name)) {
            Some(nodes) => diagnostic!(I_LOSS_AUTOMATIC::ingress, nodes),
            None => diagnostic!(W_LOSS_OUTAGE::ingress),
        })
    }

    fn relay(&self) -> Option<Diagnostic> {
        let is_cut = |(peer, relay)| self.lost.contains(relay) && !self.lost.contains(peer);
        let mut nodes = self.outside.clone();
        nodes.retain(|node| {
            node.summary
                .iter()
                .flat_map(|summary| &summary.relays)
                .any(is_cut)
        });
        let nodes = list(nodes.iter().map(|node| &node.name))?;
        Some(diagnostic!(W_LOSS_OUTAGE::relay, nodes))
    }
}
