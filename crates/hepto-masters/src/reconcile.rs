//! Makes etcd's member list equal to the list of masters, one step at a time. Does no I/O.
//!
//! Every member of a quorum runs this. A new master adds itself as a learner, and the others promote
//! it. A demoted master that works removes itself once it is replaced, since only the leader can
//! hand over the leadership. The others remove every member that cannot do that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use crate::quorum;
use crate::survey::{Etcd, Member, NodeState, Survey, select};

/// A member that fails for less time may only be reloading.
const FAILURE_DELAY: Duration = Duration::from_secs(15);
/// For the same reason. With the delays of notifications, a lost quorum is sent within a minute.
const QUORUM_WARNING_DELAY: Duration = Duration::from_secs(10);
/// Leaving etcd takes less time unless it is blocked.
const LEAVE_WARNING_DELAY: Duration = Duration::from_secs(30);
/// Longer than a reboot.
const BLOCKED_WARNING_DELAY: Duration = Duration::from_secs(120);
/// Longer than the masters need to join one after the other.
const MISMATCH_WARNING_DELAY: Duration = Duration::from_secs(300);

/// What to do next. The numbers are member IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Give a learner its vote.
    Promote(u64),
    /// Remove a member that does not work. That never endangers the quorum.
    Remove(u64),
    /// Hand the leadership to this voter.
    TransferLeadership(u64),
    /// Remove this node's member, under the restart lock.
    RemoveSelf(u64),
    /// Record that this node has left, so that it becomes an agent.
    Leave,
}

/// A warning that is shown once its cause has lasted.
#[derive(Debug, Default)]
struct Delayed(Option<(Instant, Diagnostic)>);

impl Delayed {
    fn set(&mut self, warning: Option<Diagnostic>, now: Instant) {
        let since = self.0.take().map_or(now, |(since, _)| since);
        self.0 = warning.map(|warning| (since, warning));
    }

    fn after(&self, delay: Duration, now: Instant) -> Option<Diagnostic> {
        let (since, warning) = self.0.as_ref()?;
        (now.saturating_duration_since(*since) >= delay).then(|| warning.clone())
    }
}

/// The timers of one node.
#[derive(Debug, Default)]
pub struct Reconciler {
    /// By member ID: since when it has not worked.
    failing: BTreeMap<u64, Instant>,
    quorum_loss: Delayed,
    leaving: Delayed,
    blocked: Delayed,
    mismatch: Delayed,
}

impl Reconciler {
    /// Returns the next step. This node's member list must have been read before the other nodes
    /// were queried.
    pub fn next(&mut self, survey: &Survey, now: Instant) -> Option<Step> {
        let own = survey.state(&survey.own)?;
        let etcd = own.etcd.as_ref().filter(|etcd| etcd.has_quorum);
        self.observe(survey, etcd, now);
        let departure = (own.has_etcd && !own.is_master).then(|| departure(survey, own));
        let precondition = departure.clone().and_then(Result::err);
        let warning = precondition.map(|precondition| leaving_warning(survey, precondition));
        self.leaving.set(warning, now);
        if departure == Some(Ok(Step::Leave)) {
            return Some(Step::Leave);
        }
        let members = &etcd?.members;
        let mut obsolete = members.iter();
        if let Some(member) = obsolete.find(|member| self.is_obsolete(survey, member, now)) {
            return Some(Step::Remove(member.id));
        }
        if let Some(member) = members
            .iter()
            .find(|member| can_be_promoted(survey, member))
        {
            return Some(Step::Promote(member.id));
        }
        departure?.ok()
    }

    /// Returns the warnings that are due.
    pub fn problems(&self, now: Instant) -> Vec<Diagnostic> {
        let warnings = [
            self.quorum_loss.after(QUORUM_WARNING_DELAY, now),
            self.leaving.after(LEAVE_WARNING_DELAY, now),
            self.blocked.after(BLOCKED_WARNING_DELAY, now),
            self.mismatch.after(MISMATCH_WARNING_DELAY, now),
        ];
        warnings.into_iter().flatten().collect()
    }

    fn observe(&mut self, survey: &Survey, etcd: Option<&Etcd>, now: Instant) {
        self.quorum_loss.set(quorum::loss(survey), now);
        // Only the first master that serves reports these.
        let reports = survey.masters.iter().find(|node| survey.serves(node)) == Some(&survey.own);
        let (blocked, mismatch) = match blocked(survey, etcd) {
            _ if !reports => (None, None),
            None => (None, etcd.and_then(|etcd| mismatch(survey, etcd))),
            blocked => (blocked, None),
        };
        self.mismatch.set(mismatch, now);
        self.blocked.set(blocked, now);
        let members = etcd.iter().flat_map(|etcd| &etcd.members);
        let failing = members.filter(|member| !works(survey, member));
        let since = |member: &Member| (member.id, *self.failing.get(&member.id).unwrap_or(&now));
        self.failing = failing.map(since).collect();
    }

