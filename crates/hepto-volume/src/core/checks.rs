//! The preconditions of operations, and the selection of their sources and targets. A command
//! checks them before it prompts, and the controller again before the first step.

mod capacity;
mod colocation;
mod data;
mod disks;
mod failover;
mod in_progress;
mod pods;
mod targets;

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};

pub use self::capacity::Capacity;
pub use self::colocation::{Affinity, is_replica_component};
pub use self::failover::{Candidates, Points};
pub use self::in_progress::destination;
pub use self::pods::Pods;
use super::exclusions;
use super::placement::World;
use super::replicas::Member;
use super::view::Found;
use crate::model::{Assignment, Lifecycle, OperationKind, RestorePoints, VolumeId};

/// A claim's name is a DNS subdomain (RFC 1123).
const MAX_CLAIM_NAME: usize = 253;

/// The volumes of an operation. There is at least one. Only a backup and a restore may
/// have several primaries, and their volumes are then sorted by primary.
#[derive(Clone, Copy)]
pub struct Group<'a> {
    /// The state of the cluster.
    pub world: World<'a>,
    /// Never empty.
    pub volumes: &'a [&'a Assignment],
}

/// Groups assignments by their primaries.
pub fn by_primary<'a>(
    assignments: impl Iterator<Item = &'a Assignment>,
) -> BTreeMap<&'a str, Vec<&'a Assignment>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for assignment in assignments {
        let group = groups.entry(assignment.primary.as_str());
        group.or_default().push(assignment);
    }
    groups
}

/// Returns whether Kubernetes accepts a claim of this name.
pub fn is_valid_claim_name(claim: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(is_allowed) && label.trim_matches('-') == label
    };
    claim.len() <= MAX_CLAIM_NAME && claim.split('.').all(is_label)
}

fn require(condition: bool, error: impl FnOnce() -> Diagnostic) -> Result<(), Diagnostic> {
    if condition { Ok(()) } else { Err(error()) }
}

