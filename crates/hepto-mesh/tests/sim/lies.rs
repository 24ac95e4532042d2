//! A member that lies about what the operator said. It has the overlay key, its own true identity, and every statement that was
//! ever made. Whatever it says, and to whom:
//!
//! - what a node holds was said by the operator, and once all is quiet it is all of that;
//! - who belongs to the cluster reaches all others, and is not told that it was shut out;
//! - who was shut out is in nobody's list.

use std::collections::BTreeSet;

use hepto_mesh::core::{Holder, Input, Notice};
use hepto_mesh::identity::{Identity, digest};
use hepto_mesh::invitation::Secret;
use hepto_mesh::order::{self, Facts};
use hepto_mesh::record::Record;
use hepto_mesh::seal::message::{FLAG_REFUSED, Part};
use hepto_mesh::sealed_keys::Keys;
use hepto_mesh::statement::{CLOSED, Content, NOBODY, Statement, StatementKind, Tail};
use rand_core::Rng;

use crate::liar::Liar;
use crate::life::up;
use crate::seeds;
use crate::trust::say;
use crate::world::{KEY, World, cluster, name, seconds};

/// Lies that the liar gets told after one HELLO: a conversation has 16 datagrams.
const TOLD: usize = 12;
/// More bytes than a statement may have, and fewer than a datagram.
const OVERSIZED: usize = 1000;

struct Court {
    world: World,
    operator: Identity,
    /// In the place of the last node.
    liar: Liar,
    change: u32,
    /// All that the operator said, in order.
    said: Vec<Statement>,
    /// What the nodes said of themselves at the beginning.
    records: Vec<Record>,
    /// Who is shut out now, and who ever was.
    out: BTreeSet<usize>,
    ever_out: BTreeSet<usize>,
}

