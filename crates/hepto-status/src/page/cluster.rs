//! The cluster page: the homes, all problems, the applications and the sites.

mod inventory;
mod map;

use std::collections::BTreeSet;

use hepto_base::Seconds;
use hepto_cluster_status::{ClusterStatus, Group, Home, Node, NodeState};

use super::document::{Document, collapsed, section};
use super::html_escaping::{Markup, tag};
use super::language::{Language, fill};
use super::problems;
use crate::report::format::join;

struct Page<'a> {
    status: &'a ClusterStatus,
    language: Language,
    /// The node names, which must not be capitalized.
    names: BTreeSet<&'a str>,
}

/// Renders the complete HTML document.
pub fn html(status: &ClusterStatus, language: Language) -> String {
    let strings = language.strings();
    let nodes = &status.nodes;
    let names = nodes.iter().map(|node| node.name.as_str()).collect();
    let page = Page {
        status,
        language,
        names,
    };
    let (class, headline) = match status.check() {
        None => ("good", strings.cluster_healthy),
        Some(_) => ("bad", strings.cluster_degraded),
    };
    let online = nodes.iter().filter(|node| node.is_online()).count();
    let (hints, urgent): (Vec<_>, Vec<_>) = status
        .groups()
        .into_iter()
        .partition(|group| group.headline.hint);
    let overview = [
        tag("h1", &[], headline),
        tag(
            "p",
            &[],
            fill(strings.nodes_online, &[&online, &nodes.len()]),
        ),
        map::map(status, language),
        page.problems(&urgent).into(),
    ];
    let collapse = |list| collapsed(strings.hints, hints.len(), list);
    let homes: Vec<_> = status.homes.iter().map(|home| page.home(home)).collect();
    let document = Document {
        path: "/cluster",
        title: format!("{}: {headline}", status.cluster),
        class,
        node: &status.node,
        cluster: &status.cluster,
        language,
    };
    document.html(vec![
        tag("section", &[("class", class)], overview),
        inventory::sections(status, language),
        section(strings.homes, homes.into()),
        page.problems(&hints).map(collapse).into(),
    ])
}

impl Page<'_> {
    fn problems(&self, groups: &[Group]) -> Option<Markup> {
        let strings = self.language.strings();
        let reporter = |node: &&Node| {
            fill(
                if node.is_online() {
                    "{0}"
                } else {
                    strings.last_known
                },
                &[&node.name],
            )
        };
        let item = |group: &Group| {
            let nodes = self.status.reporters(group);
            let source = fill(strings.reported_by, &[&join(nodes.iter().map(reporter))]);
            let source = (!nodes.is_empty()).then(|| tag("small", &[], source));
            let code = tag("code", &[], &*group.headline.code);
            tag("li", &[], [source.into(), self.message(group), code])
        };
        let items: Vec<Markup> = groups.iter().map(item).collect();
        (!items.is_empty()).then(|| tag("ul", &[("class", "problems")], items))
    }

    fn message(&self, group: &Group) -> Markup {
        problems::group(group, &self.names, self.language)
    }

    fn home(&self, home: &Home) -> Markup {
        let strings = self.language.strings();
        let nodes = self
            .status
            .nodes
            .iter()
            .filter(|node| node.home == home.name);
        let item = |class, content: Markup| tag("li", &[("class", class)], content);
        let effect = |effect: &Group| match effect.headline.code.chars().next() {
            Some('I') => item("good", self.message(effect)),
            Some('W') => item("warn", self.message(effect)),
            _ => item("bad", self.message(effect)),
        };
        let mut effects: Vec<Markup> = self.status.loss_groups(home).iter().map(effect).collect();
        if self.status.inventory.is_none() {
            effects.push(item("rest", strings.unknown_effect.into()));
        } else if effects.is_empty() {
            effects.push(item("good", strings.no_effect.into()));
        }
        let content = [
            tag("h3", &[], &*home.name),
            tag(
                "table",
                &[],
                nodes.map(|node| self.node(node)).collect::<Vec<_>>(),
            ),
            tag("h4", &[], strings.if_lost),
            tag("ul", &[("class", "effects")], effects),
        ];
        tag(
            "article",
            &[("id", &format!("home-{}", home.name))],
            content,
        )
    }

    fn node(&self, node: &Node) -> Markup {
        let strings = self.language.strings();
        let duration = |age: Seconds| self.language.duration(age);
        let last = match &node.summary {
            None => strings.state_unreported,
            Some(summary) if summary.paused => strings.was_paused,
            Some(summary) if summary.ready => strings.state_ready,
            Some(_) => strings.was_not_ready,
        };
        let state = match (node.state, node.offline_s) {
            _ if node.is_online() => last.into(),
            (NodeState::Offline, Some(time)) => fill(strings.state_offline, &[&duration(time)]),
            _ => strings.state_unresponsive.into(),
        };
        let age = if node.is_online() {
            None
        } else {
            node.summary_age_s
        };
        let details = [
            age.map(|age| fill(strings.state_ago, &[&last, &duration(age)])),
            node.version()
                .map(|version| format!("hepto-node {version}")),
            node.k3s_version
                .as_ref()
                .map(|version| format!("k3s {version}")),
            node.behind.then(|| strings.behind.into()),
        ];
        let mut cell = vec![inventory::highlight(state, node.problem().is_some())];
        cell.extend(
            details
                .into_iter()
                .flatten()
                .map(|text| tag("small", &[], text)),
        );
        let role = if node.master { "master" } else { "agent" };
        inventory::row(&node.name, role.into(), cell.into())
    }
}
