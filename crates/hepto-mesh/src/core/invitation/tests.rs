use std::time::Duration;

use hepto_base::Timestamp;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;

use crate::core::{Applicant, Core, Input, Output, Saved, Settings, testing};
use crate::identity::{Identity, digest};
use crate::invitation::{Guest, Redeem, RedeemError, Response, Secret};
use crate::key_derivation::{ClusterKey, OverlayKey};
use crate::revoke_accept_lock;
use crate::sealed_keys::Keys;
use crate::statement::{Content, Statement};
use hepto_base::name::NodeName;
use std::time::Instant;

const NOW: Timestamp = Timestamp(1_800_000_000);

/// A master, and the state for sending it guest requests.
struct Fixture {
    core: Core,
    keys: Keys,
    secret: Secret,
    rng: ChaCha20Rng,
    now: Instant,
    /// The request counter.
    counter: u64,
    is_disk_full: bool,
}

impl Fixture {
    /// Starts with an invitation for mars that is valid for an hour.
    fn new() -> Self {
        let cluster = testing::cluster();
        let now = testing::now();
        let overlay: OverlayKey = "abcdefghijklmnopqrstuvwxyz012345".parse().expect("a key");
        let key: ClusterKey = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345".parse().expect("a key");
        let node: NodeName = "self".parse().expect("a name");
        let settings = Settings {
            cluster: cluster.clone(),
            masters: vec![node.clone()],
            node,
            operator: None,
            keys: overlay.derive(&cluster),
            prefixes: testing::prefixes(),
            port: 51820,
            mtu: 1320,
            anchors: Vec::new(),
            endpoints: Vec::new(),
            restored: 0,
            relay: None,
        };
        let identity = testing::identity_of("self");
        let core = Core::new(settings, identity, Saved::default(), [1; 8], [2; 32], now);
        let mut rng = ChaCha20Rng::seed_from_u64(5);
        let mut fixture = Self {
            core,
            keys: Keys {
                overlay,
                agent: Some(key.agent(&cluster)),
            },
            secret: Secret::generate(&mut rng),
            rng,
            now,
            counter: 0,
            is_disk_full: false,
        };
        let until = NOW + Duration::from_secs(3600);
        fixture.sign_and_apply(|fixture, facts, sequence| {
            revoke_accept_lock::invite(
                facts,
                sequence,
                &mars(),
                &fixture.secret,
                &fixture.keys,
                until,
            )
            .expect("an invitation")
        });
        fixture
    }

    /// Invites mars again, and returns the new secret.
    fn invite(&mut self) -> Secret {
        let secret = Secret::generate(&mut self.rng);
        self.sign_and_apply(|fixture, facts, sequence| {
            revoke_accept_lock::invite(
                facts,
                sequence,
                &mars(),
                &secret,
                &fixture.keys,
                NOW + Duration::from_secs(60),
            )
            .expect("an invitation")
        });
        secret
    }

    /// Signs statements as the master and applies them.
    fn sign_and_apply(
        &mut self,
        decide: impl FnOnce(&Self, &revoke_accept_lock::Facts, u64) -> Vec<Content>,
    ) {
        let identity = testing::identity_of("self");
        let facts = self.core.facts(self.now);
        let contents = decide(self, &facts, facts.next_sequence(&identity.public()));
        for content in contents {
            let statement = Statement::sign(content, &testing::cluster(), &identity);
            self.core
                .handle(Input::Statement(statement.raw()), self.now);
            assert!(self.core.has_statement(statement.raw()));
        }
    }

    /// Runs the exchange for `machine` and returns the final response, if any.
    fn redeem(
        &mut self,
        secret: &Secret,
        machine: &Identity,
        clock: Timestamp,
    ) -> Option<Response> {
        let cluster = testing::cluster();
        let params = Redeem {
            cluster: &cluster,
            node: &mars(),
            secret,
            operator: &digest(&testing::identity_of("self").public()),
            identity: machine,
            members: &[],
        };
        self.counter += 100;
        let mut guest = Guest::new(&params, self.counter, &mut self.rng);
        let mut request = guest.request(None, &mut self.rng);
        for _ in 0..3 {
            while self.core.poll_output().is_some() {}
            let from = "203.0.113.9:4000".parse().expect("an address");
            let input = Input::Invited {
                bytes: &request,
                from,
                to: None,
                clock,
            };
            self.core.handle(input, self.now);
            let mut responses = std::iter::from_fn(|| self.core.poll_output());
            let datagram = responses.find_map(|output| match output {
                Output::Transmit { to, bytes, .. } if to == from => Some(bytes),
                Output::SaveAndTransmit { on_failure, .. } if self.is_disk_full => Some(on_failure),
                Output::SaveAndTransmit { on_success, .. } => Some(on_success),
                _ => None,
            })?;
            assert!(datagram.len() < request.len());
            match guest.handle_response(&datagram)? {
                Response::Token(token, sequence) => {
                    request = guest.request(Some((token, sequence)), &mut self.rng);
                }
                response => return Some(response),
            }
        }
        panic!("the member keeps issuing tokens");
    }
}

fn mars() -> NodeName {
    "mars".parse().expect("a name")
}

