//! Overlay key rotation: the statements to sign, and how a member decrypts its share.
//!
//! One statement names the new key by its digest, the keys that it replaces, and the grace period
//! in which those still admit known members. One more statement per member, its *share*, carries
//! the key [sealed](crate::sealed_keys) with the shared secret of the member's WireGuard key and an
//! ephemeral X25519 key. So any member can relay all shares, a member that was offline finds its
//! own later, and nobody else can open it. A member that has no share, because it was accepted
//! later, gets the key [from a peer](seal_for_peer).

use std::time::Duration;

use rand_core::CryptoRng;
use zeroize::Zeroizing;

use crate::identity::Identity;
use crate::key_derivation::{OverlayKey, hmac};
use crate::revoke_accept_lock::{Facts, Node, node_statement, withdraw};
use crate::sealed_keys::Keys;
use crate::statement::{Content, REPLACED_MAX, StatementKind, Tail};
use hepto_base::name::NodeName;

/// Masters draw key IDs from this many disjoint classes, so concurrent rotations never share one.
const ID_CLASSES: usize = 8;

/// Generates a key whose key ID differs from those of all accepted keys.
pub fn generate(facts: &Facts, rng: &mut impl CryptoRng) -> OverlayKey {
    loop {
        let key: OverlayKey =
            (OverlayKey::generate(rng).parse()).expect("a key that was just made");
        let id = key.derive(&facts.cluster).key_id;
        let is_own_class = usize::from(id) % ID_CLASSES == facts.log().master_index % ID_CLASSES;
        if is_own_class && facts.overlay_keys.iter().all(|info| info.id != id) {
            return key;
        }
    }
}

/// Builds the statements that replace the overlay key with `key` on all members. `rng` generates
/// the ephemeral sealing key. The invitations for `invited` are withdrawn, because they contain the
/// previous key.
pub fn statements(
    facts: &Facts,
    sequence: u64,
    key: &OverlayKey,
    grace: Duration,
    invited: &[NodeName],
    rng: &mut impl CryptoRng,
) -> Vec<Content> {
    let sealer = Identity::generate(rng);
    let mut replaced: Vec<[u8; 4]> = facts.overlay_keys.iter().map(|info| info.digest).collect();
    // The latest rotation's key is retired even if this node never had it.
    if let Some(rotated) = facts
        .log()
        .rotated_key
        .filter(|digest| !replaced.contains(digest))
    {
        replaced.insert(replaced.len().min(1), rotated);
    }
    replaced.truncate(REPLACED_MAX);
    let tail = Tail {
        grace: Some(grace),
        sealer: Some(sealer.wireguard_public()),
        replaced,
        revocations: Some(facts.log().revocations.len().try_into().unwrap_or(u16::MAX)),
        ..Tail::default()
    };
    let rotate = Content {
        kind: StatementKind::Rotate,
        sequence,
        name: None,
        subject: key.digest(),
        tail: tail.encode(),
    };
    let share = |node: &Node| {
        let secret = share_secret(&sealer, &node.wireguard)?;
        let keys = Keys {
            overlay: key.clone(),
            agent: None,
        };
        let tail = Tail {
            keys: Some(keys.seal(&secret, sequence).ok()?),
            ..Tail::default()
        };
        let kind = StatementKind::Keys;
        let subject = key.digest();
        Some(node_statement(kind, sequence, &node.name, subject, &tail))
    };
    let shares = facts.nodes.iter().filter_map(share);
    let withdrawn = invited.iter().flat_map(|name| withdraw(sequence, name));
    shares.chain(withdrawn).chain([rotate]).collect()
}

/// Decrypts the key that `rotate` names from the member's `share`. Returns `None` if the share
/// belongs to another rotation or another member.
pub fn open(rotate: &Content, share: &Content, member: &Identity) -> Option<OverlayKey> {
    let secret = share_secret(member, &rotate.tail().sealer?)?;
    let keys = Keys::open(&share.tail().keys?, &secret, share.sequence)?;
    let matches = rotate.sequence == share.sequence && keys.overlay.digest() == rotate.subject;
    matches.then(|| keys.overlay.clone())
}

/// The current key for the member with the WireGuard key `peer`. It needs no signature: the
/// rotation names the key's digest.
pub fn seal_for_peer(key: &OverlayKey, own: &Identity, peer: &[u8; 32]) -> Option<[u8; 32]> {
    mask(key.as_bytes(), &key.digest(), own, peer)
}

