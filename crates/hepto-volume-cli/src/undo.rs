//! The commands that undo a restore: one restores its safety backup, and others delete what it has
//! created.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hepto_base::shell;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_volume::command::{Command, Plan};
use hepto_volume::history::Point;
use hepto_volume::model::{OperationKind, SnapshotKind, TaskId};
use hepto_volume_objects::{CreatedObject, Preview};
use hepto_volume_operations::{CommandLine, History};

use crate::args::RestoreArgs;
use crate::session::Session;
use crate::suggestions::{self, option};

/// With the ID of a restore, it stands for a safety backup whose own ID was not known yet.
pub const REFERENCE_PREFIX: &str = "before:";

/// Snapshots by the names of their volumes.
type Snapshots = BTreeMap<String, String>;

/// How to undo a restore.
#[derive(Debug, Default)]
pub struct Undo {
    commands: Vec<String>,
    notes: Vec<String>,
}

impl Undo {
    /// Returns a line for a shell, or `None` if there is nothing to undo.
    pub fn command(&self) -> Option<String> {
        (!self.commands.is_empty()).then(|| self.commands.join(" && "))
    }

    /// Prints the notes and the command on stderr.
    pub fn print(&self) {
        for note in &self.notes {
            eprintln!("{note}");
        }
        if let Some(command) = self.command() {
            eprintln!("To undo this restore: {command}");
        }
    }
}

/// A restore that was submitted.
pub struct Submitted<'a> {
    pub session: &'a Session,
    pub args: &'a RestoreArgs,
    /// The volume that the arguments name, unless they name a namespace.
    pub volume: Option<&'a str>,
    pub plan: &'a Plan,
    pub objects: &'a Preview,
    pub id: TaskId,
}