#[test]
fn only_the_first_machine_can_redeem_and_may_retry() {
    let mut fixture = Fixture::new();
    let secret = fixture.secret.clone();
    let keys = fixture.keys.clone();
    let [first, second] = [11, 12].map(testing::identity);
    for _ in 0..2 {
        let response = fixture.redeem(&secret, &first, NOW);
        assert!(matches!(response, Some(Response::Keys(got)) if got == keys));
    }
    let response = fixture.redeem(&secret, &second, NOW);
    assert!(
        matches!(response, Some(Response::Refusal(RedeemError::Used))),
        "{response:?}"
    );
    // The operator's decision overrides the invitation.
    let applicant = Applicant {
        name: mars(),
        identity: second.public(),
        from: [203, 0, 113, 9].into(),
        ago: Duration::ZERO,
        needs_key_file: false,
    };
    fixture.core.applicants.insert(applicant, fixture.now);
    fixture.sign_and_apply(|_, facts, sequence| {
        revoke_accept_lock::accept(facts, sequence, &mars()).expect("an applicant")
    });
    assert!(matches!(
        fixture.redeem(&secret, &second, NOW),
        Some(Response::Keys(_))
    ));
    assert!(matches!(
        fixture.redeem(&secret, &first, NOW),
        Some(Response::Refusal(RedeemError::Cancelled))
    ));
}

#[test]
fn expired_withdrawn_or_unknown_invitation_yields_no_keys() {
    let mut fixture = Fixture::new();
    let secret = fixture.secret.clone();
    let machine = testing::identity(11);
    let response = fixture.redeem(&secret, &machine, NOW + Duration::from_secs(3601));
    assert!(
        matches!(response, Some(Response::Refusal(RedeemError::Expired))),
        "{response:?}"
    );
    assert!(
        fixture.redeem(&secret, &machine, Timestamp(5)).is_none(),
        "a clock that was never set"
    );
    let guessed = Secret::generate(&mut fixture.rng);
    assert!(fixture.redeem(&guessed, &machine, NOW).is_none());
    fixture.sign_and_apply(|_, _, sequence| revoke_accept_lock::withdraw(sequence, &mars()));
    assert!(fixture.redeem(&secret, &machine, NOW).is_none());
}

#[test]
fn newer_invitation_replaces_the_old_one() {
    let mut fixture = Fixture::new();
    let old = fixture.secret.clone();
    let machine = testing::identity(11);
    let new = Secret::generate(&mut fixture.rng);
    fixture.secret = new.clone();
    fixture.sign_and_apply(|fixture, facts, sequence| {
        revoke_accept_lock::invite(
            facts,
            sequence,
            &mars(),
            &fixture.secret,
            &fixture.keys,
            NOW + Duration::from_secs(60),
        )
        .expect("an invitation")
    });
    fixture.now += Duration::from_secs(1);
    assert!(fixture.redeem(&old, &machine, NOW).is_none());
    assert!(matches!(
        fixture.redeem(&new, &machine, NOW),
        Some(Response::Keys(_))
    ));
}

#[test]
fn invitation_does_not_lift_a_revocation_and_is_not_spent_by_the_attempt() {
    let mut fixture = Fixture::new();
    let [stolen, fresh] = [11, 12].map(testing::identity);
    let secret = fixture.secret.clone();
    assert!(matches!(
        fixture.redeem(&secret, &stolen, NOW),
        Some(Response::Keys(_))
    ));
    fixture.sign_and_apply(|_, facts, sequence| {
        revoke_accept_lock::revoke(facts, sequence, &mars()).expect("it is accepted")
    });
    let secret = fixture.invite();
    let refused = fixture.redeem(&secret, &stolen, NOW);
    assert!(
        matches!(refused, Some(Response::Refusal(RedeemError::Revoked))),
        "{refused:?}"
    );
    assert!(matches!(
        fixture.redeem(&secret, &fresh, NOW),
        Some(Response::Keys(_))
    ));
}

#[test]
fn retries_get_no_keys_until_the_claim_is_saved() {
    let mut fixture = Fixture::new();
    let secret = fixture.secret.clone();
    let machine = testing::identity(11);
    fixture.is_disk_full = true;
    for _ in 0..2 {
        let response = fixture.redeem(&secret, &machine, NOW);
        assert!(matches!(
            response,
            Some(Response::Refusal(RedeemError::NotSaved))
        ));
    }
    fixture.is_disk_full = false;
    let response = fixture.redeem(&secret, &machine, NOW);
    assert!(matches!(response, Some(Response::Keys(_))));
}

#[test]
fn removing_a_node_cancels_the_invitation_of_its_replacement() {
    for remove in [revoke_accept_lock::revoke, revoke_accept_lock::forget] {
        let mut fixture = Fixture::new();
        let [old, replacement] = [11, 12].map(testing::identity);
        fixture.redeem(&fixture.secret.clone(), &old, NOW);
        let secret = fixture.invite();
        fixture.sign_and_apply(|_, facts, sequence| {
            remove(facts, sequence, &mars()).expect("a member")
        });
        let response = fixture.redeem(&secret, &replacement, NOW);
        assert!(matches!(
            response,
            Some(Response::Refusal(RedeemError::Cancelled))
        ));
        let secret = fixture.invite();
        let response = fixture.redeem(&secret, &replacement, NOW);
        assert!(matches!(response, Some(Response::Keys(_))));
    }
}

#[test]
fn stolen_token_is_reported_as_used_after_the_thief_is_revoked() {
    let mut fixture = Fixture::new();
    let [thief, invited] = [11, 12].map(testing::identity);
    let secret = fixture.secret.clone();
    fixture.redeem(&secret, &thief, NOW);
    fixture.sign_and_apply(|_, facts, sequence| {
        revoke_accept_lock::revoke(facts, sequence, &mars()).expect("a member")
    });
    let response = fixture.redeem(&secret, &invited, NOW);
    assert!(matches!(
        response,
        Some(Response::Refusal(RedeemError::Used))
    ));
}
