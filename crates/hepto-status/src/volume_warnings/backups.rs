//! The parts of a warning that concern backups: those of a node's volumes, and those that it stores
//! for other nodes.

use std::collections::BTreeSet;

use hepto_diagnostic::{Code, Diagnostic, Role};
use hepto_kube::node_local_volumes::{Kind, Volumes};

use crate::format::duration;
use crate::{VolumeState, VolumeStatus, VolumesStatus};

/// Removes the volumes that have a backup on another node from `volumes`, and returns them with their
/// status. Adds those that only `status` knows, such as included directories, if `adds_unlisted`.
pub(super) fn take_backed_up<'a>(
    node: &str,
    volumes: &mut Volumes,
    status: &'a VolumesStatus,
    adds_unlisted: bool,
) -> Vec<&'a VolumeStatus> {
    let is_backed_up = |volume: &&VolumeStatus| {
        volume.primary == node
            && volume.state != VolumeState::Deleted
            && volume.has_remote_backup()
            && (volumes.remove(&volume.name).is_some() || adds_unlisted)
    };
    status.volumes.iter().filter(is_backed_up).collect()
}

/// Lists volumes with the ages of their backups.
pub(super) fn describe(node: &str, volumes: &[&VolumeStatus], consequence: &str) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    let line =
        |volume: &&VolumeStatus| format!("  {}, backups: {}\n", volume.name, volume.backups_text());
    let lines: String = volumes.iter().map(line).collect();
    format!("{node} is the primary of these volumes:\n{lines}{consequence}\n")
}

/// Returns the namespaces in which a pod uses both a claim that can move and data that cannot.
pub(super) fn tied_namespaces(volumes: &Volumes, status: &VolumesStatus) -> BTreeSet<String> {
    let mut moving = BTreeSet::<&String>::new();
    let mut staying = BTreeSet::<&String>::new();
    for (name, volume) in volumes {
        let mut known = status.volumes.iter();
        if known.any(|known| known.name == *name && known.needs_backups()) {
            moving.extend(&volume.pods);
        } else if volume.kind != Kind::Ephemeral {
            staying.extend(&volume.pods);
        }
    }
    let pods = moving.intersection(&staying);
    pods.filter_map(|pod| Some(pod.split_once('/')?.0.to_owned()))
        .collect()
}

/// Returns the command that moves the volumes, and what may prevent that. Only a master can plan it.
pub(super) fn move_commands(
    node: &str,
    volumes: &[&VolumeStatus],
    tied: &BTreeSet<String>,
) -> String {
    let namespaces: BTreeSet<_> = volumes
        .iter()
        .filter(|volume| volume.needs_backups() && !volume.namespace().ends_with(':'))
        .map(|volume| volume.namespace().to_owned())
        .collect();
    let mut text = String::new();
    if !namespaces.is_subset(tied) {
        text = format!(
            "To keep them available, move them first. On a master:\n  hepto-node volume move --all-from {node}\n"
        );
    }
    for namespace in namespaces.intersection(tied) {
        text += &format!(
            "{namespace} may be unable to move: its pods also use data that a move does not copy. On a master: hepto-node volume list {namespace}\n"
        );
    }
    text
}

/// Lists the backups that `node` stores for other nodes. `is_complete` is whether `status` covers
/// the whole cluster, so that it shows which of them are the only backup.
pub(super) fn describe_stored(
    node: &str,
    status: &VolumesStatus,
    is_complete: bool,
    consequence: &str,
) -> String {
    let line = |volume: &VolumeStatus| {
        let (_, age) = volume.copies().find(|(holder, _)| *holder == node)?;
        let note = match is_complete && volume.copies().count() == 1 {
            true => " (its ONLY backup)",
            false => "",
        };
        let name = &volume.name;
        let primary = &volume.primary;
        let age = duration(age);
        Some(format!("  {name} on {primary}, from {age} ago{note}\n"))
    };
    let lines: String = status.volumes.iter().filter_map(line).collect();
    match lines.is_empty() {
        true => lines,
        false => format!("{node} stores backups of these volumes:\n{lines}{consequence}\n"),
    }
}

/// Lists the diverged copies that `node` keeps.
pub(super) fn describe_diverged(node: &str, status: &VolumesStatus) -> String {
    let volumes = status.volumes.iter();
    let diverged = volumes.filter(|volume| volume.diverged.iter().any(|holder| holder == node));
    let line = |VolumeStatus { name, .. }: &VolumeStatus| {
        format!(
            "{node} keeps a diverged copy of {name}. It survives only if a master lists it: hepto-node volume history {name}\n"
        )
    };
    diverged.map(line).collect()
}

