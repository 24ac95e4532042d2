//! The status as text for a terminal.

use std::collections::BTreeSet;

use hepto_base::Seconds;

use crate::grouping::Group;
use crate::inventory::{Application, Inventory, Site, Volume};
use crate::join;
use crate::node::{Node, NodeState};
use crate::status::ClusterStatus;

/// A table with more rows shows only those that need attention.
pub const MAX_ROWS: usize = 8;
/// During an outage, further hints are shown only by their codes.
const MAX_HINTS: usize = 1;
const APPLICATION_HEADERS: [&str; 5] = ["APPLICATION", "READY", "NODES", "VOLUME", "BACKUPS"];
const SITE_HEADERS: [&str; 5] = ["SITE", "APPLICATION", "STATE", "CERTIFICATE", "EXPIRES"];

/// An application or a site.
struct Entry {
    rows: Vec<Vec<String>>,
    is_healthy: bool,
    is_unchecked: bool,
    has_offline_node: bool,
}

/// The output, and whether it leaves anything out.
struct Output {
    text: String,
    shows_all: bool,
    is_abridged: bool,
}

impl Output {
    fn add_table(&mut self, noun: &str, headers: &[&str], mut entries: Vec<Entry>) {
        let rows = |entries: Vec<Entry>| entries.into_iter().flat_map(|entry| entry.rows);
        let row_count: usize = entries.iter().map(|entry| entry.rows.len()).sum();
        if self.shows_all || row_count <= MAX_ROWS {
            self.text += &table(headers, rows(entries).collect());
            return;
        }
        self.is_abridged = true;
        let total = entries.len();
        entries.retain(|entry| !entry.has_offline_node);
        let offline = total - entries.len();
        entries.retain(|entry| !(entry.is_healthy && entry.is_unchecked));
        let unchecked = total - offline - entries.len();
        entries.retain(|entry| !entry.is_healthy);
        let healthy = total - offline - unchecked - entries.len();
        self.text += &format!("\n{noun}: {healthy} of {total} healthy");
        if unchecked > 0 {
            self.text += &format!(", {unchecked} unchecked");
        }
        if offline > 0 {
            self.text += &format!(", {offline} on offline nodes");
        }
        if entries.is_empty() {
            self.text += "\n";
        } else {
            self.text += &format!(", {} in need of attention", entries.len());
            self.text += &table(headers, rows(entries).take(MAX_ROWS / 2).collect());
        }
    }

    fn add_group(&mut self, group: &Group, reporters: &[&Node]) {
        let problem = &group.headline;
        let text = &mut self.text;
        *text += if problem.hint { "\nhint" } else { "\nproblem" };
        for (index, node) in reporters.iter().enumerate() {
            *text += if index == 0 { " on " } else { ", " };
            *text += &node.name;
            if !node.is_online() {
                *text += " (last known)";
            }
        }
        *text += &format!(": [{}] {}\n", problem.code, problem.what);
        text.extend(problem.fix.iter().map(|fix| format!("  fix: {fix}\n")));
        text.extend(group.notes(false).iter().map(|note| format!("  {note}\n")));
        self.is_abridged |= group.is_abridged();
    }
}

impl ClusterStatus {
    /// Formats the problems by cause, then the tables and the hints. It summarizes what is healthy.
    pub fn text(&self) -> String {
        self.format(self.groups(), false)
    }

    /// Formats every problem, application and site.
    pub fn full_text(&self) -> String {
        let problems = self.distinct_problems().into_iter();
        self.format(problems.map(Group::single).collect(), true)
    }

    fn format(&self, groups: Vec<Group>, shows_all: bool) -> String {
        let online = self.nodes.iter().filter(|node| node.is_online()).count();
        let cluster = &self.cluster;
        let node = &self.node;
        let all = self.nodes.len();
        let mut output = Output {
            text: format!("{cluster}, seen from {node}: {online} of {all} nodes online\n"),
            shows_all,
            is_abridged: false,
        };
        let (hints, problems): (Vec<_>, Vec<_>) =
            groups.iter().partition(|group| group.headline.hint);
        for group in problems {
            output.add_group(group, &self.reporters(group));
        }
        let headers = ["NODE", "HOME", "ROLE", "HEPTO-NODE", "K3S", "STATE"];
        output.text += &table(&headers, self.nodes.iter().map(node_row).collect());
        match &self.inventory {
            Some(inventory) => self.add_inventory(inventory, &mut output),
            None => output.text += "\nNo master has reported the applications and sites yet.\n",
        }
        output.text += &self.last_pull_text();
        let has_outage = self.reporting_nodes().any(|node| !node.is_online());
        let max_hints = if has_outage && !shows_all {
            MAX_HINTS
        } else {
            hints.len()
        };
        for group in hints.iter().take(max_hints) {
            output.add_group(group, &self.reporters(group));
        }
        let others = hints.iter().skip(max_hints);
        let codes: BTreeSet<&String> = others.map(|group| &group.headline.code).collect();
        if !codes.is_empty() {
            output.text += &format!("other hints: {}\n", join(codes));
            output.is_abridged = true;
        }
        output
            .text
            .extend(self.reporting_nodes().filter_map(omission));
        if output.is_abridged {
            output.text += "\n`hepto-node cluster status --all` shows everything.\n";
        }
        output.text
    }

