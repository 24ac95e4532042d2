use proptest::prelude::*;

use super::*;
use crate::core::conflict::Conflict;
use crate::core::testing::{self, identity_of};
use crate::statement::Tail;

const MASTERS: [&str; 3] = ["grumpy", "sleepy", "happy"];

fn name(text: &str) -> NodeName {
    text.parse().expect("valid name")
}

fn public(name: &str) -> Key {
    identity_of(name).public()
}

/// A decision as an older release makes it, at this value of the logical clock.
fn legacy(kind: StatementKind, clock: u64, about: &str, subject: Key) -> Content {
    Content {
        kind,
        sequence: clock << 8,
        name: kind.is_about_node().then(|| name(about)),
        subject,
        tail: Vec::new(),
    }
}

/// A decision as this release makes it.
fn decision(
    kind: StatementKind,
    clock: u64,
    about: &str,
    subject: Key,
    lifts: Option<&Content>,
) -> Content {
    let tail = Tail {
        origin: Some([1; 4]),
        lifts: lifts.map(Content::id),
        ..Tail::default()
    };
    Content {
        tail: tail.encode(),
        ..legacy(kind, clock, about, subject)
    }
}

fn revoke(clock: u64, node: &str) -> Content {
    decision(Revoke, clock, node, public(node), None)
}

fn sign(content: &Content, by: &str) -> Statement {
    Statement::sign(content.clone(), &testing::cluster(), &identity_of(by))
}

fn merge(trust: &mut Trust) {
    while trust.merge(|name| Some(public(name.as_str()))) {}
}

/// A node's trust after it was started on this store of an older release.
fn stored(statements: Vec<Statement>) -> Trust {
    let authorities = Authorities::new(None, MASTERS.map(name).to_vec(), Vec::new());
    let mut trust = Trust::new(authorities, Vec::new(), statements);
    merge(&mut trust);
    trust
}

/// A node's trust after it has received these, each with its signer.
fn received(statements: &[(&Content, &str)]) -> Trust {
    let mut trust = stored(Vec::new());
    for (content, by) in statements {
        assert_eq!(trust.offer(sign(content, by), false), StatementOutcome::New);
        merge(&mut trust);
    }
    trust
}

/// The verdict on the identity of `who` under the name `under`.
fn check_member(trust: &Trust, under: &str, who: &str) -> Result<(), Refusal> {
    let mut record = testing::content(under, 1, &[]);
    record.identity = public(who);
    trust.check_member(&record, false)
}

fn is_revoked(trust: &Trust, under: &str, who: &str) -> bool {
    check_member(trust, under, who) == Err(Refusal::Revoked { name: name(under) })
}

fn conflicts(trust: &Trust, member: &str) -> Vec<Conflict> {
    trust.conflicts(&[public(member)].into())
}

#[test]
fn revocation_blocks_identity_and_name_until_an_accept_names_it() {
    let revoked = revoke(1, "mars");
    let unaware = decision(Accept, 9, "mars", public("mars"), None);
    let trust = received(&[(&revoked, "grumpy"), (&unaware, "sleepy")]);
    assert!(is_revoked(&trust, "mars", "mars") && is_revoked(&trust, "venus", "mars"));
    assert!(
        is_revoked(&trust, "mars", "new-disk"),
        "nobody has the name"
    );
    assert_eq!(check_member(&trust, "venus", "venus"), Ok(()));

    let replaced = decision(Accept, 2, "mars", public("new-disk"), None);
    let trust = received(&[(&revoked, "grumpy"), (&replaced, "grumpy")]);
    assert_eq!(check_member(&trust, "mars", "new-disk"), Ok(()));
    assert!(is_revoked(&trust, "mars", "mars"));

    let lift = decision(Accept, 3, "mars", public("mars"), Some(&revoked));
    let trust = received(&[(&revoked, "grumpy"), (&lift, "sleepy")]);
    assert_eq!(check_member(&trust, "mars", "mars"), Ok(()));
    let concurrent = revoke(2, "mars");
    let trust = received(&[
        (&revoked, "grumpy"),
        (&lift, "sleepy"),
        (&concurrent, "happy"),
    ]);
    assert!(is_revoked(&trust, "mars", "mars"));
}