impl Court {
    /// The operator is the master, or somebody whom no node has.
    fn new(seed: u64) -> Self {
        let mut world = World::cluster(seed, 4, 1);
        for node in 4..5 + world.below(3) {
            let settings = world.settings(&format!("n{node}"), &[World::address(0)]);
            world.add(settings);
        }
        let mut operator = world.nodes[0].identity.clone();
        if world.below(2) == 0 {
            operator = Identity::generate(&mut world.rng);
            for node in &mut world.nodes {
                node.settings.operator = Some(digest(&operator.public()));
            }
        }
        (0..world.nodes.len()).for_each(|node| world.boot(node));
        let all = world.running();
        world.within(seconds(10), "start", |world| world.all_connected(&all));
        let cores = world.nodes.iter().flat_map(|node| &node.core);
        let records = cores.map(|core| core.own_record().clone()).collect();
        let last = world.nodes.len() - 1;
        world.kill(last);
        Self {
            liar: Liar::with(&world, world.nodes[last].identity.clone()),
            world,
            operator,
            change: 0,
            said: Vec::new(),
            records,
            out: BTreeSet::new(),
            ever_out: BTreeSet::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.world.below(u32::try_from(limit).expect("few")) as usize
    }

    /// Those who tell the truth.
    fn honest(&self) -> usize {
        self.world.nodes.len() - 1
    }

    /// Honest nodes that belong to the cluster.
    fn members(&self) -> Vec<usize> {
        let all = 0..self.honest();
        all.filter(|node| !self.out.contains(node)).collect()
    }

    /// Has the operator say something at the master. Says whether there was anything to say.
    fn say(&mut self, order: impl FnOnce(&Facts, u64) -> Vec<Content>) -> bool {
        let facts = self.world.nodes[0].report(self.world.now).facts;
        let contents = order(&facts, facts.next(&self.operator.public()));
        for content in contents.clone() {
            let statement = Statement::sign(content, &cluster(), &self.operator);
            self.world.input(0, Input::Statement(statement.raw()));
            self.said.push(statement);
        }
        !contents.is_empty()
    }

    /// The operator decides something. The liar itself may be shut out too.
    fn decide(&mut self) {
        let node = 1 + self.below(self.honest());
        let about = name(&format!("n{node}"));
        let guest = name("guest");
        match self.world.below(6) {
            0 => drop(self.say(order::close)),
            1 => drop(self.say(order::open)),
            2 if self.out.contains(&node) => {
                let order = |facts: &Facts, sequence| order::accept(facts, sequence, &about);
                if self.say(|facts, sequence| order(facts, sequence).unwrap_or_default()) {
                    self.out.remove(&node);
                }
            }
            2 | 3 if self.members().len() > 3 => {
                let order = |facts: &Facts, sequence| order::revoke(facts, sequence, &about);
                if self.say(|facts, sequence| order(facts, sequence).unwrap_or_default()) {
                    self.out.insert(node);
                    self.ever_out.insert(node);
                }
            }
            4 => drop(self.say(|_, sequence| order::withdraw(sequence, &guest))),
            _ => {
                let secret = Secret::generate(&mut self.world.rng);
                self.say(|facts, sequence| invitation(facts, sequence, &secret));
            }
        }
    }

    /// Something that the operator never said, or does not say any more.
    fn lie(&mut self) -> Vec<u8> {
        let at = self.below(self.said.len());
        let truth = self.said[at].clone();
        let mut raw = truth.raw().to_vec();
        let at = self.below(raw.len());
        match self.world.below(8) {
            0..3 => return self.forged(),
            3 => {}
            4 => {
                let elsewhere = "bases".parse().expect("a name");
                let content = truth.content().clone();
                return Statement::sign(content, &elsewhere, &self.operator)
                    .raw()
                    .to_vec();
            }
            5 => raw.truncate(at),
            6 => raw[at] ^= 1 << self.world.below(8),
            _ => raw.resize(OVERSIZED, 0),
        }
        raw
    }

    /// A statement of the liar's own, or of a master whose word does not count.
    fn forged(&mut self) -> Vec<u8> {
        let kind = 1 + self.world.below(6) as u8;
        let kind = StatementKind::of(kind).expect("one of six");
        let [about, meant] = [(); 2].map(|()| self.below(self.world.nodes.len()));
        let newest = self.said.last().expect("something").content().sequence;
        let mut random = [0; 52];
        self.world.rng.fill_bytes(&mut random);
        let tail = Tail {
            until: Some(u64::from(u32::MAX) * 60),
            keys: (self.world.below(2) == 0).then(|| random.to_vec()),
            record: (self.world.below(4) == 0).then_some(u64::MAX),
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
                (2, self.world.nodes[meant].identity.public()),
            ]),
            tail: tail.encode(),
        };
        let master = &self.world.nodes[0].identity;
        let is_operator = master.public() == self.operator.public();
        let signer = if self.world.rng.next_u32() & 1 == 0 && !is_operator {
            master
        } else {
            &self.liar.identity
        };
        Statement::sign(content, &cluster(), signer).raw().to_vec()
    }

    /// The liar says HELLO to a node under its own name, and then what it likes.
    fn lie_to(&mut self, node: usize) {
        self.change += 1;
        let own = format!("n{}", self.honest());
        let key = self.liar.identity.wireguard_public();
        let introduction = self.liar.record(&own, key, self.change);
        let to = World::address(node);
        self.liar.hello(&mut self.world, to, introduction.raw());
        for _ in 0..TOLD {
            let lie = self.lie();
            let at = self.below(self.records.len());
            let parts = match self.world.below(6) {
                0 => [Part::Record(self.records[at].raw())],
                _ => [Part::Statement(&lie)],
            };
            let flags = self.world.choose(&[(2, 0), (1, FLAG_REFUSED)]);
            if !self.liar.sync(&mut self.world, to, flags, &parts) {
                return;
            }
        }
    }

    /// What holds at any moment.
    fn look(&self) {
        let said: BTreeSet<&[u8]> = self.said.iter().map(Statement::raw).collect();
        for node in 0..self.honest() {
            let it = &self.world.nodes[node];
            let held = it
                .core
                .iter()
                .flat_map(|core| core.saved(self.world.now).log)
                .map(|logged| logged.statement);
            for held in held {
                assert!(said.contains(held.raw()), "n{node} holds {held:?}");
            }
            let mut notices = it.notices.iter().map(Notice::code);
            assert!(
                self.ever_out.contains(&node)
                    || !notices.any(|code| ["E-MESH-SHUT-OUT", "E-MESH-CLOSED"].contains(&code)),
                "n{node} belongs to the cluster, and was told otherwise"
            );
        }
    }

    /// What holds once all is quiet.
    fn end(&mut self) {
        let members = self.members();
        self.world.pass(seconds(60));
        self.world.within(seconds(60), "all are there", |world| {
            world.all_connected(&members)
        });
        self.look();
        for node in members {
            let core = self.world.nodes[node].core.as_ref().expect("it runs");
            let missing = self.said.iter().find(|it| !core.holds(it.raw()));
            assert_eq!(missing, None, "n{node}");
            for out in &self.out {
                let lost = &self.world.nodes[*out].settings.node;
                let mut listed = self.world.nodes[node]
                    .report(self.world.now)
                    .members
                    .into_iter();
                assert!(
                    listed.all(|member| member.name != *lost),
                    "n{node} lists n{out}"
                );
                assert!(
                    !self.world.connected(node, *out),
                    "n{out} is back at n{node}"
                );
            }
        }
    }
}

