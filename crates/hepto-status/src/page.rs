//! The owner's status page: whether the node is healthy, and what to do if not. It is read-only and
//! needs no JavaScript.
//!
//! `health` selects the headline, and each section has its own module. All text is in `strings` and
//! the message catalog. Input from peers, routers and logs is escaped by `html_escaping`.

pub mod cluster;
mod document;
mod health;
mod history;
mod html_escaping;
mod ingress;
mod language;
mod machine;
mod nodes;
mod problems;
mod shaping;
mod strings;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_cluster_status::Group;
use sha2::{Digest, Sha256};

use self::document::{Document, STYLE, collapsed, section};
use self::health::Health;
use self::html_escaping::{Markup, tag};
use self::language::fill;
use crate::report::{PeerStatus, Status};

pub use language::Language;

/// Allows only the page's own style sheet, by its hash, and its inline icon (Content Security
/// Policy Level 3).
pub static CONTENT_SECURITY_POLICY: LazyLock<String> = LazyLock::new(|| {
    let style = STANDARD.encode(Sha256::digest(STYLE));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
});

/// Renders the complete HTML document.
pub fn html(status: &Status, peers: &[PeerStatus], language: Language) -> String {
    let strings = language.strings();
    let health = Health::of(status);
    let document = Document {
        path: "/",
        title: format!("{}: {}", status.node, health.headline(strings)),
        class: health.css_class(),
        node: &status.node,
        cluster: &status.cluster,
        language,
    };
    document.html(main(status, peers, health, language))
}

fn main(status: &Status, peers: &[PeerStatus], health: Health, language: Language) -> Vec<Markup> {
    let strings = language.strings();
    let names = peers.iter().map(|peer| peer.name.as_str());
    let names: BTreeSet<&str> = names.chain([status.node.as_str()]).collect();
    let translated = status.translated_problems();
    let (prominent, hints): (Vec<Group>, Vec<Group>) = status
        .groups(&translated)
        .into_iter()
        .partition(|group| health.is_prominent(&group.headline));
    let list = |groups: &[Group]| {
        (!groups.is_empty()).then(|| problems::problems(groups, &status.problems, &names, language))
    };
    let hints = list(&hints).map(|list| collapsed(strings.hints, hints.len(), list));
    let wait = (health == Health::Starting).then(|| tag("p", &[], strings.wait));
    // A new node has no history yet.
    let day = (!status.history.is_empty()).then(|| {
        let day = history::history(&status.history, language);
        section(strings.day, day)
    });
    let volumes = status
        .volumes
        .as_ref()
        .and_then(|report| volumes::volumes(report, language));
    let volumes = volumes.map(|volumes| section(strings.volumes, volumes));
    let websites = status
        .ingress
        .as_ref()
        .map(|report| section(strings.websites, ingress::ingress(report, language)));
    let overview = [
        tag("h1", &[], health.headline(strings)),
        wait.into(),
        tag("p", &[], summary(status, language)),
        list(&prominent).into(),
    ];
    vec![
        tag("section", &[("class", health.css_class())], overview),
        day.into(),
        section(
            strings.machine,
            machine::machine(&status.limits, peers, language),
        ),
        websites.into(),
        volumes.into(),
        section(strings.nodes, nodes::nodes(status, peers, language)),
        hints.into(),
    ]
}

/// Summarizes the connected peers, the uptime, the zone and the DNS name.
fn summary(status: &Status, language: Language) -> String {
    let strings = language.strings();
    let mesh = &status.mesh;
    let others = mesh.members.saturating_sub(1);
    let reached = mesh.reachable.saturating_sub(1);
    let reaches = match (reached, others) {
        (_, 0) => strings.no_peers.to_owned(),
        // The headline or the problem list already covers this case.
        (0, _) => String::new(),
        (1, 1) => strings.reaches_one.to_owned(),
        _ if reached == others => fill(strings.reaches_all, &[&others]),
        _ => fill(strings.reaches, &[&reached, &others]),
    };
    let up = fill(strings.up, &[&language.duration(status.uptime_s)]);
    let zone = status.zone(&status.node);
    let zone = zone.map_or_else(String::new, |zone| fill(strings.in_zone, &[&zone]));
    let ddns = status.ddns.as_ref().map(|ddns| match ddns.up_to_date {
        true => fill(strings.ddns_current, &[&ddns.name]),
        false => fill(strings.ddns_outdated, &[&ddns.name]),
    });
    let sentences = [reaches, up, zone].into_iter().chain(ddns);
    let sentences: Vec<String> = sentences.filter(|sentence| !sentence.is_empty()).collect();
    sentences.join(" ")
}
