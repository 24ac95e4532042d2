//! A malicious member that forges the operator's statements. It has the overlay key, its own real
//! identity, and every statement ever made. Whatever it sends:
//!
//! - nodes store only statements that the operator signed, and eventually all of them;
//! - members reach each other, and none reports that it was revoked;
//! - no node lists a revoked one.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_diagnostic::Code;
use hepto_mesh::core::{Holder, Input, Notice};
use hepto_mesh::identity::{Identity, digest};
use hepto_mesh::invitation::Secret;
use hepto_mesh::record::Record;
use hepto_mesh::revoke_accept_lock::{self, Facts};
use hepto_mesh::seal::message::{FLAG_REFUSED, Part};
use hepto_mesh::sealed_keys::Keys;
use hepto_mesh::statement::{CLOSED, Content, NOBODY, Statement, StatementKind, Tail};
use rand_core::Rng;

use crate::attacker::Attacker;
use crate::lifecycle::connected_cluster;
use crate::seeds;
use crate::trust::decide;
use crate::world::{KEY, World, cluster, name, seconds};

/// Forgeries sent after one HELLO. An exchange allows 16 datagrams.
const FORGERIES_PER_HELLO: usize = 12;
/// More bytes than a statement may have, and fewer than a datagram.
const OVERSIZED: usize = 1000;

struct Scenario {
    world: World,
    operator: Identity,
    /// Replaces the last node.
    attacker: Attacker,
    change: u32,
    /// All statements that the operator signed, in order.
    signed: Vec<Statement>,
    /// The nodes' initial records.
    records: Vec<Record>,
    /// Nodes that are revoked now; `ever_revoked` also keeps those accepted again.
    revoked: BTreeSet<usize>,
    ever_revoked: BTreeSet<usize>,
}

impl Scenario {
    /// Creates a cluster whose operator is either the master or an offline key.
    fn new(seed: u64) -> Self {
        let mut world = World::cluster(seed, 4, 1);
        for node in 4..5 + world.random_below(3) {
            world.add(world.settings(&format!("n{node}"), &[World::address(0)]));
        }
        let mut operator = world.nodes[0].identity.clone();
        if world.random_below(2) == 0 {
            operator = Identity::generate(&mut world.rng);
            for node in &mut world.nodes {
                node.settings.operator = Some(digest(&operator.public()));
            }
        }
        (0..world.nodes.len()).for_each(|node| world.boot(node));
        let all = world.running();
        world.wait_connected(seconds(10), "start", &all);
        let cores = world.nodes.iter().flat_map(|node| &node.core);
        let records = cores.map(|core| core.own_record().clone()).collect();
        let last = world.nodes.len() - 1;
        world.kill(last);
        Self {
            attacker: Attacker::with(&world, world.nodes[last].identity.clone()),
            world,
            operator,
            change: 0,
            signed: Vec::new(),
            records,
            revoked: BTreeSet::new(),
            ever_revoked: BTreeSet::new(),
        }
    }

    fn random_below(&mut self, limit: usize) -> usize {
        self.world
            .random_below(u32::try_from(limit).expect("count fits")) as usize
    }

    /// Returns the number of honest nodes.
    fn honest(&self) -> usize {
        self.world.nodes.len() - 1
    }

    /// Honest nodes that belong to the cluster.
    fn members(&self) -> Vec<usize> {
        let all = 0..self.honest();
        all.filter(|node| !self.revoked.contains(node)).collect()
    }

    /// Signs a decision and submits it on the master. Returns whether it had any statements.
    fn decide(&mut self, build: impl FnOnce(&Facts, u64) -> Vec<Content>) -> bool {
        let facts = self.world.nodes[0].report(self.world.now).facts;
        let contents = build(&facts, facts.next_sequence(&self.operator.public()));
        for content in contents.clone() {
            let statement = Statement::sign(content, &cluster(), &self.operator);
            self.world.input(0, Input::Statement(statement.raw()));
            self.signed.push(statement);
        }
        !contents.is_empty()
    }

    /// Makes a random decision, which may revoke the attacker too.
    fn random_decision(&mut self) {
        let node = 1 + self.random_below(self.honest());
        let about = name(&format!("n{node}"));
        let guest = name("guest");
        match self.world.random_below(6) {
            0 => drop(self.decide(revoke_accept_lock::close)),
            1 => drop(self.decide(revoke_accept_lock::open)),
            2 if self.revoked.contains(&node) => {
                let build =
                    |facts: &Facts, sequence| revoke_accept_lock::accept(facts, sequence, &about);
                if self.decide(|facts, sequence| build(facts, sequence).unwrap_or_default()) {
                    self.revoked.remove(&node);
                }
            }
            2 | 3 if self.members().len() > 3 => {
                let build =
                    |facts: &Facts, sequence| revoke_accept_lock::revoke(facts, sequence, &about);
                if self.decide(|facts, sequence| build(facts, sequence).unwrap_or_default()) {
                    self.revoked.insert(node);
                    self.ever_revoked.insert(node);
                }
            }
            4 => drop(self.decide(|_, sequence| revoke_accept_lock::withdraw(sequence, &guest))),
            _ => {
                let secret = Secret::generate(&mut self.world.rng);
                self.decide(|facts, sequence| invitation(facts, sequence, &secret));
            }
        }
    }

