//! Resolves the names on the command line, and suggests corrections for typos.

use hepto_base::Seconds;
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_status::format::{bytes, duration};
use hepto_status::{VolumeState, VolumeStatus, VolumesStatus};

/// The minimum Jaro-Winkler similarity of a suggestion.
const MIN_SIMILARITY: f64 = 0.8;

/// Finds a volume by its name or ID. An existing claim takes precedence over deleted ones of the
/// same name, and of those the one with the newest backup.
pub fn volume<'a>(status: &'a VolumesStatus, name: &str) -> Result<&'a VolumeStatus, Diagnostic> {
    let volumes = status.volumes.iter();
    let name = name.trim_end_matches('/');
    let matching = volumes
        .clone()
        .filter(|volume| volume.name == name || volume.id == name);
    let rank = |volume: &&VolumeStatus| {
        let age = volume.last_backup_age_s.unwrap_or(Seconds(u64::MAX));
        (volume.state == VolumeState::Deleted, age)
    };
    matching.min_by_key(rank).ok_or_else(|| {
        let names = volumes.map(|volume| volume.name.as_str());
        // Only the namespace or only the claim was given.
        let partial = names
            .clone()
            .find(|full| full.split('/').any(|part| part == name));
        let suggestion = partial.or_else(|| closest(name, names));
        suggest(diagnostic!(E_VOLUME_UNKNOWN::volume, name), suggestion)
    })
}

/// Fails if a name stands for several deleted claims, of which `found` is only the newest. The
/// commands that it offers end with `options`.
pub fn check_discard(
    status: &VolumesStatus,
    found: &VolumeStatus,
    argument: &str,
    options: &str,
) -> Result<(), Diagnostic> {
    let volume = argument.trim_end_matches('/');
    let namesakes: Vec<_> = status
        .volumes
        .iter()
        .filter(|other| other.name == volume)
        .collect();
    if found.state != VolumeState::Deleted || namesakes.len() < 2 {
        return Ok(());
    }
    let mut candidates = String::new();
    for other in namesakes {
        let size = other.size.map_or("unknown".into(), bytes);
        let age = other.last_backup_age_s.map_or("unknown".into(), duration);
        candidates += &format!(
            "\n  size: {size}, age of the last backup: {age}\n    hepto-node volume discard {}{options}",
            other.id
        );
    }
    Err(diagnostic!(
        E_VOLUME_AMBIGUOUS::several_claims,
        volume,
        candidates
    ))
}

/// Returns the text that selects exactly this volume in a request. A volume without a backup node
/// is known only by its name, and a deleted one may have lost its name to a new claim.
pub fn selector(volume: &VolumeStatus) -> String {
    match volume.state {
        VolumeState::Deleted => volume.id.clone(),
        _ => volume.name.clone(),
    }
}

/// Checks that a namespace has a volume.
pub fn namespace(status: &VolumesStatus, name: &str) -> Result<(), Diagnostic> {
    let volumes = status.volumes.iter();
    if volumes.clone().any(|volume| volume.namespace() == name) {
        return Ok(());
    }
    let first_part = name.split('/').next().unwrap_or(name);
    let suggestion = closest(first_part, volumes.map(VolumeStatus::namespace));
    let error = diagnostic!(E_VOLUME_UNKNOWN::namespace, name);
    Err(suggest(error, suggestion))
}

/// Resolves a namespace, or a volume that stands for those of its namespace on the same node.
/// Returns the namespace or the volume's [`selector`].
pub fn group(status: &VolumesStatus, name: &str) -> Result<String, Diagnostic> {
    match volume(status, name) {
        Ok(volume) => Ok(selector(volume)),
        Err(error) if name.trim_end_matches('/').contains('/') => Err(error),
        Err(_) => {
            let name = name.trim_end_matches('/');
            namespace(status, name).map(|()| name.to_owned())
        }
    }
}

/// Resolves a namespace or a volume to the name under which its operations are listed.
pub fn application(status: &VolumesStatus, name: &str) -> Result<String, Diagnostic> {
    if status
        .operations
        .iter()
        .any(|operation| operation.namespace == name)
    {
        return Ok(name.to_owned());
    }
    let group = group(status, name)?;
    let namespace = volume(status, &group).map_or(&*group, VolumeStatus::namespace);
    Ok(match namespace.strip_suffix(':') {
        Some(node) => format!("node.{node}"),
        None => namespace.to_owned(),
    })
}

/// Checks that `name` is one of `nodes`.
pub fn node(nodes: &[String], name: &str) -> Result<(), Diagnostic> {
    if nodes.iter().any(|node| node == name) {
        return Ok(());
    }
    let suggestion = closest(name, nodes.iter().map(String::as_str));
    let error = diagnostic!(E_VOLUME_UNKNOWN::node, name);
    Err(suggest(error, suggestion))
}

fn closest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let scored = candidates.map(|candidate| (strsim::jaro_winkler(name, candidate), candidate));
    let similar = scored.filter(|(score, _)| *score >= MIN_SIMILARITY);
    Some(similar.max_by(|a, b| a.0.total_cmp(&b.0))?.1)
}

fn suggest(error: Diagnostic, suggestion: Option<&str>) -> Diagnostic {
    match suggestion {
        Some(suggestion) => error.with_fix(text!(volume_suggestion, suggestion)),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use hepto_status::testing::sample_volumes;

    use super::*;

    fn suggestion<T>(result: Result<T, Diagnostic>) -> Option<String> {
        let fix = result.err().expect("an error").fix_or_default();
        let name = fix.strip_prefix("did you mean ")?.strip_suffix('?');
        name.map(str::to_owned)
    }

    #[test]
    fn typos_and_partial_names_get_a_suggestion() {
        let status = sample_volumes();
        let nodes = ["grumpy", "happy"].map(String::from);
        for (found, expected) in [
            (suggestion(volume(&status, "blog/dta")), Some("blog/data")),
            (suggestion(volume(&status, "chat")), Some("chat/db")),
            (suggestion(volume(&status, "db")), Some("chat/db")),
            (suggestion(volume(&status, "nextcloud/files")), None),
            (suggestion(namespace(&status, "blgo")), Some("blog")),
            (suggestion(namespace(&status, "blog/data")), Some("blog")),
            (suggestion(node(&nodes, "hapy")), Some("happy")),
        ] {
            assert_eq!(found.as_deref(), expected);
        }
    }

    #[test]
    fn volume_stands_for_its_application() {
        let mut status = sample_volumes();
        status.volumes[0].name = "grumpy:/srv/data".into();
        for (name, expected) in [
            ("blog", "blog"),
            ("chat/db", "chat"),
            ("grumpy:/srv/data/", "node.grumpy"),
        ] {
            assert_eq!(application(&status, name).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn existing_claim_takes_precedence_and_id_selects_a_deleted_one() {
        let mut status = sample_volumes();
        let deleted = VolumeStatus {
            name: "wiki/data".into(),
            id: "0123".into(),
            ..volume(&status, "old/data").expect("a volume").clone()
        };
        status.volumes.insert(0, deleted);
        let state = |name| volume(&status, name).expect("a volume").state;
        assert_eq!(state("wiki/data"), VolumeState::Unprotected);
        assert_eq!(state("0123"), VolumeState::Deleted);
    }
}
