//! Reports whether the result of `volume backup` is a live copy.

use hepto_diagnostic::diagnostic;
use hepto_status::VolumeState;
use hepto_volume::command::Plan;

use crate::session::Session;

/// Returns whether the newest backups of the volumes are crash-consistent, and warns about the others.
pub fn check(session: &Session, plan: &Plan, warnings: &mut Vec<String>) -> Option<bool> {
    let mut volumes = match session.volumes() {
        Ok(status) => status.volumes,
        Err(error) => {
            let error = error.message();
            warnings.push(format!(
                "Cannot check whether the backup is a live copy: {error}."
            ));
            return None;
        }
    };
    // A deleted claim may have the same name.
    volumes.retain(|status| {
        plan.volumes.contains(&status.name) && status.state != VolumeState::Deleted
    });
    let mut is_consistent = true;
    for status in &volumes {
        let backups = status.backups.iter();
        for backup in backups.filter(|backup| backup.consistent == Some(false)) {
            let volume = &status.name;
            let node = &backup.node;
            let primary = &status.primary;
            let live = diagnostic!(W_VOLUME_DEGRADED::live, volume, node, primary);
            warnings.push(format!("{}; {}", live.message(), live.fix_or_default()));
            is_consistent = false;
        }
    }
    Some(is_consistent)
}
