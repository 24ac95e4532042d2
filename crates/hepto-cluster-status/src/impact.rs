//! What an outage does to the applications with data on its nodes, and the commands that help.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use crate::inventory::Application;
use crate::names::abbreviate;
use crate::summary::Problem;

/// The applications that have data on offline nodes.
#[derive(Default)]
pub struct Impact<'a> {
    affected: Vec<&'a str>,
    /// Those with data that no failover would bring back.
    pub blocked: Vec<&'a str>,
    /// Those that need a command, by node.
    manual: BTreeMap<&'a str, BTreeSet<&'a str>>,
    needs_force: bool,
    has_automatic: bool,
    has_replica: bool,
}

impl<'a> Impact<'a> {
    /// Assesses the outage of `nodes`.
    pub fn new(applications: &'a [Application], nodes: &[&str]) -> Impact<'a> {
        let mut impact = Impact::default();
        for application in applications {
            let namespace = application.namespace.as_str();
            for volume in &application.volumes {
                if !nodes.contains(&volume.primary.as_str()) {
                    continue;
                }
                impact.affected.push(namespace);
                let mut holders = volume.backups.keys();
                if volume.blocked || volume.stays_behind() {
                    impact.blocked.push(namespace);
                } else if !volume.successors.is_empty() {
                    impact.has_replica = true;
                } else if holders.all(|holder| nodes.contains(&holder.as_str())) {
                    impact.blocked.push(namespace);
                } else if volume.automatic {
                    impact.has_automatic = true;
                } else {
                    let manual = impact.manual.entry(&volume.primary).or_default();
                    manual.insert(namespace);
                    impact.needs_force |= volume.needs_force;
                }
            }
        }
        impact.affected.dedup();
        impact.blocked.dedup();
        impact
    }

    /// Whether no application has data on the nodes.
    pub fn is_empty(&self) -> bool {
        self.affected.is_empty()
    }

    /// Returns the alert about an offline node. `impact` ends its message.
    pub fn alert(&self, node: &str, impact: Text, is_only_master: bool) -> Diagnostic {
        if is_only_master {
            diagnostic!(W_NOTIFY_OFFLINE::only_master, node, impact)
        } else if !self.manual.is_empty() {
            let commands = self.commands();
            let alert = diagnostic!(W_NOTIFY_OFFLINE::applications, node, impact, commands);
            match alert.fix_text().cloned() {
                Some(fix) if self.needs_force => alert.with_fix(text!(outage_needs_force, fix)),
                _ => alert,
            }
        } else if self.has_automatic {
            diagnostic!(W_NOTIFY_OFFLINE::automatic, node, impact)
        } else if self.has_replica {
            diagnostic!(W_NOTIFY_OFFLINE::replicas, node, impact)
        } else {
            diagnostic!(W_NOTIFY_OFFLINE::node, node, impact)
        }
    }

    /// Adds the applications to the problem that reports the outage, and the advice of the alert.
    pub fn headline(&self, mut outage: Diagnostic, control_plane: ControlPlane) -> Problem {
        if !self.is_empty() {
            let message = outage.message_text().clone();
            let names = abbreviate(&self.affected);
            outage = outage.with_message(text!(outage_affected, message, names));
        }
        if !self.blocked.is_empty() {
            let message = outage.message_text().clone();
            let names = abbreviate(&self.blocked);
            outage = outage.with_message(text!(outage_blocked, message, names));
        }
        let is_only_master = control_plane == ControlPlane::OnlyMaster;
        let can_recover = !self.manual.is_empty() || self.has_automatic || self.has_replica;
        if can_recover && control_plane == ControlPlane::NoQuorum {
            outage = outage.with_fix(text!(outage_no_quorum));
        } else if can_recover || is_only_master {
            let alert = self.alert("", Text::verbatim(""), is_only_master);
            outage = outage.with_fix(alert.fix_text().cloned());
        }
        Problem::from(&outage)
    }

    /// Returns one failover command for each node.
    fn commands(&self) -> String {
        let mut commands = Vec::new();
        for (node, namespaces) in &self.manual {
            commands.push(match namespaces.first() {
                Some(name) if namespaces.len() == 1 => {
                    format!("`hepto-node volume failover {name}`")
                }
                _ => format!("`hepto-node volume failover --all-from {node}`"),
            });
        }
        commands.join(", ")
    }
}

/// The state of Kubernetes during an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlPlane {
    /// The masters have a quorum.
    Available,
    /// The outage includes the only master.
    OnlyMaster,
    /// Too few masters are online for a failover.
    NoQuorum,
}
