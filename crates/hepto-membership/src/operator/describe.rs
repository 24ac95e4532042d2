//! Human-readable descriptions of statements, for the person who signs them.

use hepto_base::Timestamp;
use hepto_mesh::identity::fingerprint;
use hepto_mesh::statement::{CLOSED, Content, NOBODY, StatementKind};

/// Describes the effect of a statement in one line.
pub fn statement(content: &Content) -> String {
    let name = content.name.as_ref().map_or("", |name| name.as_str());
    let identity = fingerprint(&content.subject);
    let nobody = content.subject == NOBODY;
    match content.kind {
        StatementKind::Accept if nobody => {
            format!("{name} will be forgotten, and its name will be free")
        }
        StatementKind::Accept if content.tail().lifts.is_some() => {
            format!(
                "{name} will be the machine with the identity {identity}, whose revocation will be lifted"
            )
        }
        StatementKind::Accept => format!("{name} will be the machine with the identity {identity}"),
        StatementKind::Revoke => format!("{name}, with the identity {identity}, will be revoked"),
        StatementKind::Lock if content.subject == CLOSED => {
            "only new nodes that are invited or accepted will be admitted".into()
        }
        StatementKind::Lock => "every new node that has the overlay key will be admitted".into(),
        StatementKind::Invite if nobody => format!("the invitation for {name} will be withdrawn"),
        StatementKind::Invite => {
            let until = content.tail().until.unwrap_or(Timestamp::EPOCH);
            format!("one new machine may join as {name} and have the cluster's keys, until {until}")
        }
        StatementKind::Rotate => "the overlay key will be replaced".into(),
        StatementKind::Keys => format!("{name} will get the new keys"),
    }
}
