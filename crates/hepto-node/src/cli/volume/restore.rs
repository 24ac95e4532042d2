//! Turns the arguments of `volume restore` into volumes and snapshots.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::admin::Command;
use hepto_volume::history::{self as backups, Selection};
use hepto_volume::model::{RestorePoint, RestorePoints};

use super::args::RestoreArgs;
use super::session::Session;
use super::{history, names};
use crate::status::{VolumeState, VolumeStatus, VolumesStatus};

/// Returns the command, and the backups that it uses.
pub fn resolve(session: &Session, args: &RestoreArgs) -> anyhow::Result<(Command, Selection)> {
    let status = session.volumes()?;
    let volumes = volumes(&status, args)?;
    let (mut histories, mut unreachable) = (Vec::new(), Vec::new());
    for volume in &volumes {
        let mut history = session.history(volume)?;
        unreachable.push(history.unreachable.pop());
        histories.push((volume.name.clone(), history.snapshots));
    }
    let selector = history::selector(args.at.as_ref(), args.snapshot.as_deref());
    let selection = backups::select(&histories, &selector)?;
    let mut points = RestorePoints::new();
    for ((volume, point), unreachable) in volumes.iter().zip(&selection.points).zip(unreachable) {
        if let Some((node, snapshot)) = point {
            points.insert(volume.id.parse()?, RestorePoint::new(node, &snapshot.id));
        } else if let Some(node) = unreachable {
            // It may have the backup without which this volume would be left out.
            return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node).into());
        }
    }
    let own_prefix = format!("{}/", volumes[0].namespace());
    let into = args.into.as_deref();
    let command = Command::Restore {
        name: names::selector(volumes[0]),
        points,
        path: args.path.clone(),
        into: into.map(|claim| claim.strip_prefix(&own_prefix).unwrap_or(claim).into()),
    };
    Ok((command, selection))
}

/// Returns the named volume, or those of the namespace that exist and have backups. Never empty.
fn volumes<'a>(
    status: &'a VolumesStatus,
    args: &RestoreArgs,
) -> Result<Vec<&'a VolumeStatus>, Diagnostic> {
    let application = names::group(status, &args.volume)?;
    if let Ok(volume) = names::volume(status, &application) {
        return Ok(vec![volume]);
    }
    let all = status
        .volumes
        .iter()
        .filter(|volume| volume.namespace() == application);
    let all: Vec<_> = all.collect();
    if all.len() == 1 {
        return Ok(all);
    }
    if args.path.is_some() || args.into.is_some() {
        let volumes = Vec::from_iter(all.iter().map(|volume| &*volume.name)).join(", ");
        return Err(diagnostic!(
            E_VOLUME_REFUSED::several_volumes,
            application,
            volumes
        ));
    }
    let mut volumes = all.clone();
    volumes.retain(|volume| !matches!(volume.state, VolumeState::Deleted | VolumeState::Excluded));
    let mut deleted = all
        .iter()
        .filter(|volume| volume.state == VolumeState::Deleted);
    if volumes.is_empty() {
        return Err(match deleted.next() {
            Some(first) => diagnostic!(E_VOLUME_REFUSED::deleted, volume = first.name),
            None => diagnostic!(E_VOLUME_REFUSED::no_backup_node, volume = application),
        });
    }
    for VolumeStatus { name, id, .. } in deleted {
        eprintln!(
            "The deleted claim {name} is left out. To restore it: hepto-node volume restore {id} --into CLAIM"
        );
    }
    Ok(volumes)
}
