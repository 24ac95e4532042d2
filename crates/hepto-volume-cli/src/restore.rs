//! `volume restore`: turns the arguments into a checked plan, and runs it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_status::format::rfc3339;
use hepto_status::{VolumeState, VolumeStatus, VolumesStatus};
use hepto_volume::command::{Command, Plan};
use hepto_volume::history as backups;
use hepto_volume::history::{Selection, Selector};
use hepto_volume::model::RestorePoint;
use hepto_volume_objects::{Filter, Preview};
use hepto_volume_operations::{BackupRequest, Choice, History, ObjectMode};

use crate::args::{OperationArgs, RestoreArgs};
use crate::progress::Progress;
use crate::session::Session;
use crate::{RestoreContext, confirm, history, names, suggestions, undo};

/// How long a recreated claim may take to get its volume.
const BINDING_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

struct Restore<'a> {
    session: &'a Session,
    args: &'a RestoreArgs,
    /// A snapshot of the backup that an earlier attempt has selected.
    selected: Option<String>,
    /// The volume that the arguments name, unless they name a namespace.
    volume: Option<String>,
    /// Why the selected backup may not be the one that the person means.
    doubt: Option<String>,
}

/// Runs the command. If a controller recreates a claim meanwhile, the same backup goes into that.
pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let mut restore = Restore {
        session: &crate::open(&args.operation.common)?,
        args,
        selected: None,
        volume: None,
        doubt: None,
    };
    let mut waiting_since = None;
    loop {
        let result = restore.attempt();
        let error = result
            .as_ref()
            .err()
            .and_then(|error| error.downcast_ref::<Diagnostic>());
        let Some(error) = error.filter(|error| error.code() == Code::E_VOLUME_RECREATED) else {
            return result;
        };
        if waiting_since.is_none() {
            eprintln!("{}; retrying with the new claim", error.message());
        }
        if waiting_since.get_or_insert_with(Instant::now).elapsed() > BINDING_TIMEOUT {
            return result;
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

impl Restore<'_> {
    fn attempt(&mut self) -> anyhow::Result<ExitCode> {
        let args = self.args;
        let (plan, objects) = self.prepare()?;
        // A new claim replaces nothing and stops nothing.
        let options = OperationArgs {
            yes: args.operation.yes || args.into.is_some(),
            ..args.operation.clone()
        };
        let description = confirm::restore(&plan, &objects);
        let context = RestoreContext {
            args,
            volume: self.volume.as_deref(),
            doubt: self.doubt.as_deref(),
        };
        crate::start(
            self.session,
            plan,
            Some(description),
            &objects,
            &options,
            Some(context),
        )
    }

    /// Prints which backup is used, since a refusal needs that too, and checks the restore.
    fn prepare(&mut self) -> Result<(Plan, Preview), Diagnostic> {
        let args = self.args;
        let status = self.session.volumes()?;
        let name = names::group(&status, &args.volume)?;
        let selector = self.selector(&status, &name)?;
        let Some(volume) = single_volume(&status, &name, args, &selector)? else {
            let filter = args.selector.clone().map(Filter::Labels);
            return self.prepare_application(&name, filter, &selector);
        };
        self.volume = Some(volume.name.clone());
        let is_host_directory = volume.namespace().ends_with(':');
        let claim = if is_host_directory {
            None
        } else {
            volume.name.split_once('/')
        };
        let has_objects = claim.is_some() && volume.state != VolumeState::Excluded;
        if args.selector.is_some() || (!has_objects && (args.objects || args.to.is_some())) {
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::single_volume,
                volume = volume.name
            ));
        }
        let history = self.session.history(volume, &args.volume)?;
        let is_partial = args.path.is_some() || args.into.is_some();
        // The claim of any instance stands for its database.
        if let Some((namespace, claim)) = claim
            && has_objects
            && !is_partial
            && history.database.is_some()
        {
            return self.prepare_application(
                namespace,
                Some(Filter::Claim(claim.into())),
                &selector,
            );
        }
        if selector == Selector::BeforeDeletion
            && history.present.is_some()
            && !history.has_predecessor()
        {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::not_recreated,
                application = volume.name
            ));
        }
        let selection = backups::select(&[history.candidates(&selector)], &selector);
        let choice = Choice {
            histories: &[&history],
            points: selection
                .as_ref()
                .map_or(&[][..], |selection| &selection.points[..]),
            selector: &selector,
            command: &suggestions::restore(args),
            has_intact_claims: true,
        };
        choice.check()?;
        self.doubt = choice.check_requested(args.objects)?;
        let selection = selection?;
        let (_, snapshot) = selection.points[0]
            .as_ref()
            .expect("a selection has a snapshot");
        let is_earlier = history.present != Some(history.volume_of(snapshot));
        let restores_objects =
            has_objects && !is_partial && (is_earlier || args.objects || args.to.is_some());
        let (namespace, claim) = match claim {
            Some(claim) if restores_objects => claim,
            _ => {
                let prepared = self.prepare_volume(&history, &selection)?;
                return Ok((prepared, Preview::default()));
            }
        };
        // An ID means this volume, whichever claims have had its name.
        let selector = match args.volume.trim_end_matches('/') == volume.id {
            true => Selector::Id(snapshot.id.clone()),
            false => selector,
        };
        self.prepare_application(namespace, Some(Filter::Claim(claim.into())), &selector)
    }

    fn selector(&self, status: &VolumesStatus, name: &str) -> Result<Selector, Diagnostic> {
        let Restore { session, args, .. } = *self;
        if let Some(id) = args.snapshot.as_deref().and_then(undo::referenced_restore) {
            let application = names::application(status, name)?;
            let snapshots = session.run(session.admin.safety_snapshots(&application, id))?;
            let snapshot = snapshots.get(name).or(snapshots.values().next());
            return snapshot
                .cloned()
                .map(Selector::Id)
                .ok_or_else(|| diagnostic!(E_VOLUME_NO_SNAPSHOT::no_safety, application));
        }
        Ok(match &self.selected {
            None if args.before_deletion => Selector::BeforeDeletion,
            None => history::selector(args.at.as_ref(), args.snapshot.as_deref()),
            Some(id) => Selector::Id(id.clone()),
        })
    }

    fn prepare_volume(&self, history: &History, selection: &Selection) -> Result<Plan, Diagnostic> {
        eprintln!("{}", history::describe(selection));
        let point = selection.points[0]
            .as_ref()
            .expect("a selection has a snapshot");
        let undone = self
            .args
            .snapshot
            .as_deref()
            .and_then(undo::referenced_restore);
        let path = match &self.args.path {
            Some(path) if undone.is_some() => {
                undo::existing_ancestor(self.session, history, point, path)?
            }
            path => path.clone(),
        };
        let (node, snapshot) = point;
        let (id, point) = match self.args.into {
            Some(_) => (
                history.volume_of(snapshot),
                RestorePoint::new(node, &snapshot.id),
            ),
            None => history.restore_point(point),
        };
        let namespace = history.name.split('/').next().unwrap_or_default();
        let own_prefix = format!("{namespace}/");
        let into = self.args.into.as_deref();
        self.session.prepare(Command::Restore {
            name: match history.present == Some(id) {
                true => history.name.clone(),
                false => id.to_string(),
            },
            points: [(id, point)].into(),
            path,
            into: into.map(|claim| claim.strip_prefix(&own_prefix).unwrap_or(claim).into()),
        })
    }

    fn prepare_application(
        &mut self,
        name: &str,
        filter: Option<Filter>,
        selector: &Selector,
    ) -> Result<(Plan, Preview), Diagnostic> {
        let Restore { session, args, .. } = *self;
        let to = args.to.as_deref();
        to.map_or(Ok(()), |node| names::node(&session.nodes, node))?;
        let application = &name
            .strip_suffix(':')
            .map_or(name.into(), |node| format!("node.{node}"));
        let mode = if args.objects {
            ObjectMode::Revert
        } else if args.no_objects || application != name {
            ObjectMode::Skip
        } else {
            ObjectMode::Missing
        };
        let mut command = suggestions::restore(args);
        if self.volume.is_none() {
            command.namespace = Some(suggestions::namespace(name, args));
        }
        let backup = session.run(session.admin.select_backup(BackupRequest {
            application,
            filter: filter.as_ref(),
            selector,
            mode,
            restore: Some(&command),
            force: args.force,
        }))?;
        self.doubt = backup.warning.clone().or(self.doubt.take());
        // Other selectors lead to the same backups again, whatever was recreated meanwhile.
        if *selector == Selector::Newest {
            self.selected = backup
                .points
                .values()
                .next()
                .map(|point| point.snapshot.clone());
        }
        for node in &backup.unreachable {
            eprintln!("warning: {node} does not respond, so its backups are missing");
        }
        eprintln!("{}", history::describe(&backup.selection));
        match backup
            .stored
            .as_ref()
            .map(|export| rfc3339(export.id.since))
        {
            Some(time) if backup.is_export_later => {
                eprintln!(
                    "This backup precedes the first copy of the objects, which is from {time}."
                )
            }
            Some(time) => eprintln!("Its objects last changed at {time}."),
            None if mode == ObjectMode::Missing => eprintln!("This backup has no objects."),
            None => {}
        }
        for (claim, newest) in &backup.left_out {
            eprintln!(
                "The deleted claim {claim} is left out. To return its application to its last backup, of {}: hepto-node volume restore {claim}",
                rfc3339(newest.time)
            );
        }
        let mut display = Progress::default();
        display.update("checking the restore", None);
        let (plan, preview) = session.run(session.admin.prepare_restore(
            application,
            &backup,
            mode,
            to,
        ))?;
        if args.objects && *selector == Selector::Newest && !preview.has_changes() {
            let text = "The objects already equal the newest backup, so no upgrade is undone. To undo one, select a backup from before it with --at or --snapshot.";
            self.doubt.get_or_insert_with(|| text.into());
        }
        Ok((plan, preview))
    }
}

