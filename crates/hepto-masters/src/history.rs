//! Signs and verifies lists of masters. A node adopts a list only if a master of the list that it
//! has before has signed it, so any member may relay them.

use std::collections::{BTreeMap, BTreeSet};

use hepto_base::name::NodeName;
use hepto_config::master_state::{MasterList, MasterState};
use hepto_mesh::identity::Identity;
use hepto_mesh::record::verify;

/// Five masters, and the replacement of one.
pub const MAX_LIST_LEN: usize = 6;
/// A node that has missed more changes may need a manual edit.
const MAX_LISTS: usize = 100;
/// Keeps a master from exhausting the versions, which would prevent its demotion.
const MAX_VERSION_STEP: u64 = 10_000;
const MAX_SIGNATURES: usize = 24;

/// What a node knows besides its stored lists. Identities are in hex.
pub struct Trust<'a> {
    /// The cluster's name, which every signature covers.
    pub cluster: &'a str,
    /// This node.
    pub own: &'a NodeName,
    /// The masters in its config file.
    pub configured: &'a [NodeName],
    /// The identities of the mesh's members.
    pub members: BTreeMap<NodeName, String>,
    /// The identities whose signatures no longer count.
    pub revoked: BTreeSet<String>,
}

/// How a peer's latest list relates to this node's, after a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It is the same, or older.
    UpToDate,
    /// It is newer, and lacks a trusted signature.
    Unverified,
    /// It is authentic, and has other masters under the same version.
    Conflict,
}

fn message(cluster: &str, list: &MasterList) -> Vec<u8> {
    let mut message = format!("hepto v1 masters\0{cluster}\0{}", list.version);
    for master in &list.masters {
        message += &format!("\0{}\0{}", master.name, master.identity);
    }
    message.into_bytes()
}

fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    hex::decode(text).ok()?.try_into().ok()
}

/// Adds a signature.
pub fn sign(cluster: &str, list: &mut MasterList, identity: &Identity) {
    let signature = identity.sign(&message(cluster, list));
    list.signatures
        .insert(hex::encode(identity.public()), hex::encode(signature));
}

fn is_well_formed(list: &MasterList) -> bool {
    let names: BTreeSet<NodeName> = list.names().into_iter().collect();
    let has_valid_size = |(key, value): (&String, &String)| key.len() == 64 && value.len() == 128;
    (1..=MAX_LIST_LEN).contains(&names.len())
        && names.len() == list.masters.len()
        && list
            .masters
            .iter()
            .all(|master| decode::<32>(&master.identity).is_some())
        && list.signatures.len() <= MAX_SIGNATURES
        && list.signatures.iter().all(has_valid_size)
}

impl Trust<'_> {
    /// Returns the current masters.
    pub fn masters(&self, state: &MasterState) -> Vec<NodeName> {
        let current = state.current(self.configured);
        current.map_or_else(|| self.configured.to_vec(), MasterList::names)
    }

    /// Returns the valid signatures of current masters on `list`.
    fn trusted_signatures(
        &self,
        state: &MasterState,
        list: &MasterList,
    ) -> BTreeMap<String, String> {
        let masters = self.masters(state);
        let mut signers: BTreeSet<&String> = masters
            .iter()
            .filter_map(|name| self.members.get(name))
            .collect();
        if let Some(current) = state.current(self.configured) {
            signers.extend(current.masters.iter().map(|master| &master.identity));
        }
        let message = message(self.cluster, list);
        let mut signatures = list.signatures.clone();
        signatures.retain(|signer, signature| {
            let decoded = decode::<32>(signer).zip(decode::<64>(signature));
            signers.contains(signer)
                && !self.revoked.contains(signer)
                && decoded.is_some_and(|(key, signature)| verify(&key, &message, &signature))
        });
        signatures
    }

    /// Adopts the authentic lists of `offer`, oldest first.
    pub fn merge(&self, state: &mut MasterState, offer: &[MasterList]) -> Outcome {
        let offer = &offer[offer.len().saturating_sub(MAX_LISTS)..];
        if !offer.iter().all(is_well_formed) || !offer.is_sorted_by_key(|list| list.version) {
            return Outcome::Unverified;
        }
        let was_master = self.masters(state).contains(self.own);
        let mut outcome = Outcome::UpToDate;
        for (index, list) in offer.iter().enumerate() {
            outcome = Outcome::UpToDate;
            if list.version > state.version() {
                let signatures = self.trusted_signatures(state, list);
                if signatures.is_empty() || list.version - state.version() > MAX_VERSION_STEP {
                    outcome = Outcome::Unverified;
                    continue;
                }
                let mut adopted = list.clone();
                if state.lists.is_empty() {
                    // Nodes that joined earlier need these, and verify them themselves.
                    state.lists = offer[..index].to_vec();
                }
                // Leave room for the signatures of its masters.
                if adopted.signatures.len() > MAX_LIST_LEN + 1 {
                    adopted.signatures = signatures;
                }
                state.lists.push(adopted);
                if !state
                    .superseded
                    .iter()
                    .any(|names| names == self.configured)
                {
                    state.superseded.push(self.configured.to_vec());
                }
            } else if list.version == state.version() {
                let signatures = self.trusted_signatures(state, list);
                match state.lists.last_mut() {
                    Some(own) if own.masters == list.masters => own.signatures.extend(signatures),
                    _ if signatures.is_empty() => {}
                    _ => outcome = Outcome::Conflict,
                }
            }
        }
        state
            .lists
            .drain(..state.lists.len().saturating_sub(MAX_LISTS));
        if was_master && !self.masters(state).contains(self.own) {
            state.has_consent = false;
        }
        outcome
    }

    /// Signs the current list if this node is in it. Then it also convinces nodes that have revoked
    /// its author, or never knew it.
    pub fn countersign(&self, state: &mut MasterState, identity: &Identity) {
        if state
            .current(self.configured)
            .is_some_and(|list| list.names().contains(self.own))
            && let Some(list) = state.lists.last_mut()
        {
            sign(self.cluster, list, identity);
        }
    }
}

#[cfg(test)]
mod tests;