/// Opens what [`seal_for_peer`] made; `None` unless it is the key that `rotate` names.
pub fn open_from_peer(
    rotate: &Content,
    sealed: &[u8; 32],
    own: &Identity,
    peer: &[u8; 32],
) -> Option<OverlayKey> {
    let key = OverlayKey::from_bytes(mask(sealed, &rotate.subject, own, peer)?);
    (key.digest() == rotate.subject).then_some(key)
}

/// XOR with a pad that is unique to the pair of nodes and the key.
fn mask(bytes: &[u8; 32], digest: &[u8; 32], own: &Identity, peer: &[u8; 32]) -> Option<[u8; 32]> {
    let shared = own.shared_secret(peer)?;
    let pad = Zeroizing::new(hmac(&shared[..], &[&b"hepto v1 key handover"[..], digest]));
    Some(std::array::from_fn(|at| bytes[at] ^ pad[at]))
}

fn share_secret(own: &Identity, other: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
    let shared = own.shared_secret(other)?;
    Some(Zeroizing::new(hmac(&shared[..], &[b"hepto v1 rotation"])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::revoke_accept_lock::{KeyInfo, LogFacts};
    use crate::statement::NOBODY;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    fn facts(names: &[&str]) -> Facts {
        let node = |name: &&str| {
            let identity = testing::identity_of(name);
            Node {
                name: name.parse().expect("valid name"),
                identity: identity.public(),
                record: 1,
                accepted: false,
                wireguard: identity.wireguard_public(),
                supports_rotation: true,
                signs: false,
            }
        };
        let id = |id| KeyInfo {
            digest: [id; 4],
            id,
        };
        Facts {
            cluster: testing::cluster(),
            sequence: 0,
            nodes: names.iter().map(node).collect(),
            applicants: Vec::new(),
            overlay_keys: (0..255).map(id).collect(),
            log: Some(LogFacts {
                master_index: 7,
                ..LogFacts::default()
            }),
        }
    }

    #[test]
    fn only_the_addressed_peer_opens_a_handover() {
        let rng = &mut ChaCha20Rng::seed_from_u64(1);
        let facts = facts(&["mars"]);
        let key = generate(&facts, rng);
        let rotate = statements(&facts, 7, &key, Duration::ZERO, &[], rng)
            .pop()
            .expect("the rotation");
        let [mars, venus, pluto] = ["mars", "venus", "pluto"].map(testing::identity_of);
        let sealed = seal_for_peer(&key, &mars, &venus.wireguard_public()).expect("a valid key");
        let open = |sealed, by| open_from_peer(&rotate, sealed, by, &mars.wireguard_public());
        assert_eq!(open(&sealed, &venus), Some(key));
        assert_eq!(
            (open(&sealed, &pluto), open(&[0; 32], &venus)),
            (None, None)
        );
    }

    #[test]
    fn each_member_opens_its_own_share_and_no_other() {
        let rng = &mut ChaCha20Rng::seed_from_u64(1);
        let facts = facts(&["mars", "venus"]);
        let key = generate(&facts, rng);
        assert_eq!(key.derive(&facts.cluster).key_id, 255, "no other is free");
        let invited = ["ceres".parse().expect("valid name")];
        let grace = Duration::from_secs(3600);
        let contents = statements(&facts, 7, &key, grace, &invited, rng);
        let [mars, venus, ceres, rotate] = &contents[..] else {
            panic!("{contents:?}")
        };
        assert_eq!((ceres.kind, ceres.subject), (StatementKind::Invite, NOBODY));
        let tail = rotate.tail();
        assert_eq!(
            (tail.grace, tail.replaced.len()),
            (Some(grace), REPLACED_MAX)
        );
        assert!(rotate.tail.len() <= crate::record::TAIL_MAX);
        for (name, share) in [("mars", mars), ("venus", venus)] {
            for member in ["mars", "venus", "pluto"] {
                let opened = open(rotate, share, &testing::identity_of(member));
                assert_eq!(opened, (member == name).then(|| key.clone()), "{member}");
            }
        }
        let later = Content {
            sequence: 8,
            ..mars.clone()
        };
        assert_eq!(open(rotate, &later, &testing::identity_of("mars")), None);
    }
}