#[test]
fn accepted_name_refuses_other_identities() {
    let trust = received(&[(
        &decision(Accept, 1, "mars", public("new-disk"), None),
        "grumpy",
    )]);
    let refusal = Refusal::Identity {
        name: name("mars"),
        pinned: public("new-disk"),
        presented: public("mars"),
    };
    assert_eq!(check_member(&trust, "mars", "mars"), Err(refusal));
}

#[test]
fn lock_wins_over_a_concurrent_unlock() {
    let [first, second] = [1, 2].map(|clock| decision(Lock, clock, "", CLOSED, None));
    let unlock = decision(Lock, 5, "", NOBODY, Some(&first));
    assert!(!received(&[(&first, "grumpy"), (&unlock, "grumpy")]).is_closed());
    let trust = received(&[(&first, "grumpy"), (&unlock, "grumpy"), (&second, "sleepy")]);
    assert_eq!(
        check_member(&trust, "pluto", "pluto"),
        Err(Refusal::Closed {
            name: name("pluto")
        })
    );
    assert_eq!(
        trust.latest(Lock, None).map(Statement::content),
        Some(&second)
    );
    for (clock, is_closed) in [(2, true), (3, false)] {
        let unlock = legacy(Lock, clock, "", NOBODY);
        assert_eq!(
            received(&[(&second, "sleepy"), (&unlock, "grumpy")]).is_closed(),
            is_closed
        );
    }
}

#[test]
fn forgotten_node_is_new_at_its_next_start() {
    let record = testing::content("mars", 5, &[]);
    let tail = Tail {
        record: Some(record.sequence.into()),
        ..Tail::default()
    };
    let forget = Content {
        tail: tail.encode(),
        ..legacy(Accept, 1, "mars", NOBODY)
    };
    let trust = received(&[(&forget, "grumpy")]);
    assert_eq!(
        trust.check_member(&record, true),
        Err(Refusal::Forgotten { name: name("mars") })
    );
    let later = testing::content("mars", 6, &[]);
    assert_eq!(trust.check_member(&later, false), Ok(()));
    let trust = received(&[
        (&forget, "grumpy"),
        (&legacy(Lock, 2, "", CLOSED), "grumpy"),
    ]);
    assert_eq!(
        trust.check_member(&later, false),
        Err(Refusal::Closed { name: name("mars") })
    );
}

#[test]
fn invitation_key_signs_only_its_claim() {
    let invitation = legacy(Invite, 2, "mars", public("token"));
    let claim = |clock: u64, about, who| Content::claim(&name(about), clock << 8, who);
    let mut trust = received(&[(&revoke(1, "mars"), "grumpy"), (&invitation, "grumpy")]);
    for (content, by) in [
        (claim(2, "mars", public("new")), "other"),
        (claim(2, "venus", public("new")), "token"),
        (claim(9, "mars", public("new")), "token"),
        (claim(2, "mars", NOBODY), "token"),
        (
            decision(Accept, 2, "mars", public("mars"), Some(&revoke(1, "mars"))),
            "token",
        ),
        (revoke(2, "mars"), "token"),
    ] {
        assert_eq!(
            trust.offer(sign(&content, by), false),
            StatementOutcome::Refused,
            "{content:?}"
        );
    }
    let good = claim(2, "mars", public("new"));
    assert_eq!(
        trust.offer(sign(&good, "token"), false),
        StatementOutcome::New
    );
    merge(&mut trust);
    assert!(trust.accepts(&name("mars"), &public("new")));
    assert_eq!(trust.to_confirm(&public("grumpy")), [good]);
}

#[test]
fn second_claim_or_withdrawal_voids_a_claim_unless_it_is_confirmed() {
    let invitation = legacy(Invite, 1, "mars", public("token"));
    let [first, second] =
        ["first", "second"].map(|who| Content::claim(&name("mars"), 256, public(who)));
    let withdrawal = legacy(Invite, 2, "mars", NOBODY);
    for (rival, holder) in [
        ((&second, "token"), Some(Holder::Contested)),
        ((&withdrawal, "sleepy"), None),
    ] {
        let statements = [
            (&invitation, "grumpy"),
            (&first, "token"),
            rival,
            (&first, "grumpy"),
        ];
        assert_eq!(
            received(&statements[..3]).view.holder(&name("mars")),
            holder
        );
        assert!(received(&statements).accepts(&name("mars"), &public("first")));
    }
}

