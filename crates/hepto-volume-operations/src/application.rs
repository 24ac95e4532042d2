//! Prepares the restore of an application's backup.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::retained_volume;
use hepto_volume::command::{Command, OtherVolume, Plan, check_format_4, check_masters};
use hepto_volume::core::objects::destinations;
use hepto_volume::core::placement::World;
use hepto_volume::core::view::View;
use hepto_volume::model::{
    Assignment, ObjectRestore, RestorePoint, RestorePoints, Scope, VolumeId,
};
use hepto_volume::object::Object;
use hepto_volume::object_rules::Rules;
use hepto_volume::system::now;
use hepto_volume_objects::apply::Restore;
use hepto_volume_objects::discovery::Resources;
use hepto_volume_objects::exporter::{Outcome, export_now};
use hepto_volume_objects::live::Live;
use hepto_volume_objects::managers::Managers;
use hepto_volume_objects::members::{Graph, claim_title};
use hepto_volume_objects::remote::Remote;
use hepto_volume_objects::{Filter, Preview, secrets};

use crate::{
    Admin, ApplicationBackup, ObjectMode, all_nodes, api_error, databases, fast_target,
    restored_workloads,
};

/// Returns the node for a deleted claim: that of the existing claims, its own, or its backup's.
fn home<'a>(
    world: World,
    volume: &'a Assignment,
    existing: Option<&'a str>,
    point: &'a RestorePoint,
) -> &'a str {
    let is_usable = |node: &&str| {
        let object = world.view.cluster.nodes.get(*node);
        world.peers.is_reachable(node)
            && world.peers.disk_failure(node, &volume.volume).is_none()
            && object.is_some_and(|node| node.is_ready && !node.is_cordoned)
    };
    existing
        .into_iter()
        .chain([&*volume.primary])
        .find(is_usable)
        .unwrap_or(&point.node)
}

/// Describes the PersistentVolumes that have outlived these deleted claims.
fn released_volumes(view: &View, deleted: &[&Assignment]) -> Vec<String> {
    let descriptions = view.cluster.volumes.iter().filter_map(|(uid, local)| {
        let id = VolumeId::of_claim(uid);
        let claim = deleted
            .iter()
            .find(|assignment| assignment.id() == id)?
            .volume
            .name();
        let name = retained_volume(&local.manifest)?;
        Some(format!("{name} ({claim}, on {})", local.node.as_ref()?))
    });
    descriptions.collect()
}

