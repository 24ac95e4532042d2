use super::*;
use crate::core::testing::{self, identity_of, record};
use crate::core::trust::Authorities;
use crate::identity::Identity;
use crate::record::RecordError;
use crate::statement::{Content, StatementKind};

fn name(text: &str) -> NodeName {
    text.parse().expect("valid name")
}

fn store(now: Instant) -> PeerStore {
    PeerStore::new(
        testing::prefixes(),
        record("self", 1, &[]),
        Vec::new(),
        Trust::default(),
        now,
    )
}

fn offer(store: &mut PeerStore, record: &Record, now: Instant) -> Result<RecordOutcome, Refusal> {
    store.offer(Unverified::parse(record.raw()).expect("valid record"), now)
}

/// Returns a record for `name` that is signed by `author`.
fn forge(name: &str, author: &Identity, change: u32) -> Record {
    let mut content = testing::content(name, change, &[]);
    content.identity = author.public();
    Record::sign(content, &testing::cluster(), author)
}

#[test]
fn newer_records_replace_older_ones_and_never_the_reverse() {
    let now = testing::now();
    let mut store = store(now);
    assert_eq!(
        offer(&mut store, &record("mars", 2, &[]), now),
        Ok(RecordOutcome::New)
    );
    assert_eq!(
        offer(&mut store, &record("mars", 2, &[]), now),
        Ok(RecordOutcome::Known)
    );
    assert_eq!(
        offer(&mut store, &record("mars", 1, &[]), now),
        Ok(RecordOutcome::Known)
    );
    assert_eq!(
        offer(&mut store, &record("mars", 3, &[]), now),
        Ok(RecordOutcome::Newer {
            removed: Vec::new()
        })
    );
    assert_eq!(
        store
            .get(&name("mars"))
            .expect("peer is known")
            .record
            .content()
            .sequence
            .change,
        3
    );
}

#[test]
fn second_identity_for_a_pinned_name_is_refused() {
    let now = testing::now();
    let mut store = store(now);
    offer(&mut store, &record("mars", 1, &[]), now).expect("record is accepted");
    let attacker = testing::identity(66);
    let mut forged = forge("mars", &attacker, 9);
    assert!(matches!(
        offer(&mut store, &forged, now),
        Err(Refusal::Identity { .. })
    ));
    forged = forge("self", &attacker, 9);
    assert_eq!(
        offer(&mut store, &forged, now),
        Err(Refusal::NameTaken {
            presented: attacker.public()
        })
    );
    assert_eq!(
        store.get(&name("mars")).expect("peer is known").record,
        record("mars", 1, &[])
    );
}

#[test]
fn our_own_identity_under_another_name_is_a_copy() {
    let now = testing::now();
    let mut store = store(now);
    let copy = forge("copy", &identity_of("self"), 9);
    let refusal = Refusal::CopiedIdentity { name: name("copy") };
    assert_eq!(offer(&mut store, &copy, now), Err(refusal));
    assert!(store.get(&name("copy")).is_none());
}

#[test]
fn a_wireguard_key_belongs_to_one_name() {
    let now = testing::now();
    let mut store = store(now);
    offer(&mut store, &record("mars", 1, &[]), now).expect("record is accepted");
    for victim in ["mars", "self"] {
        let attacker = testing::identity(66);
        let mut content = testing::content("evil", 1, &[]);
        content.identity = attacker.public();
        content.wireguard = identity_of(victim).wireguard_public();
        let forged = Record::sign(content, &testing::cluster(), &attacker);
        let refusal = offer(&mut store, &forged, now).expect_err("refused");
        assert_eq!(
            refusal,
            Refusal::TunnelKey {
                name: name("evil"),
                holder: name(victim)
            }
        );
    }
}

#[test]
fn a_forged_signature_changes_nothing() {
    let now = testing::now();
    let mut store = store(now);
    let before = store.digest(false).hash;
    let mut raw = record("mars", 1, &[]).raw().to_vec();
    *raw.last_mut().expect("record is not empty") ^= 1;
    let refusal = store
        .offer(Unverified::parse(&raw).expect("well-formed record"), now)
        .expect_err("refused");
    assert_eq!(refusal, Refusal::Record(RecordError::Signature));
    assert_eq!(
        (store.entries().count(), store.digest(false).hash),
        (0, before)
    );
}

#[test]
fn names_are_limited_in_rate_and_number_and_none_is_evicted() {
    let mut now = testing::now();
    let mut store = store(now);
    let names: Vec<String> = (0..300).map(|number| format!("n{number}")).collect();
    let admitted = |store: &mut PeerStore, now| {
        names
            .iter()
            .filter(|name| offer(store, &record(name, 1, &[]), now) == Ok(RecordOutcome::New))
            .count()
    };
    assert_eq!(admitted(&mut store, now), 128);
    now += Duration::from_secs(100);
    assert_eq!(admitted(&mut store, now), 10);
    now += Duration::from_secs(100_000);
    assert_eq!(admitted(&mut store, now), MAX_NODES - 1 - 138);
    now += Duration::from_secs(100_000);
    assert_eq!(
        offer(&mut store, &record("n299", 1, &[]), now),
        Err(Refusal::Full { name: name("n299") })
    );
    assert!(store.get(&name("n0")).is_some());
}