/// Returns `None` if the arguments mean a whole namespace.
fn single_volume<'a>(
    status: &'a VolumesStatus,
    name: &str,
    args: &RestoreArgs,
    selector: &Selector,
) -> Result<Option<&'a VolumeStatus>, Diagnostic> {
    if let Ok(volume) = names::volume(status, name) {
        return Ok(Some(volume));
    }
    let volumes = status
        .volumes
        .iter()
        .filter(|volume| volume.namespace() == name);
    let mut all: Vec<_> = volumes.collect();
    // The volume that has a name now precedes the deleted ones.
    all.dedup_by(|next, first| next.name == first.name);
    let is_partial = args.path.is_some() || args.into.is_some();
    match all[..] {
        [only] if is_partial || only.state == VolumeState::Excluded => Ok(Some(only)),
        _ if is_partial => {
            let volumes = all
                .iter()
                .map(|volume| &*volume.name)
                .collect::<Vec<_>>()
                .join(", ");
            let command = suggestions::restore(args);
            let selection = suggestions::selection(selector);
            let mut candidates = String::new();
            for volume in &all {
                candidates += &format!("\n  {}", command.format(&volume.name, &selection));
            }
            Err(diagnostic!(
                E_VOLUME_REFUSED::several_volumes,
                candidates,
                application = name,
                volumes
            ))
        }
        _ => Ok(None),
    }
}