#[test]
fn revoked_master_keeps_only_what_another_master_signed() {
    let confirmed = revoke(1, "mars");
    let backdated = revoke(1, "venus");
    let master_revoked = revoke(2, "sleepy");
    let own_return = decision(Accept, 3, "sleepy", public("sleepy"), Some(&master_revoked));
    let trust = received(&[
        (&confirmed, "sleepy"),
        (&confirmed, "grumpy"),
        (&master_revoked, "grumpy"),
        (&backdated, "sleepy"),
        (&revoke(1, "happy"), "sleepy"),
        (&own_return, "sleepy"),
    ]);
    assert_eq!(
        trust.view.holders.keys().collect::<Vec<_>>(),
        [&name("mars"), &name("sleepy")]
    );
    assert!(!trust.may_sign(&public("sleepy")) && trust.may_sign(&public("happy")));
    assert_eq!(
        conflicts(&trust, "venus"),
        [Conflict::Overruled {
            name: name("venus")
        }]
    );
}

#[test]
fn two_revoked_masters_cannot_accept_each_other() {
    let [one, other] = ["sleepy", "happy"].map(|node| revoke(1, node));
    let lift = |revoked: &Content, node| decision(Accept, 2, node, public(node), Some(revoked));
    let trust = received(&[
        (&one, "grumpy"),
        (&other, "grumpy"),
        (&lift(&one, "sleepy"), "happy"),
        (&lift(&other, "happy"), "sleepy"),
    ]);
    assert_eq!(
        trust.view.excluded,
        [public("sleepy"), public("happy")].into()
    );
}

#[test]
fn reaccepted_master_can_revoke_the_master_that_accepted_it() {
    let revoked = revoke(1, "sleepy");
    let lift = decision(Accept, 2, "sleepy", public("sleepy"), Some(&revoked));
    let trust = received(&[
        (&revoked, "grumpy"),
        (&lift, "happy"),
        (&lift, "sleepy"),
        (&revoke(3, "happy"), "sleepy"),
    ]);
    assert_eq!(trust.view.excluded, [public("happy")].into());
}

#[test]
fn stored_node_accept_of_an_older_release_still_lifts_and_its_implicit_accept_does_not() {
    let revoked = sign(&legacy(Revoke, 1, "mars", public("mars")), "grumpy");
    let store = |clock, with_lock: bool| {
        let accept = sign(&legacy(Accept, clock, "mars", public("mars")), "sleepy");
        let lock = sign(
            &legacy(Lock, if with_lock { clock } else { 1 }, "", CLOSED),
            "sleepy",
        );
        let trust = stored(vec![revoked.clone(), accept, lock]);
        (
            is_revoked(&trust, "mars", "mars"),
            conflicts(&trust, "mars").len(),
        )
    };
    assert_eq!(store(2, false), (false, 0), "node accept");
    assert_eq!(store(1, true), (true, 1), "a concurrent lock");
    assert_eq!(
        store(2, true),
        (true, 1),
        "no node accept fits between the two"
    );
    assert_eq!(
        store(3, true),
        (false, 1),
        "a lock may have overwritten a node accept"
    );
}

#[test]
fn older_release_cannot_lift_a_revocation_of_this_one() {
    let accept = legacy(Accept, 5, "mars", public("mars"));
    let trust = received(&[(&revoke(1, "mars"), "grumpy"), (&accept, "sleepy")]);
    assert!(is_revoked(&trust, "mars", "mars"));
    assert_eq!(
        trust.latest(Accept, Some(&name("mars"))),
        None,
        "older nodes are not sent it"
    );
    assert_eq!(conflicts(&trust, "venus").len(), 1);
}

#[test]
fn stored_decisions_of_a_master_that_an_older_release_revoked_stay_and_are_confirmed() {
    let accept = legacy(Accept, 1, "mars", public("mars"));
    let master_revoked = legacy(Revoke, 2, "founder", public("founder"));
    let mut trust = stored(vec![
        sign(&accept, "founder"),
        sign(&master_revoked, "grumpy"),
    ]);
    assert!(trust.accepts(&name("mars"), &public("mars")));
    assert_eq!(trust.to_confirm(&public("grumpy")), [accept]);
    assert_eq!(
        trust.offer(sign(&revoke(3, "mars"), "founder"), true),
        StatementOutcome::Refused
    );
}

