//! The replicated table of what administrators have muted, and until when.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::Problem;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use serde::{Deserialize, Serialize};

use super::alerts::DAY;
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

    /// Whether a problem is muted. `node` is set if it concerns only that node.
    pub fn covers(
        &self,
        node: Option<&str>,
        problem: &Problem,
        inputs: &Inputs,
        now: Timestamp,
    ) -> bool {
        let subject = problem.subject();
        let mut sites = inputs
            .status
            .inventory
            .iter()
            .flat_map(|inventory| &inventory.sites);
        let namespace = match sites.find(|site| Some(&*site.host) == subject) {
            Some(site) => Some(&*site.namespace),
            None => subject.and_then(|subject| subject.split('/').next()),
        };
        let names = [Some(&*problem.code), subject, namespace, node];
        self.active(now)
            .any(|(muted, _)| names.contains(&Some(muted)))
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
        || problems.any(|problem| problem.subject() == Some(subject))
}
