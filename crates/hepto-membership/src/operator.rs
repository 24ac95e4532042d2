//! Membership decisions. The command signs them and submits them to the running node, which
//! propagates them to its peers.
//!
//! `hepto_mesh::revoke_accept_lock` determines the statements that a decision needs. They are signed with the
//! operator's identity: a master's own identity or, if `cluster.operator` is set, the one derived
//! from that `key`. The key can be passed to the command, or stay on another computer, in which
//! case `offline_signing` carries the statements there and back.

pub mod describe;
pub mod enforcement;
pub mod key;
pub mod offline_signing;

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_config::paths::RunDirectory;
use hepto_control::state::RunRecord;
use hepto_control::{Client, unexpected_response};
use hepto_diagnostic::{Diagnostic, Exit, Text, diagnostic, text};
use hepto_mesh::identity::{Identity, digest, format_fingerprint, parse_fingerprint};
use hepto_mesh::revoke_accept_lock::{DecisionError, Facts};
use hepto_mesh::statement::{Content, Statement};
use hepto_status::MemberState;

use crate::requests::{MembershipRequest, MembershipResponse, MembershipState};

/// A placeholder fingerprint which means that any master may sign.
pub const ANY_MASTER: [u8; 20] = [0; 20];

/// The signer of a decision.
pub enum Signer {
    /// An identity whose private key is available to this process.
    Local(Box<Identity>),
    /// The identity with this fingerprint, whose private key is on another computer.
    Offline([u8; 20]),
}

impl Signer {
    /// Returns the fingerprint as bytes.
    pub fn digest(&self) -> [u8; 20] {
        match self {
            Signer::Local(identity) => digest(&identity.public()),
            Signer::Offline(digest) => *digest,
        }
    }

    /// Returns the sequence number for this signer's next statements.
    pub fn next_sequence(&self, facts: &Facts) -> u64 {
        let mut signer = [0; 32];
        signer[..20].copy_from_slice(&self.digest());
        facts.next_sequence(&signer)
    }
}

/// Queries the running node for the cluster's membership.
///
/// # Errors
/// Fails if the control request fails.
pub fn query_membership(client: &mut Client) -> anyhow::Result<MembershipState> {
    match client.request(MembershipRequest::Nodes)? {
        MembershipResponse::Nodes(membership) => Ok(*membership),
        response => Err(unexpected_response(response)),
    }
}

/// Selects the signer: the given key, or else this node's identity, or else the offline operator
/// key.
///
/// # Errors
/// `E-OPERATOR-NOT` if this node cannot sign and the cluster has no operator key; `E-OPERATOR-KEY`
/// for the wrong key; `E-KEY-…` or `E-IDENTITY-…` if the key or identity cannot be read;
/// `E-CONTROL-OLD` if the running node is too old.
pub fn signer(
    membership: &MembershipState,
    node: &RunDirectory,
    key: Option<&Path>,
) -> Result<Signer, Diagnostic> {
    if membership.facts.log.is_none() {
        return Err(hepto_control::unsupported_request());
    }
    let operator = membership.operator.as_deref().and_then(parse_fingerprint);
    match (key, operator) {
        (Some(file), Some(operator)) => Ok(Signer::Local(
            identity_from_key_file(file, &operator)?.into(),
        )),
        (Some(_), None) => Err(diagnostic!(E_OPERATOR_NONE).with_exit(Exit::Usage)),
        (None, _) if membership.is_operator => Ok(Signer::Local(node_identity(node)?.into())),
        (None, Some(operator)) => Ok(Signer::Offline(operator)),
        (None, None) => Err(not_operator_error(membership)),
    }
}

/// Loads the identity with the fingerprint `operator` from a key file. `-` reads stdin.
///
/// # Errors
/// `E-OPERATOR-KEY` for the wrong key, `E-KEY-…` if the file cannot be read.
pub fn identity_from_key_file(file: &Path, operator: &[u8; 20]) -> Result<Identity, Diagnostic> {
    let identities = key::read(file)?;
    let first = identities.first().map(Identity::fingerprint);
    let matches_operator = |identity: &Identity| digest(&identity.public()) == *operator;
    identities
        .into_iter()
        .find(matches_operator)
        .ok_or_else(|| {
            diagnostic!(
                E_OPERATOR_KEY,
                fingerprint = first.unwrap_or_default(),
                operator = format_fingerprint(operator)
            )
        })
}

