//! Redeeming the invitation for the cluster's keys.
//!
//! The request is sent from the node's network, not the machine's. The machine may be behind a VPN,
//! and cannot reach the ipvlan or macvlan of a member that runs on it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use hepto_base::atomic_file;
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::SystemRandom;
use hepto_control::state::fingerprint_file;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_membership::join_token::JoinToken;
use hepto_mesh::identity::{self, Identity};
use hepto_mesh::invitation::{Redeem, RedeemError, redeem};
use hepto_mesh::sealed_keys::Keys;
use hepto_net::{Netns, namespace, stable_address};

use super::contacts::Contacts;
use crate::Redeemed;
use crate::cli::new_node::NewNode;

/// An invitation reaches all members within seconds.
const REDEEM_TIMEOUT: Duration = Duration::from_secs(20);

/// Adds `agent_key_file` to a config that needs it and lacks it.
pub fn name_agent_key(new: &mut NewNode) {
    if new.settings.is_k3s_enabled() {
        new.files.add_k3s_key();
    }
}

fn identity_folder(new: &NewNode, storage: &Path) -> PathBuf {
    storage.join(new.files.node.as_str()).join("identity")
}

/// Makes sure that the storage holds the identity that the cluster has accepted, or a new one.
///
/// # Errors
/// `E-STORAGE-ABSENT` if the node has run with an identity that is not there, and the token cannot
/// admit another one.
pub fn prepare_identity(token: &JoinToken, new: &mut NewNode) -> anyhow::Result<()> {
    let folder = identity_folder(new, &new.plan.storage);
    let has_run = fingerprint_file(&new.files.config).exists();
    let has_identity = Identity::load(&folder).map_err(Diagnostic::from)?.is_some();
    if has_run && !has_identity && is_redeemed(token, new) {
        return Err(diagnostic!(E_STORAGE_ABSENT::already_joined, path = folder.display()).into());
    }
    new.files.claim_storage(&new.plan.storage)?;
    if !has_run && move_accepted_identity(new)? {
        return Ok(());
    }
    if !has_identity {
        new.progress.redeemed = None;
        Identity::load_or_create(&folder, &mut SystemRandom).map_err(Diagnostic::from)?;
    }
    Ok(())
}

/// Moves the identity if the storage has changed since the invitation was redeemed. It can be
/// repeated after an interruption, because the original goes last.
fn move_accepted_identity(new: &mut NewNode) -> anyhow::Result<bool> {
    let storage = new.plan.storage.clone();
    let Some(redeemed) = new.progress.redeemed.clone() else {
        return Ok(false);
    };
    let folder = identity_folder(new, &storage);
    let from = identity_folder(new, &redeemed.storage);
    let to = identity::file(&folder);
    let from = identity::file(&from);
    let is_same_file = from.canonicalize().ok() == to.canonicalize().ok();
    if is_same_file {
        return Ok(false);
    }
    let Ok(accepted) = fs::read(&from).map(zeroize::Zeroizing::new) else {
        return Ok(false);
    };
    // This creates the folder with the right mode.
    Identity::load_or_create(&folder, &mut SystemRandom).map_err(Diagnostic::from)?;
    atomic_file::write(&to, 0o600, &accepted)?;
    new.progress.redeemed = Some(Redeemed {
        storage,
        ..redeemed
    });
    new.save()?;
    atomic_file::remove(&from)?;
    Ok(true)
}

/// Gets the keys from inside the network `entry` and saves them, unless this token already did.
pub async fn fetch(token: &JoinToken, new: &mut NewNode, entry: &Netns) -> anyhow::Result<()> {
    if is_redeemed(token, new) {
        return Ok(());
    }
    let Some(keys) = request(token, new, entry).await? else {
        return Ok(());
    };
    // The earlier identity, if there was one, was lost with its disk.
    atomic_file::remove(&fingerprint_file(&new.files.config))?;
    new.files
        .write_key(&new.files.overlay, &keys.overlay.expose())?;
    save_agent_key(&keys, new)?;
    mark_redeemed(token, new);
    new.save()
}