impl Submitted<'_> {
    /// The result is empty if the restore has failed and left nothing behind.
    pub fn undo(&self, error: Option<&Diagnostic>) -> Undo {
        let mut undo = Undo::default();
        if let Err(error) = self.build(error, &mut undo) {
            undo.notes.push(format!(
                "Cannot determine how to undo this restore: {}. `hepto-node volume history` lists its safety backup.", error.message()
            ));
        }
        undo
    }

    fn build(&self, error: Option<&Diagnostic>, undo: &mut Undo) -> Result<(), Diagnostic> {
        let Submitted { session, plan, .. } = *self;
        let is_running = self.args.operation.no_wait
            || error.is_some_and(|error| error.exit() == Exit::Interrupted);
        let mut snapshots = Snapshots::new();
        if !is_running {
            snapshots = session.run(session.admin.safety_snapshots(&plan.application, self.id))?;
        }
        let has_failed = error.is_some() && !is_running;
        if snapshots.is_empty() && !has_failed {
            snapshots = self.unrecorded_snapshots(is_running)?;
        }
        if !plan.missing.is_empty() && !has_failed && plan.restore_in_place().is_some() {
            undo.notes.push(format!("These directories were missing or replaced, so there is no earlier state to return to: {}.", plan.missing.join(", ")));
        }
        self.add_restore(&snapshots, undo)?;
        let has_created = !has_failed
            || match plan.kind {
                OperationKind::Restore { .. } => !snapshots.is_empty(),
                _ => self.has_created_claims()?,
            };
        if has_created {
            self.add_deletions(undo);
        }
        if hepto_access::command::caller().is_some() && !undo.commands.is_empty() {
            undo.notes.push("To undo it from this computer, set HEPTO_REMOTE and KUBECONFIG to your kubeconfig.".into());
        }
        Ok(())
    }

    /// The volumes of a restore have its ID in their names.
    fn has_created_claims(&self) -> Result<bool, Diagnostic> {
        let view = self.session.run(self.session.admin.view())?;
        let mut names = view
            .claims
            .values()
            .filter_map(|claim| claim.volume_name.as_ref());
        Ok(names.any(|name| name.contains(&self.id.to_string())))
    }

    /// For a restore in progress, or one whose leader runs an earlier release.
    fn unrecorded_snapshots(&self, is_running: bool) -> Result<Snapshots, Diagnostic> {
        let session = self.session;
        let mut snapshots = Snapshots::new();
        let Some(Command::Restore { points, .. }) = self.plan.restore_in_place() else {
            return Ok(snapshots);
        };
        let view = session.run(session.admin.view())?;
        for assignment in view.assignments() {
            let name = assignment.volume.name();
            if !points.contains_key(&assignment.id()) || self.plan.missing.contains(&name) {
                continue;
            }
            if is_running {
                snapshots.insert(name, format!("{REFERENCE_PREFIX}{}", self.id));
                continue;
            }
            let history = session.run(session.admin.history(&assignment.id().to_string()))?;
            let mut all = history.snapshots.into_iter().map(|(_, snapshot)| snapshot);
            let newest = all.find(|snapshot| snapshot.kind == SnapshotKind::Safety);
            snapshots.extend(newest.map(|snapshot| (name, snapshot.id)));
        }
        Ok(snapshots)
    }

    fn overwrites_objects(&self) -> bool {
        let is_reverting = self
            .plan
            .objects
            .as_ref()
            .is_some_and(|objects| objects.reverts);
        is_reverting && !(self.objects.reverted.is_empty() && self.objects.deleted.is_empty())
    }

    fn add_restore(&self, snapshots: &Snapshots, undo: &mut Undo) -> Result<(), Diagnostic> {
        let Submitted {
            session,
            args,
            plan,
            ..
        } = *self;
        let named = self.volume.and_then(|name| snapshots.get_key_value(name));
        let Some((volume, id)) = named.or(snapshots.first_key_value()) else {
            return Ok(());
        };
        let is_reference = referenced_restore(id).is_some();
        let namespace = match plan.application.strip_prefix("node.") {
            Some(node) => format!("{node}:"),
            None => plan.application.clone(),
        };
        let mut line = CommandLine::default();
        if let OperationKind::Restore {
            path: Some(path), ..
        } = &plan.kind
        {
            let mut existing = Some(path.clone());
            if !is_reference {
                let history = session.run(session.admin.history(volume))?;
                let point = history
                    .snapshots
                    .iter()
                    .find(|(_, snapshot)| snapshot.id == *id);
                let point =
                    point.ok_or_else(|| diagnostic!(E_VOLUME_NO_SNAPSHOT::unknown, volume, id))?;
                existing = existing_ancestor(session, &history, point, path)?;
            }
            if existing.as_ref() != Some(path) {
                undo.notes.push(format!("{} did not exist before. You can delete it yourself; the undo also reverts later changes in the directory that contains it.", path.display()));
            }
            line.options
                .extend(existing.map(|path| option("path", path)));
        } else if self.overwrites_objects() {
            line.options += " --objects";
            line.namespace = self
                .volume
                .is_none()
                .then(|| suggestions::namespace(&namespace, args));
        } else {
            line.options += " --no-objects";
            line.namespace = (snapshots.len() > 1).then_some(namespace);
        }
        if args.force {
            line.options += " --force";
        }
        line.options += &suggestions::environment(&args.operation);
        let id = if is_reference {
            id.clone()
        } else {
            format!("{id:.12}")
        };
        undo.commands
            .push(line.format(volume, &option("snapshot", id)));
        if !plan.unready.is_empty() {
            undo.notes.push(format!(
                "Pods were failing before this restore. If they fail after the undo, it is rolled back, unless `hepto-node volume cancel {}` ends the wait for them.", plan.application
            ));
        }
        Ok(())
    }

    fn add_deletions(&self, undo: &mut Undo) {
        let application = &self.plan.application;
        let mut created = self.objects.created_objects.clone();
        if self.overwrites_objects() && !undo.commands.is_empty() {
            created.retain(|object| object.survives_rollback);
        }
        let claims = match &self.plan.kind {
            OperationKind::RestoreInto { claim, .. } => std::slice::from_ref(claim),
            OperationKind::RestoreClaims { .. } => &self.plan.volumes[..],
            _ => &[],
        };
        created.extend(claims.iter().map(|name| CreatedObject {
            namespace: application.clone(),
            resource: format!(
                "persistentvolumeclaim/{}",
                name.rsplit('/').next().unwrap_or_default()
            ),
            ..CreatedObject::default()
        }));
        if created
            .iter()
            .any(|object| object.resource.starts_with("persistentvolumeclaim/"))
        {
            undo.notes.push(
                "The undo DELETES the new claims, with whatever is written to them from now on."
                    .into(),
            );
        }
        for object in created.extract_if(.., |object| object.holds_claim) {
            undo.notes.push(format!(
                "The undo keeps {}, because deleting it could delete older claims.",
                object.resource
            ));
        }
        let kubectl = match hepto_access::command::caller() {
            Some(_) => "kubectl".to_owned(),
            None => format!(
                "hepto-node kubectl{}",
                suggestions::target(&self.args.operation.common.target)
            ),
        };
        let is_namespace_new = self
            .objects
            .created
            .contains(&format!("Namespace/{application}"));
        let deletions = deletions(&created, is_namespace_new.then_some(application.as_str()));
        let deletions = deletions
            .iter()
            .map(|arguments| format!("{kubectl} delete {arguments} --ignore-not-found"));
        // A new workload must not start on the earlier data, but an existing one may need a new Secret to start.
        let has_new_workload = self
            .objects
            .expected
            .keys()
            .any(|title| self.objects.created.contains(title));
        let position = if has_new_workload {
            0
        } else {
            undo.commands.len()
        };
        undo.commands.splice(position..position, deletions);
    }
}