    /// Returns a forged, corrupted or replayed statement.
    fn bad_statement(&mut self) -> Vec<u8> {
        let at = self.random_below(self.signed.len());
        let genuine = self.signed[at].clone();
        let mut raw = genuine.raw().to_vec();
        let at = self.random_below(raw.len());
        match self.world.random_below(8) {
            0..3 => return self.forged(),
            3 => {}
            4 => {
                let elsewhere = "bases".parse().expect("valid name");
                let content = genuine.content().clone();
                return Statement::sign(content, &elsewhere, &self.operator)
                    .raw()
                    .to_vec();
            }
            5 => raw.truncate(at),
            6 => raw[at] ^= 1 << self.world.random_below(8),
            _ => raw.resize(OVERSIZED, 0),
        }
        raw
    }

    /// Returns a statement signed by the attacker, or by a master without authority.
    fn forged(&mut self) -> Vec<u8> {
        let kind = 1 + self.world.random_below(6) as u8;
        let kind = StatementKind::of(kind).expect("one of six");
        let [about, subject_node] = [(); 2].map(|()| self.random_below(self.world.nodes.len()));
        let newest = self
            .signed
            .last()
            .expect("a statement was signed")
            .content()
            .sequence;
        let mut random = [0; 52];
        self.world.rng.fill_bytes(&mut random);
        let tail = Tail {
            until: Some(Timestamp(u64::from(u32::MAX) * 60)),
            keys: (self.world.random_below(2) == 0).then(|| random.to_vec()),
            record: (self.world.random_below(4) == 0).then_some(u64::MAX),
            ..Tail::default()
        };
        let content = Content {
            kind,
            sequence: self
                .world
                .choose(&[(1, newest), (2, newest + 1), (1, u64::MAX)]),
            name: kind.is_about_node().then(|| name(&format!("n{about}"))),
            subject: self.world.choose(&[
                (1, NOBODY),
                (1, CLOSED),
                (2, self.world.nodes[subject_node].identity.public()),
            ]),
            tail: tail.encode(),
        };
        let master = &self.world.nodes[0].identity;
        let is_operator = master.public() == self.operator.public();
        let signer = if self.world.rng.next_u32() & 1 == 0 && !is_operator {
            master
        } else {
            &self.attacker.identity
        };
        Statement::sign(content, &cluster(), signer).raw().to_vec()
    }

    /// Sends a HELLO under the attacker's own name, followed by forgeries.
    fn attack(&mut self, node: usize) {
        self.change += 1;
        let own = format!("n{}", self.honest());
        let key = self.attacker.identity.wireguard_public();
        let introduction = self.attacker.record(&own, key, self.change);
        let to = World::address(node);
        self.attacker.hello(&mut self.world, to, introduction.raw());
        for _ in 0..FORGERIES_PER_HELLO {
            let forgery = self.bad_statement();
            let at = self.random_below(self.records.len());
            let parts = match self.world.random_below(6) {
                0 => [Part::Record(self.records[at].raw())],
                _ => [Part::Statement(&forgery)],
            };
            let flags = self.world.choose(&[(2, 0), (1, FLAG_REFUSED)]);
            if !self.attacker.sync(&mut self.world, to, flags, &parts) {
                return;
            }
        }
    }

    /// Checks the invariants that must hold at all times.
    fn check_invariants(&self) {
        let signed: BTreeSet<&[u8]> = self.signed.iter().map(Statement::raw).collect();
        for node in 0..self.honest() {
            let machine = &self.world.nodes[node];
            let stored = machine
                .core
                .iter()
                .flat_map(|core| core.saved(self.world.now).log)
                .map(|logged| logged.statement);
            for stored in stored {
                assert!(signed.contains(stored.raw()), "n{node} holds {stored:?}");
            }
            let mut notices = machine.notices.iter().map(Notice::code);
            assert!(
                self.ever_revoked.contains(&node)
                    || !notices
                        .any(|code| [Code::E_MESH_SHUT_OUT, Code::E_MESH_CLOSED].contains(&code)),
                "n{node} is a member, but reported a refusal"
            );
        }
    }