/// Redeems a new token for a running node that lacks the agent key, or that reaches nobody and may
/// need the token's addresses. Returns whether it did.
pub fn fetch_while_running(
    token: &JoinToken,
    new: &mut NewNode,
    is_connected: bool,
) -> anyhow::Result<bool> {
    let has_agent_key = new.files.k3s.is_some() && new.files.has_all_keys();
    if has_agent_key && is_connected || is_redeemed(token, new) {
        return Ok(false);
    }
    let cluster = token.cluster.as_str();
    let node = token.node.as_str();
    let name = RunDirectory::new(cluster, node).namespace_name();
    let entry = namespace::find(&name, &stable_address::marker(cluster, node));
    let entry = entry.map_err(Diagnostic::from)?;
    let entry = entry.context("the node is still starting; run the same command again")?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let Some(keys) = runtime.block_on(request(token, new, &entry))? else {
        return Ok(false);
    };
    // A connected node has the current overlay key, which may be newer than the invitation's.
    if !is_connected {
        new.files
            .write_key(&new.files.overlay, &keys.overlay.expose())?;
    }
    save_agent_key(&keys, new)?;
    mark_redeemed(token, new);
    new.save_while_running()?;
    Ok(true)
}

fn is_redeemed(token: &JoinToken, new: &NewNode) -> bool {
    let redeemed = new.progress.redeemed.as_ref();
    redeemed.is_some_and(|redeemed| redeemed.token == Some(token.id())) && new.files.has_all_keys()
}

fn mark_redeemed(token: &JoinToken, new: &mut NewNode) {
    new.progress.redeemed = Some(Redeemed {
        token: Some(token.id()),
        storage: new.plan.storage.clone(),
    });
}

/// Returns `None` if the request failed, but keys of unknown origin are there to continue with.
async fn request(
    token: &JoinToken,
    new: &mut NewNode,
    entry: &Netns,
) -> anyhow::Result<Option<Keys>> {
    let folder = identity_folder(new, &new.plan.storage);
    let identity =
        Identity::load_or_create(&folder, &mut SystemRandom).map_err(Diagnostic::from)?;
    eprintln!("Requesting the keys of {}.", token.cluster);
    let contacts = Contacts::resolve(token, &new.settings);
    let token = token.clone();
    let members = contacts.all.clone();
    let exchange = entry.spawn(move || {
        let request = Redeem {
            cluster: &token.cluster,
            node: &token.node,
            secret: &token.secret,
            operator: &token.signer,
            identity: &identity,
            members: &members,
        };
        redeem(&request, &mut SystemRandom, REDEEM_TIMEOUT)
    });
    let error = match exchange.await? {
        Ok(redeemed) => {
            contacts.keep_responders(&redeemed.responders, &mut new.settings);
            return Ok(Some(redeemed.keys));
        }
        Err(error) => error,
    };
    let may_be_same_token = new
        .progress
        .redeemed
        .as_ref()
        .is_some_and(|redeemed| redeemed.token.is_none());
    let is_refused = !matches!(
        error,
        RedeemError::Expired | RedeemError::NotSaved | RedeemError::Unreachable(_)
    );
    let diagnostic = diagnose(&error, &contacts);
    let lacks_agent_key = new.settings.is_k3s_enabled() && new.files.k3s.is_none();
    if may_be_same_token && !is_refused && !lacks_agent_key && new.files.has_all_keys() {
        eprintln!(
            "No keys were received, so this machine keeps its own: {}",
            diagnostic.message()
        );
        return Ok(None);
    }
    if new.is_first_run() {
        // Without keys it is of no use, and other commands would take it for a node.
        new.files.remove_config();
    }
    Err(diagnostic.into())
}

fn save_agent_key(keys: &Keys, new: &mut NewNode) -> Result<(), Diagnostic> {
    if let Some(key) = &keys.agent {
        let path = new.files.add_k3s_key().to_owned();
        return new.files.write_key(&path, key.expose());
    }
    if new.files.k3s.is_some() && new.files.has_all_keys() {
        return Ok(());
    }
    if new.settings.is_k3s_enabled() {
        return Err(diagnostic!(E_JOIN_AGENT_KEY));
    }
    new.files.k3s = None;
    Ok(())
}

fn diagnose(error: &RedeemError, contacts: &Contacts) -> Diagnostic {
    match error {
        RedeemError::Unreachable(outcomes) => contacts.unreachable(outcomes),
        RedeemError::Expired => diagnostic!(E_JOIN_OVER),
        RedeemError::Cancelled => diagnostic!(E_JOIN_CANCELLED),
        RedeemError::NotSaved => diagnostic!(E_JOIN_NOT_SAVED),
        RedeemError::Used => diagnostic!(E_JOIN_USED),
        RedeemError::Revoked => diagnostic!(E_JOIN_REVOKED),
        RedeemError::Forged => diagnostic!(E_JOIN_FORGED),
    }
}
