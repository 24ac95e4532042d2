//! The replicated table of what administrators have muted, and until when.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::{APPLICATION_ROLES, Problem};
use hepto_diagnostic::{Code, Diagnostic, Role, diagnostic};
use serde::{Deserialize, Serialize};

use super::alerts::DAY;
use super::compat;
use super::inputs::Inputs;

/// The longest mute. An ended one is kept as long, so that it outlasts every older copy.
const MAX_DURATION: Duration = Duration::from_hours(90 * 24);
const MAX_MUTES: usize = 256;

#[derive(Clone, Serialize, Deserialize)]
struct Mute {
    /// The highest wins.
    revision: u64,
    /// By the clock of the node that holds this copy.
    ends_at: Timestamp,
}

/// By subject: a node, an application, `NAMESPACE/NAME`, a site or a message code.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Mutes(BTreeMap<String, Mute>);

impl Mutes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Mutes a subject for `duration`, or ends its mute if that is zero.
    pub fn set(
        &mut self,
        subject: &str,
        duration: Duration,
        inputs: &Inputs,
        now: Timestamp,
    ) -> Result<(), Diagnostic> {
        let is_muted = self.active(now).any(|(muted, _)| muted == subject);
        if duration.is_zero() && !is_muted {
            return Err(diagnostic!(E_NOTIFY_MUTE::not_muted));
        } else if duration > MAX_DURATION {
            return Err(diagnostic!(
                E_NOTIFY_MUTE::too_long,
                days = MAX_DURATION.as_secs() / DAY.as_secs()
            ));
        } else if !is_muted && !is_known(subject, inputs) {
            return Err(diagnostic!(E_NOTIFY_MUTE::unknown));
        }
        let old = self.0.get(subject).map_or(0, |mute| mute.revision);
        let mute = Mute {
            revision: old.saturating_add(1).max(now.0),
            ends_at: now + duration,
        };
        self.insert(subject.into(), mute);
        Ok(())
    }

    /// In a full table, the entry that ends first makes room.
    fn insert(&mut self, subject: String, mute: Mute) {
        self.0.insert(subject, mute);
        if self.0.len() > MAX_MUTES
            && let Some((subject, _)) = self.0.iter().min_by_key(|(_, mute)| mute.ends_at)
        {
            self.0.remove(&subject.clone());
        }
    }

    /// Returns each muted subject, with the time that remains.
    pub fn active(&self, now: Timestamp) -> impl Iterator<Item = (&String, Duration)> {
        let active = self.0.iter().filter(move |(_, mute)| mute.ends_at > now);
        active.map(move |(subject, mute)| (subject, mute.ends_at.duration_since(now)))
    }

    /// Whether a problem is muted. `node` is set if it concerns only that node. One about several
    /// applications or volumes is muted if all of them are.
    pub fn covers(
        &self,
        node: Option<&str>,
        problem: &Problem,
        inputs: &Inputs,
        now: Timestamp,
    ) -> bool {
        let is_muted = |name: &str| self.0.get(name).is_some_and(|mute| mute.ends_at > now);
        let sites = || inputs.status.inventory.iter().flat_map(|all| &all.sites);
        // An application includes its sites, workloads and volumes.
        let is_included = |name: &str| {
            is_muted(name)
                || name
                    .split_once('/')
                    .is_some_and(|(namespace, _)| is_muted(namespace))
                || sites().any(|site| site.host == name && is_muted(&site.namespace))
        };
        let are_all_muted = |role| {
            let mut names = problem.details.names(role).peekable();
            names.peek().is_some() && names.all(is_included)
        };
        is_muted(&problem.code)
            || node.is_some_and(is_muted)
            || APPLICATION_ROLES.into_iter().any(are_all_muted)
            || other_subject(problem).is_some_and(is_muted)
            || compat::missing_subject(problem).is_some_and(is_included)
    }

    /// Changes with every mute.
    pub fn revision(&self) -> u64 {
        let revisions = self.0.values().map(|mute| mute.revision);
        revisions.fold(0, u64::wrapping_add)
    }

    /// Merges the table that another sender sent at `sent_at` by its own clock. Returns whether
    /// anything changed.
    pub fn merge(&mut self, other: Mutes, sent_at: Timestamp, now: Timestamp) -> bool {
        let before = self.revision();
        for (subject, mut theirs) in other.0 {
            if self
                .0
                .get(&subject)
                .is_none_or(|ours| ours.revision < theirs.revision)
            {
                let ends_at = if now >= sent_at {
                    theirs.ends_at + now.duration_since(sent_at)
                } else {
                    theirs.ends_at - sent_at.duration_since(now)
                };
                theirs.ends_at = ends_at.min(now + MAX_DURATION);
                self.insert(subject, theirs);
            }
        }
        self.prune(now);
        self.revision() != before
    }

    pub fn prune(&mut self, now: Timestamp) {
        self.0.retain(|_, mute| now < mute.ends_at + MAX_DURATION);
    }
}

/// A misspelled subject would mute nothing.
fn is_known(subject: &str, inputs: &Inputs) -> bool {
    let inventory = || inputs.status.inventory.iter();
    let namespace = subject.split('/').next().unwrap_or_default();
    let summaries = inputs.status.nodes.iter().flat_map(|node| &node.summary);
    let mut problems = summaries.flat_map(|summary| &summary.problems);
    inputs.members.contains_key(subject)
        || Code::ALL.iter().any(|code| code.as_str() == subject)
        || inventory()
            .flat_map(|inventory| &inventory.applications)
            .any(|application| application.namespace == namespace)
        || inventory()
            .flat_map(|inventory| &inventory.sites)
            .any(|site| site.host == subject)
        || problems.any(|problem| {
            let mut roles = APPLICATION_ROLES.into_iter();
            roles.any(|role| problem.details.names(role).any(|name| name == subject))
                || other_subject(problem) == Some(subject)
        })
}

/// Returns a DNS name, an image or the like, unless it could be mistaken for a node or an application.
fn other_subject(problem: &Problem) -> Option<&str> {
    let mut objects = problem.details.names(Role::Object);
    let object = objects.find(|name| name.contains(['/', '.']));
    object.or(compat::missing_subject(problem))
}