    /// Checks the state after convergence.
    fn check_final_state(&mut self) {
        let members = self.members();
        self.world.advance(seconds(60));
        self.world
            .wait_until(seconds(60), "all members connect", |world| {
                world.all_connected(&members)
            });
        self.check_invariants();
        for node in members {
            let core = self.world.nodes[node].core();
            let missing = self
                .signed
                .iter()
                .find(|statement| !core.has_statement(statement.raw()));
            assert_eq!(missing, None, "n{node}");
            for other in &self.revoked {
                let revoked_name = &self.world.nodes[*other].settings.node;
                let mut listed = self.world.nodes[node]
                    .report(self.world.now)
                    .members
                    .into_iter();
                assert!(
                    listed.all(|member| member.name != *revoked_name),
                    "n{node} lists n{other}"
                );
                assert!(
                    !self.world.connected(node, *other),
                    "n{other} is back at n{node}"
                );
            }
        }
    }
}

fn invitation(facts: &Facts, sequence: u64, secret: &Secret) -> Vec<Content> {
    let keys = Keys {
        overlay: KEY.parse().expect("valid key"),
        agent: None,
    };
    let until = Timestamp(2_000_000_000);
    let invited = revoke_accept_lock::invite(facts, sequence, &name("guest"), secret, &keys, until);
    invited.expect("the keys have room")
}

#[test]
fn forged_statements_are_never_stored() {
    seeds(60, |seed| {
        let mut scenario = Scenario::new(seed);
        scenario.decide(revoke_accept_lock::open);
        scenario.attack(1);
        let counters = scenario.world.nodes[1].report(scenario.world.now).counters;
        assert!(counters.statements_refused > 0, "{counters:?}");
        for _ in 0..3 + scenario.world.random_below(8) {
            match scenario.world.random_below(4) {
                0 => scenario.random_decision(),
                1 => {
                    let node = scenario.random_below(scenario.honest());
                    scenario.world.kill(node);
                    scenario.world.advance(seconds(2));
                    scenario.world.boot(node);
                }
                _ => {
                    let node = scenario.random_below(scenario.honest());
                    scenario.attack(node);
                }
            }
            scenario.check_invariants();
            let delay = scenario.world.random_below(20);
            scenario.world.advance(seconds(delay.into()));
        }
        scenario.check_final_state();
    });
}

/// Signs a statement with the invitation's key.
fn by_guest(
    secret: &Secret,
    kind: StatementKind,
    sequence: u64,
    about: &str,
    subject: [u8; 32],
) -> Statement {
    let content = Content {
        kind,
        sequence,
        name: kind.is_about_node().then(|| name(about)),
        subject,
        tail: Vec::new(),
    };
    Statement::sign(content, &cluster(), &secret.guest(&cluster()))
}

#[test]
fn conflicting_claims_affect_no_other_name() {
    seeds(20, |seed| {
        use StatementKind::{Accept, Lock, Revoke};
        let mut world = connected_cluster(seed, 5);
        let invite = |world: &mut World| {
            let secret = Secret::generate(&mut world.rng);
            let mut sequence = 0;
            decide(world, |facts, next| {
                sequence = next;
                invitation(facts, next, &secret)
            });
            world.advance(seconds(10));
            (secret, sequence)
        };
        let (secret, sequence) = invite(&mut world);
        let own = |node: usize, world: &World| world.nodes[node].identity.public();
        let two =
            [[1; 32], [2; 32]].map(|subject| by_guest(&secret, Accept, sequence, "guest", subject));
        let forgeries = [
            by_guest(&secret, Accept, sequence + 1, "guest", [3; 32]),
            by_guest(&secret, Accept, sequence, "guest", NOBODY),
            by_guest(&secret, Accept, sequence, "n3", [3; 32]),
            by_guest(&secret, Revoke, sequence, "n3", own(3, &world)),
            by_guest(&secret, Revoke, sequence, "guest", own(3, &world)),
            by_guest(&secret, Lock, sequence, "", CLOSED),
        ];
        for node in 1..5 {
            world.input(node, Input::Statement(two[node % 2].raw()));
            for forgery in &forgeries {
                world.input(node, Input::Statement(forgery.raw()));
            }
        }
        world.advance(seconds(60));
        assert!(world.all_connected(&[0, 1, 2, 3, 4]));
        let has_statement = |world: &World, node: usize, statement: &Statement| {
            let core = world.nodes[node].core();
            core.has_statement(statement.raw())
        };
        for node in 0..5 {
            let holders = |node: usize| world.nodes[node].report(world.now).holders;
            assert_eq!(holders(node), holders(0), "n{node} has the same holder");
            assert_eq!(holders(node).len(), 1);
            assert!(
                !forgeries
                    .iter()
                    .any(|forgery| has_statement(&world, node, forgery))
            );
        }
        // A new invitation resolves the conflict on all nodes.
        let (secret, sequence) = invite(&mut world);
        let accepted = by_guest(&secret, Accept, sequence, "guest", [4; 32]);
        world.input(4, Input::Statement(accepted.raw()));
        world.wait_until(seconds(20), "all agree", |world| {
            let expected = [(name("guest"), Holder::Accepted([4; 32]))];
            (0..5).all(|node| world.nodes[node].report(world.now).holders == expected)
        });
    });
}
