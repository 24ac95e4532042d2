//! Turns the arguments of `volume restore` into a checked plan.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::admin::{Command, ObjectMode, Plan};
use hepto_volume::history::{self as backups, Selector};
use hepto_volume::model::RestorePoint;
use hepto_volume::objects::Preview;

use super::args::RestoreArgs;
use super::progress::Progress;
use super::session::Session;
use super::{history, names};
use crate::status::format::rfc3339;
use crate::status::{VolumeState, VolumeStatus, VolumesStatus};

/// Prints which backup is used, since a refusal needs that too, and checks the restore.
pub fn prepare(session: &Session, args: &RestoreArgs) -> anyhow::Result<(Plan, Preview)> {
    let status = session.volumes()?;
    let name = names::group(&status, &args.volume)?;
    let selector = history::selector(args.at.as_ref(), args.snapshot.as_deref());
    let Some(volume) = single_volume(&status, &name, args)? else {
        return Ok(prepare_application(session, &name, &selector, args)?);
    };
    if args.objects || args.to.is_some() {
        return Err(diagnostic!(E_OBJECTS_REFUSED::single_volume, volume = volume.name).into());
    }
    let histories = [(volume.name.clone(), session.history(volume)?.snapshots)];
    let (selection, id) = (backups::select(&histories, &selector)?, volume.id.parse()?);
    eprintln!("{}", history::describe(&selection));
    let points = selection.points.iter().flatten();
    let own_prefix = format!("{}/", volume.namespace());
    let into = args.into.as_deref();
    let command = Command::Restore {
        name: names::selector(volume),
        points: points
            .map(|(node, snapshot)| (id, RestorePoint::new(node, &snapshot.id)))
            .collect(),
        path: args.path.clone(),
        into: into.map(|claim| claim.strip_prefix(&own_prefix).unwrap_or(claim).into()),
    };
    Ok((session.prepare(command)?, Preview::default()))
}

/// Returns `None` if the arguments mean a whole application.
fn single_volume<'a>(
    status: &'a VolumesStatus,
    name: &str,
    args: &RestoreArgs,
) -> Result<Option<&'a VolumeStatus>, Diagnostic> {
    if let Ok(volume) = names::volume(status, name) {
        return Ok(Some(volume));
    }
    let all = Vec::from_iter(
        status
            .volumes
            .iter()
            .filter(|volume| volume.namespace() == name),
    );
    let is_partial = args.path.is_some() || args.into.is_some();
    match all[..] {
        [only] if is_partial || only.state == VolumeState::Excluded => Ok(Some(only)),
        _ if is_partial => {
            let volumes = Vec::from_iter(all.iter().map(|volume| &*volume.name)).join(", ");
            Err(diagnostic!(
                E_VOLUME_REFUSED::several_volumes,
                application = name,
                volumes
            ))
        }
        _ => Ok(None),
    }
}

fn prepare_application(
    session: &Session,
    name: &str,
    selector: &Selector,
    args: &RestoreArgs,
) -> Result<(Plan, Preview), Diagnostic> {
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
    let backup = session.run(session.admin.select_backup(application, selector, mode))?;
    for node in &backup.unreachable {
        eprintln!("warning: {node} does not respond, so its snapshots are missing");
    }
    eprintln!("{}", history::describe(&backup.selection));
    match backup
        .stored
        .as_ref()
        .map(|export| rfc3339(export.id.since.0))
    {
        Some(time) if backup.is_export_later => {
            eprintln!("This backup precedes the first copy of the objects, which is from {time}.")
        }
        Some(time) => eprintln!("Its objects last changed at {time}."),
        None if mode == ObjectMode::Missing => eprintln!("This backup has no objects."),
        None => {}
    }
    for (claim, newest) in &backup.left_out {
        eprintln!(
            "The deleted claim {claim} is left out. To return to its last backup, of {}: hepto-node volume restore {name} --snapshot {:.8}",
            rfc3339(newest.time.0),
            newest.id
        );
    }
    let mut display = Progress::default();
    display.update("checking the restore", None);
    session.run(
        session
            .admin
            .prepare_restore(application, &backup, mode, to),
    )
}

/// Returns what the restore leaves undone about the objects.
pub fn warnings(objects: &Preview, reverts: bool) -> Vec<String> {
    let kept = if reverts {
        "These objects are newer than the backup and stay, because deleting them could delete data"
    } else {
        "These objects differ from the backup and stay as they are (--objects reverts them)"
    };
    super::confirm::lists(&[
        (kept, &objects.kept),
        (
            "These claims have no data in the backup, and are created EMPTY",
            &objects.empty_claims,
        ),
        (
            "These objects are NOT restored, because the cluster does not serve their kinds now. Install or repair their operator before you restore, or apply their manifests afterwards",
            &objects.skipped,
        ),
        (
            "These cluster-wide objects do not exist, so pods may not start or may lack permissions. To create them, apply the application's manifests or run `helm upgrade`",
            &objects.unresolved,
        ),
        (
            "These Jobs had finished and are not run again. If a pod waits for one, apply the application's manifests or run `helm upgrade`",
            &objects.finished_jobs,
        ),
        (
            "Helm was changing these releases during the backup. Their unfinished revision is dropped, but some objects may be from it; run `helm upgrade --install`",
            &objects.pending_releases,
        ),
        (
            "These kinds could not be listed during the backup, so their objects may be outdated or missing",
            &objects.unreadable_kinds,
        ),
        (
            "These released PersistentVolumes still have the data of the deleted claims, which may be NEWER than the backup. They stay as they are",
            &objects.released_volumes,
        ),
    ])
}