#[test]
fn new_peer_is_provisional_until_handshake_or_two_vouchers() {
    let now = testing::now();
    let mut store = store(now);
    for newcomer in ["a", "b", "mars", "venus"] {
        offer(&mut store, &record(newcomer, 1, &[]), now).expect("record is accepted");
    }
    let initial_hash = store.digest(false).hash;
    assert!(store.saved(now).is_empty());
    assert!(
        store.confirm_by_handshake(&name("a"))
            && store.confirm_by_handshake(&name("b"))
            && !store.confirm_by_handshake(&name("a"))
    );
    assert_ne!(store.digest(false).hash, initial_hash);
    assert!(!store.vouch(&name("mars"), &name("a")) && !store.vouch(&name("mars"), &name("a")));
    assert!(
        !store.vouch(&name("mars"), &name("venus")),
        "a provisional node cannot vouch"
    );
    assert!(!store.vouch(&name("mars"), &name("mars")));
    assert!(
        store
            .object(KIND_RECORD, name_hash(Some(&name("mars"))))
            .is_none()
    );
    assert!(store.vouch(&name("mars"), &name("b")));
    assert_eq!(store.saved(now).len(), 3);
    assert!(
        store
            .object(KIND_RECORD, name_hash(Some(&name("mars"))))
            .is_some()
    );
    assert_eq!(store.digest(false).items.len(), 4);
}

#[test]
fn newer_own_record_is_detected() {
    let now = testing::now();
    let mut store = store(now);
    assert_eq!(
        offer(&mut store, &record("self", 1, &[]), now),
        Ok(RecordOutcome::Known)
    );
    let ahead = record("self", 7, &[]);
    assert_eq!(
        offer(&mut store, &ahead, now),
        Ok(RecordOutcome::OwnAhead {
            sequence: ahead.content().sequence,
            restored: 0
        })
    );
}

#[test]
fn revoked_node_is_removed_and_its_record_refused() {
    let now = testing::now();
    let operator = crate::identity::digest(&testing::identity(1).public());
    let trust = |stored| {
        let authorities = Authorities::new(Some(operator), Vec::new(), Vec::new());
        Trust::new(authorities, Vec::new(), stored)
    };
    let own = record("self", 1, &[]);
    let mut store = PeerStore::new(testing::prefixes(), own, Vec::new(), trust(Vec::new()), now);
    offer(&mut store, &record("mars", 1, &[]), now).expect("record is accepted");
    store.confirm_by_handshake(&name("mars"));
    let content = Content {
        kind: StatementKind::Revoke,
        sequence: 2,
        name: Some(name("mars")),
        subject: identity_of("mars").public(),
        tail: Vec::new(),
    };
    let forged = Statement::sign(content.clone(), &testing::cluster(), &testing::identity(2));
    let revoke = Statement::sign(content, &testing::cluster(), &testing::identity(1));
    assert_eq!(
        store.offer_statement(forged, false),
        StatementOutcome::Refused
    );
    store.merge();
    assert!(store.get(&name("mars")).is_some());
    assert_eq!(
        store.offer_statement(revoke.clone(), false),
        StatementOutcome::New
    );
    store.merge();
    assert_eq!(store.entries().count(), 0);
    assert_eq!(
        offer(&mut store, &record("mars", 2, &[]), now),
        Err(Refusal::Revoked { name: name("mars") })
    );
    assert_eq!(
        store.sequence(StatementKind::Revoke as u8, name_hash(Some(&name("mars")))),
        Some(2)
    );
    let member = SavedMember {
        record: record("mars", 1, &[]),
        idle: Duration::ZERO,
        unreachable: Duration::ZERO,
    };
    let own = record("self", 1, &[]);
    let store = PeerStore::new(
        testing::prefixes(),
        own,
        vec![member],
        trust(vec![revoke]),
        now,
    );
    assert_eq!(store.entries().count(), 0, "also removed after a crash");
}

#[test]
fn idle_time_continues_after_a_restart() {
    let now = testing::now();
    let member = SavedMember {
        record: record("mars", 1, &[]),
        idle: Duration::from_secs(100),
        unreachable: Duration::from_secs(200),
    };
    let mut store = PeerStore::new(
        testing::prefixes(),
        record("self", 1, &[]),
        vec![member],
        Trust::default(),
        now,
    );
    let later = now + Duration::from_secs(20);
    assert_eq!(store.saved(later)[0].idle, Duration::from_secs(120));
    store.mark_seen(&name("mars"), later);
    assert_eq!(store.saved(later)[0].idle, Duration::ZERO);
    // Contact without a session does not reset this time.
    assert_eq!(store.saved(later)[0].unreachable, Duration::from_secs(220));
    store.mark_connected(&name("mars"), later);
    assert_eq!(store.saved(later)[0].unreachable, Duration::ZERO);
}

#[test]
fn roster_has_pinned_identities_and_latest_sequences() {
    let now = testing::now();
    let mut store = store(now);
    offer(&mut store, &record("mars", 1, &[]), now).expect("record is accepted");
    offer(&mut store, &record("mars", 2, &[]), now).expect("newer record is accepted");
    let roster = store.roster();
    let known: Vec<_> = roster.known().collect();
    let wanted = testing::content("mars", 2, &[]);
    assert_eq!(known, [(&name("mars"), wanted.identity, wanted.sequence)]);
}
