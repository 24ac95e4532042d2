//! The tables of applications and sites.

use hepto_base::Seconds;
use hepto_cluster_status::{Application, ClusterStatus, Site, Volume};

use crate::page::document::{section, summarized_table};
use crate::page::html_escaping::{Markup, tag};
use crate::page::language::{Language, fill};
use crate::report::format::join;

/// Renders the sections that have any rows.
pub fn sections(status: &ClusterStatus, language: Language) -> Markup {
    let strings = language.strings();
    let Some(inventory) = &status.inventory else {
        return section(strings.applications, tag("p", &[], strings.no_inventory));
    };
    let note = fill(
        strings.stale_inventory,
        &[&language.duration(inventory.age_s)],
    );
    let render = |title, headers: [&str; 2], rows: Vec<(Markup, bool)>| {
        let note = status.is_inventory_stale().then(|| tag("p", &[], &*note));
        if rows.is_empty() {
            return Markup::from("");
        }
        let table = summarized_table(&headers, rows, language);
        section(title, [note.into(), table].into())
    };
    let applications = inventory.applications.iter().map(|entry| {
        let is_healthy = entry.is_healthy() && !status.has_offline_node(&entry.nodes);
        (application(entry, language), is_healthy)
    });
    let sites = inventory.sites.iter().map(|entry| {
        let is_healthy =
            entry.is_healthy() && !entry.is_unchecked() && !status.has_offline_node(&entry.nodes);
        (site(entry, status, language), is_healthy)
    });
    let sections = [
        render(
            strings.applications,
            [strings.application, strings.last_backup],
            applications.collect(),
        ),
        render(
            strings.websites,
            [strings.site, strings.certificate],
            sites.collect(),
        ),
    ];
    tag("div", &[("class", "inventory")], sections)
}

/// Renders a row whose header has a second line.
pub fn row(name: &str, detail: Markup, cell: Markup) -> Markup {
    let header = tag(
        "th",
        &[("scope", "row")],
        [name.into(), tag("small", &[], detail)],
    );
    tag("tr", &[], [header, tag("td", &[], cell)])
}

/// Makes a failure stand out.
pub fn highlight(text: String, is_failure: bool) -> Markup {
    tag(if is_failure { "strong" } else { "span" }, &[], text)
}

fn application(application: &Application, language: Language) -> Markup {
    let strings = language.strings();
    let backups = |volume: &Volume| {
        let describe = |(node, age): (&String, &Seconds)| {
            fill(strings.backup_age, &[&language.duration(*age), node])
        };
        let text = match volume.backups.len() {
            _ if volume.excluded => strings.backup_excluded.into(),
            0 => highlight(strings.no_backup.into(), true),
            _ => join(volume.backups.iter().map(describe)).into(),
        };
        tag("p", &[], [text, tag("small", &[], &*volume.name)])
    };
    let mut cell: Vec<_> = application.volumes.iter().map(backups).collect();
    if cell.is_empty() {
        cell.push(tag("small", &[], strings.no_volume));
    }
    let ready = application.ready_pods;
    let all = application.pods;
    let nodes = &application.nodes;
    let pods = highlight(fill(strings.ready_pods, &[&ready, &all]), ready < all);
    let place = tag("small", &[], fill(strings.volume_primary, &[&join(nodes)]));
    let detail = [pods, (!nodes.is_empty()).then_some(place).into()];
    row(&application.namespace, detail.into(), cell.into())
}

fn site(site: &Site, status: &ClusterStatus, language: Language) -> Markup {
    let strings = language.strings();
    let (state, is_down) = match site.down_s {
        Some(_) => (strings.site_down, true),
        None if status.has_offline_node(&site.nodes) => (strings.site_node_offline, true),
        None if site.is_unchecked() => (strings.site_unchecked, false),
        None => (strings.site_up, false),
    };
    let (template, is_failure) = match site.certificate.as_deref() {
        None | Some("unknown") => (strings.certificate_unknown, false),
        Some("valid") => (strings.certificate_valid, false),
        Some("expiring") => (strings.certificate_expiring, true),
        Some(_) => (strings.certificate_invalid, true),
    };
    // Non-breaking hyphens keep the date on one line.
    let date = site
        .expiry_date()
        .unwrap_or_default()
        .replace('-', "\u{2011}");
    let certificate = highlight(fill(template, &[&date]), is_failure);
    row(&site.host, highlight(state.into(), is_down), certificate)
}