/// Returns the arguments of each `kubectl delete`.
fn deletions(created: &[CreatedObject], new_namespace: Option<&str>) -> Vec<String> {
    let mut by_namespace = BTreeMap::<&str, BTreeSet<String>>::new();
    for object in created {
        if Some(object.namespace.as_str()) != new_namespace {
            by_namespace
                .entry(&object.namespace)
                .or_default()
                .insert(shell::quote(Path::new(&object.resource)));
        }
    }
    let mut commands = Vec::new();
    for (namespace, resources) in by_namespace {
        let resources: Vec<_> = resources.into_iter().collect();
        let arguments = format!("--namespace {namespace} {}", resources.join(" "));
        // The deletion of a claim waits for its pods, which a chart in `kube-system` has installed.
        let position = if namespace == "kube-system" {
            0
        } else {
            commands.len()
        };
        commands.insert(position, arguments);
    }
    commands.extend(new_namespace.map(|name| format!("namespace {name}")));
    commands
}

/// Returns the restore whose safety backup a value of `--snapshot` stands for, if any.
pub fn referenced_restore(snapshot: &str) -> Option<TaskId> {
    let digits = snapshot.strip_prefix(REFERENCE_PREFIX)?;
    u64::from_str_radix(digits, 16).ok().map(TaskId)
}

/// Returns the path or its closest ancestor that the snapshot has, or `None` for the volume's root.
/// Restoring that removes a path that the snapshot lacks.
pub fn existing_ancestor(
    session: &Session,
    history: &History,
    point: &Point,
    path: &Path,
) -> Result<Option<PathBuf>, Diagnostic> {
    let backup = session
        .admin
        .open_backup(&history.name, history.volume_of(&point.1), point)?;
    for ancestor in path
        .ancestors()
        .take_while(|ancestor| !ancestor.as_os_str().is_empty())
    {
        match backup.list(ancestor, false, &mut |_, _| Ok(())) {
            Ok(_) => return Ok(Some(ancestor.to_owned())),
            Err(error) if error.code() == Code::E_BACKUP_PATH => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_is_deleted_first_and_a_new_namespace_as_a_whole() {
        let created = [
            ("blog", "secret/a"),
            ("blog", "role/a b"),
            ("kube-system", "helmchart/blog"),
        ]
        .map(|(namespace, resource)| CreatedObject {
            namespace: namespace.into(),
            resource: resource.into(),
            ..CreatedObject::default()
        });
        let chart = "--namespace kube-system helmchart/blog";
        assert_eq!(
            deletions(&created, None),
            [chart, "--namespace blog 'role/a b' secret/a"]
        );
        assert_eq!(deletions(&created, Some("blog")), [chart, "namespace blog"]);
    }
}
