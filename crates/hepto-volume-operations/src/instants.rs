//! Refuses to restore the copies of one replicated store from different instants.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::core::checks::is_replica_component;
use hepto_volume::history::Point;

use crate::History;

const RELEASE_LABELS: [&str; 2] = ["app.kubernetes.io/instance", "app.kubernetes.io/name"];

/// Returns what the claims of one store have in common: their database, their release if that has
/// replicas, or else their name without a StatefulSet's ordinal.
fn store(history: &History, all: &[&History]) -> String {
    if let Some(database) = &history.database {
        return format!("database {database}");
    }
    let release = |history: &History| {
        let labels = &history.entries.first()?.template.labels;
        let [instance, name] = RELEASE_LABELS.map(|label| labels.get(label));
        Some(format!("release {} {}", instance?, name?))
    };
    let is_replica = |history: &&&History| {
        history
            .entries
            .first()
            .is_some_and(|entry| is_replica_component(&entry.template))
    };
    let mut replicated = all
        .iter()
        .filter(is_replica)
        .map(|replica| release(replica));
    if let Some(own) =
        release(history).filter(|own| replicated.any(|other| other.as_ref() == Some(own)))
    {
        return own;
    }
    match history.name.rsplit_once('-') {
        Some((stem, ordinal)) if ordinal.parse::<u32>().is_ok() => format!("set {stem}"),
        _ => history.name.clone(),
    }
}

/// `points` are the selected snapshots, in the order of the histories.
pub fn check(histories: &[&History], points: &[Option<Point>]) -> Result<(), Diagnostic> {
    let mut seen = BTreeMap::new();
    for (history, point) in histories.iter().zip(points) {
        if history.name.contains(':') {
            continue;
        }
        let Some((_, snapshot)) = point.as_ref() else {
            continue;
        };
        let entry = seen.entry(store(history, histories));
        let (first, capture) = *entry.or_insert((&history.name, &snapshot.capture));
        if *capture != snapshot.capture {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::mixed_instants,
                first,
                second = history.name
            ));
        }
    }
    Ok(())
}