    fn is_obsolete(&self, survey: &Survey, member: &Member, now: Instant) -> bool {
        let since = self.failing.get(&member.id);
        let has_failed = since.is_some_and(|since| now >= *since + FAILURE_DELAY);
        let Some(node) = &member.node else {
            return has_failed;
        };
        // It can join again only as a new member.
        let has_lost_data = member.is_started && survey.reports(node, |state| !state.has_etcd);
        if *node == survey.own || has_lost_data {
            return *node != survey.own;
        }
        if survey.masters.contains(node) {
            // A learner blocks the next, and k3s would promote it although it is gone.
            return has_failed && !member.is_voter;
        }
        let is_paused = survey.reports(node, |state| state.is_paused);
        dissenters(survey, node).is_empty() && (has_failed || is_paused || !member.is_voter)
    }
}

/// A learner's etcd cannot be queried, and a node of an earlier release leaves by itself.
fn works(survey: &Survey, member: &Member) -> bool {
    member.node.as_ref().is_some_and(|node| {
        survey.is_old_release(node)
            || survey.reports(node, |state| {
                state.is_in_quorum() || !member.is_voter && state.is_master && !state.is_paused
            })
    })
}

/// With two voters, both are needed. So a learner gets its vote only while it is online.
fn can_be_promoted(survey: &Survey, member: &Member) -> bool {
    let is_listed = |node: &NodeName| survey.masters.contains(node);
    !member.is_voter
        && member.is_started
        && member.node.as_ref().is_some_and(is_listed)
        && works(survey, member)
}

/// Returns the nodes whose list has this node, and is not older. After an edit of the configs, each
/// home reloads in its own time.
fn dissenters(survey: &Survey, node: &NodeName) -> Vec<NodeName> {
    let version = survey.state(&survey.own).map_or(0, |state| state.version);
    select(survey.nodes.keys(), |other| {
        let lists_it = |state: &NodeState| state.version >= version && state.listed.contains(node);
        survey.reports(other, lists_it) || other == node && survey.is_old_release(node)
    })
}

/// Returns the next step of this demoted master, or what it waits for.
fn departure(survey: &Survey, own: &NodeState) -> Result<Step, Text> {
    let confirms = |master: &NodeName| {
        let omits_it = |state: &NodeState| match &state.etcd {
            Some(etcd) => etcd.member(&survey.own).is_none(),
            None => !state.has_etcd,
        };
        survey.serves(master) && (own.is_removed || survey.reports(master, omits_it))
    };
    if survey.masters.iter().any(confirms) {
        return Ok(Step::Leave);
    }
    let etcd = own.etcd.as_ref().filter(|etcd| etcd.has_quorum);
    let etcd = etcd.ok_or_else(|| text!(k3s_leaving_confirmation))?;
    let missing = select(&survey.masters, |node| {
        !survey.serves(node) || !etcd.has_voter(node)
    });
    if !missing.is_empty() {
        return Err(text!(k3s_leaving_new_masters, masters = missing.join(", ")));
    }
    let step = if etcd.is_leader {
        let successor = survey.masters.first().and_then(|node| etcd.member(node));
        successor.map(|member| Step::TransferLeadership(member.id))
    } else {
        let member = etcd.member(&survey.own);
        member.map(|member| Step::RemoveSelf(member.id))
    };
    step.ok_or_else(|| text!(k3s_leaving_confirmation))
}

/// Without a master that works, no command can change the list again.
fn leaving_warning(survey: &Survey, precondition: Text) -> Diagnostic {
    let warning = diagnostic!(W_K3S_LEAVES, precondition);
    if !survey.masters.iter().all(|node| survey.is_down(node)) {
        return warning;
    }
    let mut masters = survey.masters.iter();
    let fix = match masters.find(|node| survey.reports(node, |state| state.has_etcd)) {
        Some(node) => text!(masters_fix_resume, node),
        None => text!(masters_fix_lost, otherwise = quorum::last_resort(survey)),
    };
    warning.with_fix(fix)
}

/// Names the masters whose outage keeps a change from completing.
fn blocked(survey: &Survey, etcd: Option<&Etcd>) -> Option<Diagnostic> {
    let is_complete = etcd.map_or(survey.masters.len() == 1, |etcd| {
        etcd.matches(&survey.masters)
    });
    let down = select(&survey.masters, |node| survey.is_down(node));
    let nodes = down.join(" ");
    (!is_complete && !down.is_empty()).then(|| diagnostic!(W_MASTERS_MEMBERS::blocked, nodes))
}

/// Describes how etcd's members differ from the list.
fn mismatch(survey: &Survey, etcd: &Etcd) -> Option<Diagnostic> {
    let without_vote = select(&survey.masters, |node| !etcd.has_voter(node));
    if !without_vote.is_empty() {
        let nodes = without_vote.join(" ");
        return Some(diagnostic!(W_MASTERS_MEMBERS::no_vote, nodes));
    }
    let unlisted = select(&etcd.voters(), |node| !survey.masters.contains(node));
    let nodes = unlisted.join(", ");
    (!unlisted.is_empty()).then(|| diagnostic!(W_MASTERS_MEMBERS::unlisted, nodes))
}