fn invitation(facts: &Facts, sequence: u64, secret: &Secret) -> Vec<Content> {
    let keys = Keys {
        overlay: KEY.parse().expect("a key"),
        agent: None,
    };
    let until = 2_000_000_000;
    let invited = order::invite(facts, sequence, &name("guest"), secret, &keys, until);
    invited.expect("the keys have room")
}

#[test]
fn what_a_member_makes_up_is_held_by_nobody() {
    seeds(60, |seed| {
        let mut court = Court::new(seed);
        court.say(order::open);
        court.lie_to(1);
        let counters = court.world.nodes[1].report(court.world.now).counters;
        assert!(counters.statements_refused > 0, "{counters:?}");
        for _ in 0..3 + court.world.below(8) {
            match court.world.below(4) {
                0 => court.decide(),
                1 => {
                    let node = court.below(court.honest());
                    court.world.kill(node);
                    court.world.pass(seconds(2));
                    court.world.boot(node);
                }
                _ => {
                    let node = court.below(court.honest());
                    court.lie_to(node);
                }
            }
            court.look();
            let pause = court.world.below(20);
            court.world.pass(seconds(pause.into()));
        }
        court.end();
    });
}

/// What a guest signs with the invitation's key.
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
fn a_guest_that_contradicts_itself_harms_no_other_name() {
    seeds(20, |seed| {
        use StatementKind::{Accept, Lock, Revoke};
        let mut world = up(seed, 5);
        let invite = |world: &mut World| {
            let secret = Secret::generate(&mut world.rng);
            let mut sequence = 0;
            say(world, |facts, next| {
                sequence = next;
                invitation(facts, next, &secret)
            });
            world.pass(seconds(10));
            (secret, sequence)
        };
        let (secret, sequence) = invite(&mut world);
        let own = |node: usize, world: &World| world.nodes[node].identity.public();
        let two =
            [[1; 32], [2; 32]].map(|subject| by_guest(&secret, Accept, sequence, "guest", subject));
        let false_ones = [
            by_guest(&secret, Accept, sequence + 1, "guest", [3; 32]),
            by_guest(&secret, Accept, sequence, "guest", NOBODY),
            by_guest(&secret, Accept, sequence, "n3", [3; 32]),
            by_guest(&secret, Revoke, sequence, "n3", own(3, &world)),
            by_guest(&secret, Revoke, sequence, "guest", own(3, &world)),
            by_guest(&secret, Lock, sequence, "", CLOSED),
        ];
        for node in 1..5 {
            world.input(node, Input::Statement(two[node % 2].raw()));
            for lie in &false_ones {
                world.input(node, Input::Statement(lie.raw()));
            }
        }
        world.pass(seconds(60));
        assert!(world.all_connected(&[0, 1, 2, 3, 4]));
        let holds = |world: &World, node: usize, statement: &Statement| {
            let core = world.nodes[node].core.as_ref().expect("it runs");
            core.holds(statement.raw())
        };
        for node in 0..5 {
            let holders = |node: usize| world.nodes[node].report(world.now).holders;
            assert_eq!(holders(node), holders(0), "n{node} has the same holder");
            assert_eq!(holders(node).len(), 1);
            assert!(!false_ones.iter().any(|lie| holds(&world, node, lie)));
        }
        // Another invitation settles it everywhere.
        let (secret, sequence) = invite(&mut world);
        let accepted = by_guest(&secret, Accept, sequence, "guest", [4; 32]);
        world.input(4, Input::Statement(accepted.raw()));
        world.within(seconds(20), "all agree", |world| {
            let expected = [(name("guest"), Holder::Accepted([4; 32]))];
            (0..5).all(|node| world.nodes[node].report(world.now).holders == expected)
        });
    });
}