    fn add_inventory(&self, inventory: &Inventory, output: &mut Output) {
        if self.is_inventory_stale() {
            let age = duration(inventory.age_s);
            output.text +=
                &format!("\nKubernetes is unavailable. Applications and sites as of {age} ago:\n");
        }
        let applications = inventory.applications.iter().map(|application| Entry {
            rows: application_rows(application),
            is_healthy: application.is_healthy(),
            is_unchecked: false,
            has_offline_node: self.has_offline_node(&application.nodes),
        });
        output.add_table("applications", &APPLICATION_HEADERS, applications.collect());
        let sites = inventory.sites.iter().map(|site| Entry {
            rows: vec![site_row(site, self)],
            is_healthy: site.is_healthy(),
            is_unchecked: site.is_unchecked(),
            has_offline_node: self.has_offline_node(&site.nodes),
        });
        output.add_table("sites", &SITE_HEADERS, sites.collect());
    }

    fn last_pull_text(&self) -> String {
        let pulls = self
            .nodes
            .iter()
            .filter(|node| node.master)
            .filter_map(|node| {
                Some(
                    node.summary
                        .as_ref()?
                        .last_pull_age_s?
                        .saturating_add(node.summary_age_s?),
                )
            });
        let pull = pulls.min().map(|age| format!("{} ago", duration(age)));
        format!("\nlast pull: {}\n", pull.as_deref().unwrap_or("none known"))
    }
}

/// Reports the problems that did not fit into a node's summary.
fn omission(node: &Node) -> Option<String> {
    let count = node.summary.as_ref()?.omitted_problems?;
    let name = &node.name;
    (count > 0)
        .then(|| format!("\n{name} has {count} more problems: run `hepto-node status` there.\n"))
}

fn duration(seconds: Seconds) -> String {
    hepto_diagnostic::duration::short(seconds.duration())
}

fn table(headers: &[&str], rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    // One long cell would widen all rows.
    let shorten = |row: &Vec<String>| {
        row.iter()
            .map(|cell| format!("{cell:.253}"))
            .collect::<Vec<_>>()
    };
    format!("\n{}", hepto_base::table(headers, rows.iter().map(shorten)))
}

fn node_row(node: &Node) -> Vec<String> {
    let last = match &node.summary {
        None => "online",
        Some(summary) if summary.paused => "paused",
        Some(summary) if summary.ready => "ready",
        Some(_) => "not ready",
    };
    let mut state = match (node.state, node.offline_s) {
        (NodeState::Offline, Some(seconds)) => format!("OFFLINE for {}", duration(seconds)),
        (NodeState::Offline, None) => "OFFLINE".into(),
        (NodeState::Unresponsive, _) => "UNRESPONSIVE".into(),
        (NodeState::OlderRelease, _) => "online; its release reports no status".into(),
        (NodeState::Online, _) => last.into(),
    };
    if let Some(age) = node.summary_age_s
        && !node.is_online()
    {
        state += &format!("; was {last} {} ago", duration(age));
    }
    state += if node.behind {
        "; upgrade available"
    } else {
        ""
    };
    let role = if node.master { "master" } else { "agent" };
    let [own, k3s] = [node.version(), node.k3s_version.as_deref()].map(|cell| cell.unwrap_or("-"));
    [&node.name, &node.home, role, own, k3s, &state]
        .map(String::from)
        .into()
}

fn application_rows(application: &Application) -> Vec<Vec<String>> {
    let ready = format!("{}/{}", application.ready_pods, application.pods);
    let mut rows = vec![vec![
        application.namespace.clone(),
        ready,
        join(&application.nodes),
    ]];
    rows.resize(application.volumes.len().max(1), vec![String::new(); 3]);
    for (row, volume) in rows.iter_mut().zip(&application.volumes) {
        row.extend([volume.name.clone(), backups(volume)]);
    }
    rows
}

fn backups(volume: &Volume) -> String {
    let describe = |(node, age): (&String, &Seconds)| format!("{node} {} ago", duration(*age));
    match &volume.backups.iter().map(describe).collect::<Vec<_>>()[..] {
        _ if volume.excluded => "excluded".into(),
        [] => "NO BACKUP".into(),
        backups => join(backups),
    }
}

fn site_row(site: &Site, status: &ClusterStatus) -> Vec<String> {
    let state = match site.down_s {
        Some(_) => "DOWN",
        None if status.has_offline_node(&site.nodes) => "NODE OFFLINE",
        None if site.is_unchecked() => "unchecked",
        None => "up",
    };
    let certificate = site.certificate.as_deref().unwrap_or("unknown");
    let expiry = site.expiry_date().unwrap_or_default();
    [&site.host, &site.namespace, state, certificate, &expiry]
        .map(String::from)
        .into()
}