impl Admin {
    /// Checks the restore of a backup, and returns what it would do. `to` gets the deleted claims.
    pub async fn prepare_restore(
        &self,
        application: &str,
        backup: &ApplicationBackup,
        mode: ObjectMode,
        to: Option<&str>,
    ) -> Result<(Plan, Preview), Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        let world = World {
            view,
            peers,
            now: now(),
        };
        let reverts = mode == ObjectMode::Revert;
        let volumes = view
            .assignments()
            .filter(|volume| backup.points.contains_key(&volume.id()));
        let (existing, deleted): (Vec<_>, Vec<_>) =
            volumes.partition(|volume| view.exists(volume.id()));
        // Later objects are better than none, but only for an application that is gone.
        let uses_export = !backup.is_export_later || (!reverts && existing.is_empty());
        let export = if uses_export {
            backup.export.as_ref()
        } else {
            None
        };
        if let Some(export) = export {
            databases::check_major_versions(&self.storage, view, export, &backup.points).await?;
        }
        let mut scope = backup.members.as_ref().map(|members| Scope {
            objects: Some(&members.own | &members.shared),
            reverted: members.own.clone(),
            restarted: members.own.clone(),
        });
        let mut is_reverting = reverts;
        // A restore that creates claims could not undo it.
        if !reverts && export.is_some() && deleted.is_empty() {
            // The operator of a database sets its passwords to those in the Secrets.
            let mut ordinary = existing.clone();
            ordinary.retain(|volume| view.member(volume.id()).is_none());
            let secrets = self
                .regenerated_secrets(application, backup, &ordinary)
                .await?;
            is_reverting = secrets.is_some();
            scope = secrets.or(scope);
        }
        let rules = Rules {
            is_reverting,
            scope: scope.as_ref(),
        };
        let mut preview = match export {
            Some(export) => {
                let claims: Vec<_> = deleted
                    .iter()
                    .filter_map(|assignment| assignment.volume.claim())
                    .collect();
                Restore::new(&self.storage, export, rules)
                    .await?
                    .preview(&claims)
                    .await?
            }
            None if reverts
                || (existing.is_empty() && !view.cluster.namespaces.contains_key(application)) =>
            {
                return Err(diagnostic!(E_OBJECTS_REFUSED::no_export, application));
            }
            None => Preview::default(),
        };
        preview.released_volumes = released_volumes(view, &deleted);
        let overwrites = !preview.reverted.is_empty() || !preview.deleted.is_empty();
        if reverts && overwrites && !deleted.is_empty() {
            let snapshot = format!("{:.8}", backup.points[&deleted[0].id()].snapshot);
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::partly_deleted,
                application,
                snapshot
            ));
        }
        let is_target_requested = to.is_some();
        let to = match export {
            Some(export) if to.is_none() && existing.is_empty() => {
                fast_target::find(&self.storage, world, export, &deleted, &backup.points).await
            }
            _ => to,
        };
        let mut plan: Option<Plan> = None;
        for command in commands(world, backup, &existing, &deleted, to)? {
            let mut next = Box::pin(self.prepare(command)).await?;
            if let Some(in_place) = plan {
                next.omissions = in_place.omissions;
                next.unready.extend(in_place.unready);
                next.replaced.extend(in_place.replaced);
                next.kept_replicas.extend(in_place.kept_replicas);
                next.instances.extend(in_place.instances);
            }
            plan = Some(next);
        }
        let mut plan = plan.ok_or_else(|| diagnostic!(E_VOLUME_FAILED::outdated))?;
        if !deleted.is_empty() {
            let scheduler = self.storage.scheduler().await.map_err(api_error)?;
            restored_workloads::check(world, scheduler, export, is_target_requested, &mut plan)?;
        }
        for volume in &deleted {
            plan.instances.extend(databases::restored_instances(
                view,
                export,
                rules,
                volume.id(),
            ));
        }
        if !plan.instances.is_empty() {
            check_format_4(world)?;
        }
        if let Some(members) = &backup.members {
            let title = |name: &str| claim_title(name.rsplit('/').next().unwrap_or_default());
            let kept = preview
                .kept
                .extract_if(.., |title| members.shared.contains(title));
            preview.shared = kept.collect();
            let is_neighbour = |other: &mut OtherVolume| !members.own.contains(&title(&other.name));
            let neighbours = plan.others.extract_if(.., is_neighbour);
            preview.neighbours = neighbours.map(|other| other.name).collect();
        }
        if preview.has_changes()
            && let Some(export) = backup.stored.clone()
        {
            check_masters(world)?;
            // A master of format 3 would also lift a suspension.
            if scope.is_some() || !preview.managers.is_empty() {
                check_format_4(world)?;
            }
            let expected = preview.expected.clone();
            plan.objects = Some(ObjectRestore {
                export,
                reverts: is_reverting,
                scope,
                safety: None,
                expected,
                skipped_kinds: preview.skipped_kinds.clone(),
            });
            plan.is_unchanged = false;
        }
        Ok((plan, preview))
    }

    /// Returns a scope that reverts the Secrets without which the data of earlier claims is unusable.
    async fn regenerated_secrets(
        &self,
        application: &str,
        backup: &ApplicationBackup,
        volumes: &[&Assignment],
    ) -> Result<Option<Scope>, Diagnostic> {
        let recreated = volumes
            .iter()
            .filter(|volume| backup.points[&volume.id()].source.is_some());
        let claims: BTreeSet<_> = recreated
            .filter_map(|assignment| assignment.volume.claim().map(claim_title))
            .collect();
        let saved = backup.export.as_ref().zip(backup.stored.as_ref());
        if claims.is_empty() {
            return Ok(None);
        }
        let Some((export, stored)) = saved else {
            return Ok(None);
        };
        let live = Live::current(&self.storage, application).await?;
        let resources = Resources::discover(&self.storage).await?;
        let managers = Managers::read(&self.storage, &resources, export).await?;
        let graph = Graph::new(export.objects.iter().chain(&live.objects));
        let mut secrets = secrets::regenerated(&graph, &claims, export, stored.id.since, &live);
        // Such a Secret is from Git, so a person has chosen its value.
        secrets.retain(|secret| !managers.corrects(secret));
        let mut reverted: BTreeSet<_> = secrets.into_iter().map(Object::title).collect();
        let names = claims.iter().filter_map(|title| title.split_once('/'));
        let applications = names.map(|(_, name)| graph.members(&Filter::Claim(name.into())));
        let own: BTreeSet<_> = applications.flat_map(|members| members.own).collect();
        reverted.retain(|title| graph.users(&[title.clone()].into()).is_subset(&own));
        let members = backup.members.as_ref();
        Ok((!reverted.is_empty()).then(|| Scope {
            objects: members.map(|members| &members.own | &members.shared),
            restarted: graph.users(&reverted),
            reverted,
        }))
    }

    /// Fails if a controller has undone the rollback that the plan has made, or is about to.
    pub async fn verify_rollback(&self, plan: &Plan, preview: &Preview) -> Result<(), Diagnostic> {
        let Some(objects) = plan
            .objects
            .as_ref()
            .filter(|object| Rules::of(object).is_rollback())
        else {
            return Ok(());
        };
        let export = self
            .remote(&plan.application)?
            .read(&objects.export)
            .await?;
        let restore = Restore::new(&self.storage, &export, Rules::of(objects)).await?;
        restore.verify(preview).await
    }

    /// Describes the addresses and ports that the restored Services have lost, beyond the prediction.
    pub async fn lost_addresses(
        &self,
        plan: &Plan,
        preview: &Preview,
    ) -> Result<Vec<String>, Diagnostic> {
        let written = preview.created.iter().chain(&preview.reverted);
        let services: Vec<_> = written
            .filter(|title| title.starts_with("Service/"))
            .collect();
        let (Some(objects), false) = (&plan.objects, services.is_empty()) else {
            return Ok(Vec::new());
        };
        let export = self
            .remote(&plan.application)?
            .read(&objects.export)
            .await?;
        let restore = Restore::new(&self.storage, &export, Rules::of(objects)).await?;
        let mut losses = restore.lost_addresses(&services).await?;
        losses.retain(|loss| !preview.losses.contains(loss));
        Ok(losses)
    }

    /// Exports the objects as they are now, for the backups that the operation takes. Returns why a
    /// backup node does not have them. It fails only if the operation would overwrite them.
    pub async fn export_before(&self, plan: &mut Plan) -> Result<Option<Diagnostic>, Diagnostic> {
        let view = &self.view().await?;
        let application = &plan.application;
        let nodes = view
            .records
            .get(application)
            .into_iter()
            .flat_map(|record| record.assignments());
        let nodes = nodes
            .flat_map(|volume| &volume.backup_nodes)
            .filter(|node| view.is_ready(node));
        let peers = &self.reports(nodes.map(String::as_str).collect()).await;
        let holders = destinations(
            World {
                view,
                peers,
                now: now(),
            },
            application,
        );
        let has_volumes = view
            .found
            .values()
            .any(|found| found.volume.application() == *application);
        let reverting = plan
            .objects
            .as_mut()
            .filter(|objects| objects.reverts && has_volumes);
        if (holders.is_empty() || !has_volumes) && reverting.is_none() {
            return Ok(None);
        }
        let outcome =
            async { export_now(&self.storage, self.remote(application)?, &holders).await }.await;
        let Some(objects) = reverting else {
            return Ok(outcome.map_or_else(Some, |outcome| outcome.error));
        };
        let Outcome { stored, error } = outcome?;
        if stored.nodes.is_empty() {
            return Err(
                error.unwrap_or_else(|| diagnostic!(E_OBJECTS_EXPORT::no_node, application))
            );
        }
        objects.safety = Some(stored);
        Ok(error)
    }

    pub(super) fn remote<'a>(&'a self, application: &'a str) -> Result<Remote<'a>, Diagnostic> {
        Ok(Remote {
            members: &self.members,
            keys: self.keys()?,
            application,
        })
    }
}

