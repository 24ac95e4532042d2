//! Counts the quorum from etcd's member list, and decides who may reset the cluster. Does no I/O.

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use crate::survey::{Survey, select};

/// Returns `W-K3S-QUORUM` if too few voters run. Its fix works in this state.
pub fn loss(survey: &Survey) -> Option<Diagnostic> {
    let is_served = survey.masters.iter().any(|node| survey.serves(node));
    let is_resetting = survey.states().any(|(_, state)| state.is_resetting);
    if is_served || is_resetting || survey.current_etcd().is_some() {
        return None;
    }
    let voters = voters(survey)?;
    let missing = select(&voters, |node| {
        !survey.is_old_release(node) && !survey.reports(node, |state| state.can_vote())
    });
    let needed = (voters.len() / 2 + 1).saturating_sub(voters.len() - missing.len());
    // The outage of the only master has its own warning.
    if needed == 0 || voters.len() == 1 && voters == survey.masters {
        return None;
    }
    Some(diagnostic!(
        W_K3S_QUORUM,
        count = needed,
        nodes = missing.join(", "),
        otherwise = last_resort(survey)
    ))
}

/// Returns the voters according to the best available source, or `None` if there is no etcd.
fn voters(survey: &Survey) -> Option<Vec<NodeName>> {
    let members = survey.states().filter(|(_, state)| !state.is_removed);
    let lists = members.filter_map(|(node, state)| Some((node, state.etcd.as_ref()?)));
    // A learner may be far behind.
    let best = lists.min_by_key(|(node, etcd)| !etcd.has_voter(node));
    let has_sqlite = survey.reports(survey.masters.first()?, |state| state.has_sqlite);
    match best {
        Some((node, etcd)) if etcd.has_voter(node) || !has_sqlite => Some(etcd.voters()),
        _ if has_sqlite || !survey.reports(&survey.own, |state| state.has_been_ready) => None,
        // No member responds, or only those of an earlier release. Nodes without data have no vote.
        _ => {
            let is_empty = |node: &NodeName| survey.reports(node, |state| !state.knows_own_vote());
            let voters = select(&survey.masters, |node| !is_empty(node));
            // If all are empty, the first has lost the only copy.
            Some(if voters.is_empty() {
                survey.masters[..1].to_vec()
            } else {
                voters
            })
        }
    }
}

/// Returns what to do if the missing voters never return.
pub(crate) fn last_resort(survey: &Survey) -> Text {
    let mut survivors = select(&survey.masters, |node| {
        survey.is_old_release(node)
            || survey.reports(node, |state| state.is_master && state.knows_own_vote())
    });
    survivors.sort_by_key(|node| survey.reports(node, |state| state.is_paused));
    match survivors.first() {
        Some(node) => text!(masters_fix_recover, node),
        None if survey.masters.len() == 1 => text!(masters_fix_takeover),
        None => text!(masters_fix_restore),
    }
}

/// Checks that this master may continue alone.
///
/// # Errors
/// `E-RECOVER-ROLE` unless it is a voter, and `E-RECOVER-REACHED` while another one runs.
pub fn check_recovery(survey: &Survey) -> Result<(), Diagnostic> {
    let own = &survey.own;
    if !survey.reports(own, |state| state.is_master && state.knows_own_vote()) {
        return Err(with_next_step(diagnostic!(E_RECOVER_ROLE), survey));
    }
    let etcd = survey.state(own).and_then(|state| state.etcd.as_ref());
    let running = select(survey.nodes.keys(), |node| {
        let has_vote = etcd.map_or(survey.masters.contains(node), |etcd| etcd.has_voter(node));
        // This master may not have applied the last promotion.
        let runs = survey.reports(node, |state| {
            state.can_vote() && (has_vote || state.etcd.is_some() && state.knows_own_vote())
        });
        node != own && (runs || survey.serves(node) || has_vote && survey.is_old_release(node))
    });
    if running.is_empty() {
        return Ok(());
    }
    Err(diagnostic!(E_RECOVER_REACHED, masters = running.join(", ")))
}

/// Gives an error that is due to this node's datastore the fix that works now.
pub(crate) fn with_next_step(error: Diagnostic, survey: &Survey) -> Diagnostic {
    let serving = select(&survey.masters, |node| survey.serves(node));
    if !serving.is_empty() {
        return error.with_fix(text!(masters_fix_elsewhere, masters = serving.join(" or ")));
    }
    if survey.reports(&survey.own, |state| state.is_paused) {
        return error.with_fix(text!(masters_fix_resume, node = survey.own));
    }
    match loss(survey) {
        Some(loss) => error.with_fix(loss.fix_text().cloned()),
        None => error,
    }
}