/// Loads the node's own identity.
///
/// # Errors
/// `E-IDENTITY-…` or `E-OPERATOR-IDENTITY` if it cannot be read.
pub fn node_identity(node: &RunDirectory) -> Result<Identity, Diagnostic> {
    let record = RunRecord::read(&node.path);
    let dir = record.map(|record| record.directory.join("identity"));
    let identity = match &dir {
        Some(dir) => Identity::load(dir)?,
        None => None,
    };
    identity.ok_or_else(|| {
        let dir = dir.as_deref().unwrap_or(Path::new("identity"));
        diagnostic!(E_OPERATOR_IDENTITY, path = dir.display())
    })
}

fn not_operator_error(membership: &MembershipState) -> Diagnostic {
    if membership.is_revoked {
        return diagnostic!(E_OPERATOR_NOT::revoked);
    }
    diagnostic!(E_OPERATOR_NOT::not_master, masters = masters(membership))
}

/// Describes the machines of the other masters, for use in a message.
pub fn masters(membership: &MembershipState) -> Text {
    let nodes = membership.list.nodes.iter();
    let masters: Vec<&str> = nodes
        .filter(|node| node.master && node.state != MemberState::ThisNode)
        .map(|node| node.name.as_str())
        .collect();
    match masters.as_slice() {
        [] => text!(operator_any_master),
        masters => text!(operator_masters, masters = masters.join(" or ")),
    }
}

/// Signs the statements and submits them to the running node. With an offline signer, returns the
/// signing request instead.
///
/// # Errors
/// See [`submit`].
pub fn sign_and_submit(
    client: &mut Client,
    signer: &Signer,
    facts: &Facts,
    contents: Vec<Content>,
) -> anyhow::Result<Option<String>> {
    let cluster = facts.cluster.clone();
    match signer {
        Signer::Local(identity) => {
            let contents = contents.into_iter();
            let signed = contents.map(|content| Statement::sign(content, &cluster, identity));
            let statements: Vec<Vec<u8>> =
                signed.map(|statement| statement.raw().to_vec()).collect();
            submit(client, &statements)?;
            Ok(None)
        }
        Signer::Offline(operator) => {
            let request = offline_signing::SigningRequest {
                cluster,
                operator: *operator,
                contents,
            };
            Ok(Some(request.encode()))
        }
    }
}

/// Submits signed statements to the running node, and waits until it has persisted them.
///
/// # Errors
/// `E-OPERATOR-REFUSED` if one is rejected or has no effect; `E-OPERATOR-STORE` if they cannot be
/// written.
pub fn submit(client: &mut Client, statements: &[Vec<u8>]) -> anyhow::Result<()> {
    let texts = statements.iter().map(|raw| STANDARD.encode(raw));
    match client.request(MembershipRequest::Statements(texts.collect()))? {
        MembershipResponse::NotStored { what: error, fix } => {
            Err(diagnostic!(E_OPERATOR_STORE, error, fix).into())
        }
        MembershipResponse::Stored(applied) if applied == statements.len() => Ok(()),
        MembershipResponse::Stored(applied) => {
            let total = statements.len();
            Err(diagnostic!(E_OPERATOR_REFUSED, count = applied, total).into())
        }
        response => Err(unexpected_response(response)),
    }
}

/// Converts the reason why a command has no statements to sign.
pub fn decision_error(error: DecisionError) -> Diagnostic {
    match error {
        DecisionError::Unknown(name) => diagnostic!(E_OPERATOR_NAME::unknown, name),
        DecisionError::NoApplicant(name) => diagnostic!(E_OPERATOR_NOBODY, name),
        DecisionError::Keys(_) => diagnostic!(E_OPERATOR_KEYS),
    }
}