/// Returns the commands to check. The last one includes the other.
fn commands(
    world: World,
    backup: &ApplicationBackup,
    existing: &[&Assignment],
    deleted: &[&Assignment],
    to: Option<&str>,
) -> Result<Vec<Command>, Diagnostic> {
    let Some(application) = existing
        .iter()
        .chain(deleted)
        .next()
        .map(|first| first.volume.application())
    else {
        return Ok(Vec::new());
    };
    let points = |volumes: &[&Assignment]| -> RestorePoints {
        volumes
            .iter()
            .map(|volume| (volume.id(), backup.points[&volume.id()].clone()))
            .collect()
    };
    // Replicas of a database must not end up in one home.
    let primaries: BTreeSet<_> = existing.iter().map(|volume| &*volume.primary).collect();
    let common = if primaries.len() == 1 {
        primaries.first().copied()
    } else {
        None
    };
    let mut nodes = BTreeMap::new();
    for assignment in deleted {
        let id = assignment.id();
        let point = &backup.points[&id];
        nodes.insert(
            id,
            to.unwrap_or_else(|| home(world, assignment, common, point))
                .to_owned(),
        );
    }
    if to.is_some() && deleted.is_empty() {
        return Err(diagnostic!(E_OBJECTS_REFUSED::nothing_deleted, application));
    }
    let restore = (!existing.is_empty()).then(|| Command::Restore {
        name: application.clone(),
        points: points(existing),
        path: None,
        into: None,
    });
    let undelete = (!deleted.is_empty()).then(|| Command::Undelete {
        name: application,
        points: points(deleted),
        nodes,
        in_place: points(existing),
    });
    Ok(restore.into_iter().chain(undelete).collect())
}