/// Lists the excluded paths that `node` has kept when their volumes left it.
pub(super) fn describe_left_behind(node: &str, problems: &[Diagnostic]) -> String {
    problems
        .iter()
        .filter(|problem| problem.code() == Code::W_VOLUME_LEFT_BEHIND)
        // A node of an earlier release reports no subjects. One warning too many loses no data.
        .filter(|problem| {
            problem
                .details()
                .name(Role::Node)
                .is_none_or(|own| own == node)
        })
        .map(|problem| problem.message() + "\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use hepto_kube::node_local_volumes::Volume;

    use super::*;
    use crate::testing::sample_volumes;

    #[test]
    fn left_behind_paths_are_reported_for_their_node() {
        let problems = [hepto_diagnostic::diagnostic!(
            W_VOLUME_LEFT_BEHIND,
            node = "happy",
            volume = "blog/data",
            paths = "media",
            directory = "data.old-1"
        )];
        assert!(describe_left_behind("happy", &problems).contains("media"));
        assert_eq!(describe_left_behind("hap", &problems), "");
    }

    #[test]
    fn only_volumes_with_a_backup_leave_the_only_copy_list() {
        let names = ["blog/cache", "blog/data", "old/data", "wiki/data"];
        let mut volumes: Volumes = names
            .map(|name| (name.to_owned(), Volume::default()))
            .into();
        let status = sample_volumes();
        assert!(take_backed_up("happy", &mut volumes, &status, true).is_empty());
        let backed_up = take_backed_up("grumpy", &mut volumes, &status, true);
        assert!(volumes.keys().eq(["blog/cache", "old/data", "wiki/data"]));
        insta::assert_snapshot!(describe("grumpy", &backed_up, "So.") + &move_commands("grumpy", &backed_up, &BTreeSet::new()), @r"
        grumpy is the primary of these volumes:
          blog/data, backups: happy 4 min ago, dopey 11 min ago
          chat/db, backups: happy 2 h ago, dopey none yet
        So.
        To keep them available, move them first. On a master:
          hepto-node volume move --all-from grumpy
        ");
    }

    #[test]
    fn volume_that_is_backed_up_only_on_its_primary_stays_in_the_only_copy_list() {
        let mut volumes: Volumes = [("blog/data".to_owned(), Volume::default())].into();
        let mut status = sample_volumes();
        for volume in &mut status.volumes {
            volume.only_on_primary = true;
        }
        assert!(take_backed_up("grumpy", &mut volumes, &status, false).is_empty());
        assert_eq!(volumes.len(), 1);
    }

    #[test]
    fn agent_suggests_no_move_for_a_pod_whose_other_data_stays() {
        let status = sample_volumes();
        for (kind, can_move) in [
            (Kind::Pinned, false),
            (Kind::HostPath, false),
            (Kind::Ephemeral, true),
        ] {
            let mut volumes = Volumes::new();
            for (name, kind) in [("chat/db", Kind::Pinned), ("chat/other", kind)] {
                let volume = volumes.entry(name.into()).or_default();
                volume.kind = kind;
                volume.pods.insert("chat/web".into());
            }
            let tied = tied_namespaces(&volumes, &status);
            let backed_up = take_backed_up("grumpy", &mut volumes, &status, false);
            let text = move_commands("grumpy", &backed_up, &tied);
            assert_eq!(text.contains("volume move"), can_move, "{text}");
        }
    }

    #[test]
    fn diverged_copy_is_reported_for_its_node() {
        let status = sample_volumes();
        assert!(describe_diverged("sleepy", &status).contains("diverged copy of chat/db"));
        assert_eq!(describe_diverged("grumpy", &status), "");
    }

    #[test]
    fn stored_backups_are_marked_if_no_other_node_has_one() {
        let status = sample_volumes();
        insta::assert_snapshot!(describe_stored("happy", &status, true, "So."), @r"
        happy stores backups of these volumes:
          blog/data on grumpy, from 4 min ago
          chat/db on grumpy, from 2 h ago (its ONLY backup)
          old/data on grumpy, from 4 d ago (its ONLY backup)
        So.
        ");
        assert!(!describe_stored("happy", &status, false, "So.").contains("ONLY"));
        assert_eq!(describe_stored("sleepy", &status, true, "So."), "");
    }
}