#[test]
fn master_that_revoked_its_appointer_keeps_its_decisions_after_it_retires() {
    let appointed = decision(Accept, 1, "sleepy", public("sleepy"), None);
    let master_revoked = revoke(2, "grumpy");
    let before = received(&[
        (&appointed, "grumpy"),
        (&appointed, "sleepy"),
        (&master_revoked, "sleepy"),
        (&revoke(3, "mars"), "sleepy"),
    ]);
    let authorities = Authorities::new(None, vec![name("happy")], before.authorities.pins());
    let mut trust = Trust::new(authorities, before.logged(), Vec::new());
    merge(&mut trust);
    assert!(is_revoked(&trust, "mars", "mars"));
}

#[test]
fn second_revocation_of_an_identity_leaves_its_successor_the_name() {
    let successor = decision(Accept, 2, "mars", public("new-disk"), None);
    let trust = received(&[
        (&revoke(1, "mars"), "grumpy"),
        (&successor, "grumpy"),
        (&revoke(5, "mars"), "sleepy"),
    ]);
    assert_eq!(check_member(&trust, "mars", "new-disk"), Ok(()));
}

#[test]
fn forget_does_not_refuse_another_machine_with_lower_record_sequences() {
    let tail = Tail {
        record: Some(u64::MAX),
        forgotten: Some(short_digest(&public("mars"))),
        ..Tail::default()
    };
    let forget = Content {
        tail: tail.encode(),
        ..legacy(Accept, 1, "mars", NOBODY)
    };
    let trust = received(&[(&forget, "grumpy")]);
    assert_eq!(
        check_member(&trust, "mars", "mars"),
        Err(Refusal::Forgotten { name: name("mars") })
    );
    assert_eq!(check_member(&trust, "mars", "new-disk"), Ok(()));
}

#[test]
fn huge_sequence_does_not_advance_the_clock() {
    let huge = Content {
        sequence: u64::MAX,
        ..revoke(1, "venus")
    };
    let trust = received(&[(&revoke(2, "mars"), "grumpy"), (&huge, "sleepy")]);
    assert_eq!(trust.sequence(), 2 << 8);
}

/// Any statements by the three masters about themselves and one agent.
fn any_statements() -> impl Strategy<Value = Vec<Statement>> {
    let one = (0..6u8, 1..4u64, 1..4u64, 0..4usize, 0..3usize);
    let statement = |(kind, clock, lifted, about, by): (u8, u64, u64, usize, usize)| {
        let about = MASTERS.get(about).copied().unwrap_or("mars");
        let lock = decision(Lock, lifted, "", CLOSED, None);
        let content = match kind {
            0 | 1 => revoke(clock, about),
            2 => decision(
                Accept,
                clock,
                about,
                public(about),
                Some(&revoke(lifted, about)),
            ),
            3 => legacy(Accept, clock, about, public(["mars", "new-disk"][by % 2])),
            4 => lock,
            _ => decision(Lock, clock, "", NOBODY, Some(&lock)),
        };
        sign(&content, MASTERS[by])
    };
    prop::collection::vec(one.prop_map(statement), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn view_is_independent_of_arrival_order_and_restarts(
        (one, other) in any_statements().prop_flat_map(|statements| (Just(statements.clone()), Just(statements).prop_shuffle())),
    ) {
        let fill = |statements: Vec<Statement>, restarts: bool| {
            let mut trust = stored(Vec::new());
            for statement in statements {
                trust.offer(statement, false);
                merge(&mut trust);
                if restarts {
                    let authorities = Authorities::new(None, MASTERS.map(name).to_vec(), trust.authorities.pins());
                    trust = Trust::new(authorities, trust.logged(), trust.latest_statements().cloned().collect());
                    merge(&mut trust);
                }
            }
            (trust.view.hash(), trust.view.excluded.clone(), trust.shared().collect::<Vec<_>>(), trust.latest)
        };
        prop_assert_eq!(fill(one, false), fill(other, true));
    }
}