impl<'a> Group<'a> {
    /// Returns the primary of the first volume.
    pub fn primary(&self) -> &'a str {
        &self.volumes[0].primary
    }

    /// Returns the backup nodes of its volumes.
    pub fn backup_nodes(&self) -> impl Iterator<Item = &'a str> + Clone + use<'a> {
        let nodes = self.volumes.iter().flat_map(|volume| &volume.backup_nodes);
        nodes.map(String::as_str)
    }

    /// Returns those other than the primary, on which a failover depends.
    pub fn remote_backup_nodes(&self) -> impl Iterator<Item = &'a str> + Clone + use<'a> {
        let nodes = self
            .volumes
            .iter()
            .flat_map(|volume| volume.remote_backup_nodes());
        nodes.map(String::as_str)
    }

    /// Returns one group for each primary.
    pub fn parts(self) -> impl Iterator<Item = Group<'a>> + Clone {
        let chunks = self
            .volumes
            .chunk_by(|one, other| one.primary == other.primary);
        chunks.map(move |volumes| Group { volumes, ..self })
    }

    /// Returns the application's other volumes.
    pub fn others(self) -> impl Iterator<Item = &'a Found> + Clone {
        let application = self.volumes[0].volume.application();
        let all = self.world.view.found_in(&application);
        all.filter(move |found| self.volumes.iter().all(|own| own.id() != found.volume.id))
    }

    /// Returns whether the master or a backup node reaches the primary, which has all its data.
    pub fn is_primary_healthy(&self) -> bool {
        let peers = self.world.peers;
        if self.check_disks(self.primary()).is_err() {
            return false;
        }
        if peers.is_reachable(self.primary()) {
            return self
                .volumes
                .iter()
                .all(|volume| peers.has_directory(volume));
        }
        let mut reports = self
            .volumes
            .iter()
            .flat_map(|volume| peers.holders(volume.id()));
        reports.any(|(node, report)| report.is_primary_alive && peers.is_reachable(node))
    }

    /// Checks an operation. `pods` are those of the namespace.
    pub fn check(&self, kind: &OperationKind, pods: &Pods) -> Result<(), Diagnostic> {
        if let OperationKind::RestoreClaims {
            points,
            namespace,
            nodes,
            ..
        } = kind
        {
            return self.check_new_claims(points, namespace, nodes);
        }
        self.parts()
            .try_for_each(|part| part.check_part(kind, pods))
    }

    fn check_part(&self, kind: &OperationKind, pods: &Pods) -> Result<(), Diagnostic> {
        match kind {
            OperationKind::Backup { force } => {
                self.check_bound()?;
                self.check_backup_nodes()?;
                self.check_reachable(self.primary())?;
                self.check_disks(self.primary())?;
                if *force { Ok(()) } else { self.check_intact() }
            }
            OperationKind::Restore { points, path, .. } => {
                self.check_bound()?;
                self.check_no_replica()?;
                for point in points.values() {
                    self.check_reachable(&point.node)?;
                }
                self.check_reachable(self.primary())?;
                self.check_disks(self.primary())?;
                if path.is_some() && self.volumes[0].volume.claim().is_some() {
                    self.check_intact()?;
                }
                let sources = points.values().filter(|point| point.source.is_some());
                let mut nodes = sources.flat_map(|point| [self.primary(), &point.node]);
                if let Some(node) = nodes.find(|node| self.world.peers.precedes_format_4(node)) {
                    return Err(diagnostic!(E_VOLUME_REFUSED::old_node, node));
                }
                exclusions::check_release(self.world, self.primary(), self.volumes)?;
                self.safety_node(points)?;
                self.check_restart(pods)
            }
            OperationKind::RestoreInto {
                point, claim, node, ..
            } => {
                self.check_claims()?;
                self.check_new_claim(claim)?;
                self.check_reachable(&point.node)?;
                self.check_reachable(node)?;
                self.check_disks(node)
            }
            OperationKind::Move { to } => self.check_move(to, pods, &self.capacity(pods)),
            OperationKind::Failover { to, force, .. } => {
                self.check_failover(*force)?;
                self.failover_plan(to.as_deref(), *force, pods).map(drop)
            }
            OperationKind::Replace { force } => {
                self.check_bound()?;
                self.check_gone(*force)?;
                self.members()
                    .try_for_each(|member| member.check_replacement(self.world))
            }
            OperationKind::RestoreClaims { .. }
            | OperationKind::Discard { .. }
            | OperationKind::Repair => Ok(()),
        }
    }

    /// Checks what a failover needs besides a backup and a target.
    pub fn check_failover(&self, force: bool) -> Result<(), Diagnostic> {
        self.check_bound()?;
        self.check_claims()?;
        self.check_gone(force)?;
        self.check_no_instance_alive()?;
        if !force {
            self.members()
                .try_for_each(|member| member.check_no_stale_survivor(self.world))?;
        }
        let peers = self.world.peers;
        match self
            .remote_backup_nodes()
            .find(|node| !peers.is_reachable(node))
        {
            Some(node) if !force => Err(diagnostic!(E_VOLUME_REFUSED::backup_node_offline, node)),
            _ => Ok(()),
        }
    }

    fn check_gone(&self, force: bool) -> Result<(), Diagnostic> {
        require(force || !self.is_primary_healthy(), || {
            diagnostic!(E_VOLUME_REFUSED::primary_alive, node = self.primary())
        })
    }

    /// Returns the volumes that belong to a database.
    pub fn members(self) -> impl Iterator<Item = Member<'a>> {
        let volumes = self.volumes.iter();
        volumes.filter_map(move |volume| self.world.view.member(volume.id()))
    }

    /// Checks that no backup would come back beside a living instance of its database.
    pub fn check_no_instance_alive(&self) -> Result<(), Diagnostic> {
        self.members()
            .try_for_each(|member| member.check_failover(self.world))
    }

    /// Checks that a restore in place would change only primary instances.
    pub fn check_no_replica(&self) -> Result<(), Diagnostic> {
        match self
            .members()
            .find_map(|member| Some((member, member.upstream()?)))
        {
            Some((replica, primary)) => Err(diagnostic!(
                E_VOLUME_REFUSED::replica,
                volume = replica.name(),
                primary = primary.name()
            )),
            None => Ok(()),
        }
    }

    fn check_each(
        &self,
        condition: impl Fn(&Assignment) -> bool,
        error: impl FnOnce(String) -> Diagnostic,
    ) -> Result<(), Diagnostic> {
        let offender = self.volumes.iter().find(|volume| !condition(volume));
        offender.map_or(Ok(()), |assignment| Err(error(assignment.volume.name())))
    }

    fn check_bound(&self) -> Result<(), Diagnostic> {
        self.check_each(
            |assignment| assignment.lifecycle == Lifecycle::Bound,
            |volume| diagnostic!(E_VOLUME_REFUSED::deleted, volume),
        )?;
        // The controller recreates a missing PersistentVolume, unless its claim is excluded.
        self.check_each(
            |assignment| match self.world.view.found.get(&assignment.id()) {
                Some(found) => found.volume.path == assignment.volume.path,
                None => assignment.interval.is_some(),
            },
            |volume| diagnostic!(E_VOLUME_REFUSED::repointed, volume),
        )
    }

    fn check_claims(&self) -> Result<(), Diagnostic> {
        self.check_each(
            |assignment| assignment.volume.claim().is_some(),
            |volume| diagnostic!(E_VOLUME_REFUSED::directory, volume),
        )
    }

    /// Fails if the primary has lost the directory of a volume.
    pub fn check_intact(&self) -> Result<(), Diagnostic> {
        let peers = self.world.peers;
        let missing = self.volumes.iter().find(|volume| peers.is_missing(volume));
        missing.map_or(Ok(()), |volume| Err(peers.missing_directory_error(volume)))
    }

    fn check_backup_nodes(&self) -> Result<(), Diagnostic> {
        self.check_each(
            |assignment| !assignment.backup_nodes.is_empty(),
            |volume| diagnostic!(E_VOLUME_REFUSED::no_backup_node, volume),
        )
    }

    /// Fails if the node does not respond.
    pub fn check_reachable(&self, node: &str) -> Result<(), Diagnostic> {
        self.world.peers.check_state_disk(node)?;
        let is_reachable = self.world.peers.is_reachable(node);
        require(is_reachable, || {
            diagnostic!(E_VOLUME_REFUSED::unreachable, node)
        })
    }

    fn check_new_claims(
        &self,
        points: &RestorePoints,
        namespace: &str,
        nodes: &BTreeMap<VolumeId, String>,
    ) -> Result<(), Diagnostic> {
        self.check_claims()?;
        points
            .values()
            .try_for_each(|point| self.check_reachable(&point.node))?;
        for claim in self
            .volumes
            .iter()
            .filter_map(|assignment| assignment.volume.claim())
        {
            self.check_name_is_free(namespace, claim)?;
        }
        nodes.values().try_for_each(|node| {
            let volumes = self
                .volumes
                .iter()
                .filter(|volume| nodes.get(&volume.id()) == Some(node));
            let volumes = &volumes.copied().collect::<Vec<_>>();
            let part = Group {
                world: self.world,
                volumes,
            };
            part.check_destination(node, &Pods::default(), true)?;
            part.check_space_for_copies(node)
        })
    }

    fn check_new_claim(&self, claim: &str) -> Result<(), Diagnostic> {
        require(is_valid_claim_name(claim), || {
            diagnostic!(E_VOLUME_REFUSED::claim_name, claim)
        })?;
        let view = self.world.view;
        let namespace = self.volumes[0].volume.application();
        let exists = view.cluster.namespaces.contains_key(&namespace);
        require(exists, || {
            diagnostic!(E_VOLUME_REFUSED::no_namespace, namespace)
        })?;
        self.check_name_is_free(&namespace, claim)
            .map_err(|_| diagnostic!(E_VOLUME_REFUSED::claim_exists, claim))
    }

    fn check_name_is_free(&self, namespace: &str, claim: &str) -> Result<(), Diagnostic> {
        let mut claims = self.world.view.claims.values();
        let is_free = !claims.any(|other| other.namespace == namespace && other.name == claim);
        require(is_free, || self.name_taken(namespace, claim))
    }

    /// Returns the error for a new claim whose name another claim has.
    pub fn name_taken(&self, namespace: &str, claim: &str) -> Diagnostic {
        let volume = format!("{namespace}/{claim}");
        let is_original = |assignment: &&Assignment| {
            assignment.volume.name() == volume && !self.world.view.exists(assignment.id())
        };
        if self.volumes.iter().any(is_original) {
            diagnostic!(E_VOLUME_RECREATED::meanwhile, volume)
        } else {
            diagnostic!(E_VOLUME_REFUSED::claim_exists, claim)
        }
    }

    /// Returns the backup node for the safety backup of a restore from `points`.
    pub fn safety_node(&self, points: &RestorePoints) -> Result<&'a str, Diagnostic> {
        let point = self
            .volumes
            .iter()
            .find_map(|volume| points.get(&volume.id()));
        self.source(point.map_or(self.primary(), |point| &point.node))
    }

    /// Returns whether a backup to `node` may well fail, or would have to send everything.
    pub fn is_backup_doubtful(&self, node: &str) -> bool {
        self.volumes.iter().any(|assignment| {
            let report = |node| self.world.peers.volume(node, assignment.id());
            report(node).is_none_or(|report| report.facts.is_full || report.newest().is_empty())
                || report(&assignment.primary)
                    .is_some_and(|report| report.facts.errors.contains_key(node))
        })
    }

    /// Returns a reachable backup node of all the volumes: one that works, and is close to `node`.
    pub fn source(&self, node: &str) -> Result<&'a str, Diagnostic> {
        self.check_backup_nodes()?;
        let World { view, peers, .. } = self.world;
        let is_common = |node: &&str| self.volumes.iter().all(|one| one.is_backup_node(node));
        let usable = self.backup_nodes().filter(is_common);
        // An excluded claim keeps its backup nodes, even if they are no longer allowed.
        let application = &self.volumes[0].volume.application();
        let is_allowed =
            |node: &&str| *node == self.primary() || view.allows_backups(application, node);
        let usable = usable.filter(|node| peers.is_reachable(node) && is_allowed(node));
        // A former primary's first backup would take longer than a restore beside its directory.
        let has_only_directory = |node: &str| {
            let mut reports = self
                .volumes
                .iter()
                .filter_map(|volume| peers.volume(node, volume.id()));
            reports.any(|report| !report.diverged.is_empty() && report.newest().is_empty())
        };
        let closest = usable.min_by_key(|other| {
            (
                self.is_backup_doubtful(other),
                has_only_directory(other),
                *other != node,
                !view.is_same_home(other, node),
            )
        });
        let first = self.backup_nodes().find(is_allowed).ok_or_else(|| {
            let node = &self.volumes[0].backup_nodes[0];
            diagnostic!(E_VOLUME_REFUSED::not_allowed, application, node)
        })?;
        closest.ok_or_else(|| diagnostic!(E_VOLUME_REFUSED::unreachable, node = first))
    }

    /// Checks that `node` can run the pods now.
    pub fn check_destination(
        &self,
        node: &str,
        pods: &Pods,
        force: bool,
    ) -> Result<(), Diagnostic> {
        self.check_disks(node)?;
        let object = self.world.view.cluster.nodes.get(node);
        let is_schedulable = object.is_some_and(|object| object.is_ready && !object.is_cordoned);
        require(is_schedulable, || {
            diagnostic!(E_VOLUME_REFUSED::not_ready, node)
        })?;
        self.check_reachable(node)?;
        if force {
            Ok(())
        } else {
            self.check_pods(pods, node)
        }
    }
}
