//! The picture of the homes on a circle, and of their connections.

use std::f32::consts::TAU;

use hepto_cluster_status::{ClusterStatus, Node, Problem};

use crate::page::html_escaping::{Markup, tag};
use crate::page::language::Language;

/// With more homes, the labels point outwards and have one line.
const MAX_LARGE_HOMES: usize = 8;
const MAX_LABEL_CHARS: usize = 10;
const HOUSE: &str = "M0-16 17-1H12V14H4V4H-4V14H-12V-1H-17Z";

/// Ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Direct,
    Relayed,
    Broken,
}

struct Place<'a> {
    name: &'a str,
    nodes: Vec<&'a Node>,
    /// Clockwise from the right, in radians.
    angle: f32,
    x: f32,
    y: f32,
}

/// Renders the picture and its legend. Each home links to its details.
pub fn map(status: &ClusterStatus, language: Language) -> Markup {
    let strings = language.strings();
    let count = status.homes.len();
    let (width, height, first_angle, view) = match count {
        ..=1 => (0.0, 0.0, 0.0, "-180 -30 360 96"),
        2 => (110.0, 0.0, 0.5, "-180 -30 360 96"),
        3 => (125.0, 90.0, 0.75, "-180 -152 360 262"),
        4..=MAX_LARGE_HOMES => (132.0, 110.0, 0.75 - 0.5 / count as f32, "-180 -168 360 342"),
        _ => (110.0, 110.0, 0.75, "-190 -190 380 380"),
    };
    let places: Vec<_> = status
        .homes
        .iter()
        .enumerate()
        .map(|(index, home)| {
            let name = &home.name;
            let angle = TAU * (first_angle + index as f32 / count as f32);
            let nodes: Vec<_> = status
                .nodes
                .iter()
                .filter(|node| node.home == *name)
                .collect();
            let x = width * angle.cos();
            let y = height * angle.sin();
            Place {
                name,
                nodes,
                angle,
                x,
                y,
            }
        })
        .collect();
    let mut paths: [String; 3] = Default::default();
    for (index, from) in places.iter().enumerate() {
        for to in &places[..index] {
            if let Some(link) = link(from, to).max(link(to, from)) {
                // Between close neighbours, a straight line would be hidden.
                let is_curved = count > MAX_LARGE_HOMES && link != Link::Direct;
                let via = if is_curved { "Q0 0 " } else { "L" };
                paths[link as usize] +=
                    &format!("M{:.0} {:.0}{via}{:.0} {:.0}", from.x, from.y, to.x, to.y);
            }
        }
    }
    let kinds = [
        ("direct", strings.link_direct),
        ("relayed", strings.link_relayed),
        ("broken", strings.link_broken),
    ];
    let mut shapes = Vec::new();
    let mut legend = Vec::new();
    for (path, (class, name)) in paths.iter().zip(kinds).filter(|(path, _)| !path.is_empty()) {
        shapes.push(tag("path", &[("class", class), ("d", path)], ""));
        legend.push(tag("span", &[("class", class)], name));
    }
    shapes.extend(places.iter().map(|place| house(place, count, language)));
    legend.push(tag("span", &[("class", "master")], "master"));
    let class = if count > MAX_LARGE_HOMES { "dense" } else { "" };
    let attributes = [
        ("viewBox", view),
        ("class", class),
        ("aria-label", strings.homes),
    ];
    tag(
        "figure",
        &[],
        [
            tag("svg", &attributes, shapes),
            tag("figcaption", &[], legend),
        ],
    )
}

/// The worst path between the online nodes of two homes, as the first home reports it.
fn link(from: &Place, to: &Place) -> Option<Link> {
    let sources = from.nodes.iter().filter(|node| node.is_online());
    let mut worst = None;
    for summary in sources.filter_map(|node| node.summary.as_ref()) {
        for target in &to.nodes {
            worst = worst.max(if summary.unreachable.contains(&target.name) {
                target.is_online().then_some(Link::Broken)
            } else if summary.relays.contains_key(&target.name) {
                Some(Link::Relayed)
            } else {
                Some(Link::Direct)
            });
        }
    }
    worst
}

/// The CSS class of a home, and the same in words.
fn state(nodes: &[&Node], language: Language) -> (&'static str, &'static str) {
    let strings = language.strings();
    let is_own = |problem: &Problem| !problem.hint && !problem.is_about_application();
    let has_problem = |node: &&Node| {
        node.problem().is_some() || node.reports(|summary| summary.problems.iter().any(is_own))
    };
    if nodes
        .iter()
        .all(|node| node.reports(|summary| summary.paused))
    {
        ("rest", strings.home_paused)
    } else if !nodes.iter().any(|node| node.is_online()) {
        ("bad", strings.home_offline)
    } else if nodes.iter().any(has_problem) {
        ("warn", strings.home_degraded)
    } else {
        ("good", strings.home_online)
    }
}

fn house(place: &Place, count: usize, language: Language) -> Markup {
    let Place { name, x, y, .. } = *place;
    let (class, state) = state(&place.nodes, language);
    let ellipsis = name.chars().nth(MAX_LABEL_CHARS).map_or("", |_| "…");
    let label = format!("{name:.MAX_LABEL_CHARS$}{ellipsis}");
    let scale = (11.0 / count as f32).min(1.0);
    let mut icon = vec![
        tag("circle", &[("r", "25")], ""),
        tag("path", &[("d", HOUSE)], ""),
    ];
    if place.nodes.iter().any(|node| node.master) {
        icon.push(tag("circle", &[("r", "24"), ("class", "master")], ""));
    }
    let label: Markup = if count > MAX_LARGE_HOMES {
        let (turn, side, anchor) = if x < 0.0 {
            (180.0, -1.0, "end")
        } else {
            (0.0, 1.0, "start")
        };
        let angle = place.angle.to_degrees() + turn;
        let offset = side * (3.0 + 24.0 * scale);
        let transform = format!("rotate({angle:.0}) translate({offset:.0} 3)");
        tag(
            "text",
            &[("transform", &transform), ("text-anchor", anchor)],
            label,
        )
    } else {
        let [first, second] = if y < -1.0 {
            ["-45", "-30"]
        } else {
            ["41", "56"]
        };
        [
            tag("text", &[("y", first)], label),
            tag("text", &[("y", second)], state),
        ]
        .into()
    };
    let icon = tag("g", &[("transform", &format!("scale({scale:.2})"))], icon);
    let target = format!("#home-{name}");
    let position = format!("translate({x:.0} {y:.0})");
    let attributes = [
        ("href", &*target),
        ("class", class),
        ("transform", &position),
    ];
    tag(
        "a",
        &attributes,
        [tag("title", &[], format!("{name}: {state}")), icon, label],
    )
}
