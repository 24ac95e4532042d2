//! The volume section: each volume's last backup, and the space used for other nodes' backups.

use hepto_base::Seconds;

use super::document::summarized_table;
use super::html_escaping::{Markup, tag};
use super::language::{Language, fill};
use crate::report::{VolumeState, VolumeStatus, VolumesStatus};

/// Renders the body of the section; `None` if there is nothing to show.
pub fn volumes(status: &VolumesStatus, language: Language) -> Option<Markup> {
    let strings = language.strings();
    let mut rows = Vec::new();
    for volume in status.by_urgency() {
        let is_healthy = !volume.lacks_protection() && volume.diverged.is_empty();
        rows.push((row(volume, language), is_healthy));
    }
    let headers = [strings.volume, strings.last_backup];
    let table = (!rows.is_empty()).then(|| summarized_table(&headers, rows, language));
    let store = status.store.as_ref().map(|store| {
        let used = language.bytes(store.used);
        let offered = language.bytes(store.offered);
        tag("p", &[], fill(strings.backup_space, &[&used, &offered]))
    });
    let parts: Vec<Markup> = store.into_iter().chain(table).collect();
    (!parts.is_empty()).then(|| parts.into())
}

fn row(volume: &VolumeStatus, language: Language) -> Markup {
    let strings = language.strings();
    let primary = fill(strings.volume_primary, &[&volume.primary]);
    let name: [Markup; 2] = [
        volume.name.as_str().into(),
        tag("small", &[], format!(" {primary}")),
    ];
    let copy =
        |(node, age): (&str, Seconds)| fill(strings.backup_age, &[&language.duration(age), &node]);
    let former = volume
        .former_backup_age_s()
        .map(|age| (strings.former_backup_node, age));
    let copies: Vec<String> = volume.copies().chain(former).map(copy).collect();
    let mut parts: Vec<Markup> = vec![match volume.state {
        VolumeState::Excluded => strings.backup_excluded.into(),
        _ if volume.backups_unknown => strings.no_local_backup.into(),
        _ if copies.is_empty() => tag("strong", &[], strings.no_backup),
        _ => copies.join(", ").into(),
    }];
    let mut add_note = |note: &str| parts.extend([". ".into(), tag("strong", &[], note)]);
    if volume.state == VolumeState::Degraded {
        add_note(strings.backup_degraded);
    }
    if !volume.diverged.is_empty() {
        add_note(&fill(strings.diverged_copy, &[&volume.diverged.join(", ")]));
    }
    let cells = [tag("th", &[("scope", "row")], name), tag("td", &[], parts)];
    tag("tr", &[], cells)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::testing::sample_volumes;

    #[test]
    fn shows_backups_missing_backups_diverged_copies_and_space() {
        for (language, expected) in [
            (
                Language::English,
                [
                    "4 minutes ago on happy",
                    "No backup",
                    "Diverged copy from sleepy",
                    "31.0 GiB of the 200.0 GiB",
                ],
            ),
            (
                Language::French,
                [
                    "il y a 4 minutes sur happy",
                    "Aucune sauvegarde",
                    "Copie divergente de sleepy",
                    "31,0 Gio des 200,0 Gio",
                ],
            ),
        ] {
            let markup = volumes(&sample_volumes(), language).expect("a section");
            let text = markup.as_str().replace('\u{a0}', " ");
            assert!(expected.iter().all(|part| text.contains(part)), "{text}");
            assert!(!text.contains("old/data"), "deleted volumes are omitted");
        }
    }

    #[test]
    fn section_is_omitted_without_volumes_or_offer() {
        assert_eq!(volumes(&VolumesStatus::default(), Language::English), None);
    }
}
