//! Model-based test of membership: real cores on the simulated network, compared with the
//! [reference model](reference) after every step.

mod reference;

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_mesh::core::Input;
use hepto_mesh::identity::{Identity, digest};
use hepto_mesh::key_derivation::{DerivedKeys, OverlayKey};
use hepto_mesh::statement::Statement;
use hepto_mesh::{revoke_accept_lock, rotation};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use proptest_state_machine::{ReferenceStateMachine, StateMachineTest};

use crate::seeds;
use crate::world::{World, cluster, name, seconds};
use reference::{Command, Model, NODES, Nodes, Side, Transition};

const GRACE: Duration = Duration::from_secs(30 * 24 * 3600);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// Longer than the delay after which nodes drop peers that are not accepted.
const STABLE_FOR: Duration = Duration::from_secs(40);

fn node_name(node: usize) -> NodeName {
    name(&format!("n{node}"))
}

/// How the cluster differs from the expected state.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Mismatch(String);

struct Cluster {
    world: World,
    operator: Option<Identity>,
    /// Signed revocations that are not applied yet, by target.
    signed: BTreeMap<usize, Vec<Statement>>,
    /// Peer store and key file of each node.
    backup: Vec<(Vec<u8>, DerivedKeys)>,
    /// Every key that a rotation made.
    keys: Vec<OverlayKey>,
}

impl Cluster {
    fn sign(&mut self, on: usize, command: Command) -> Vec<Statement> {
        let node = &self.world.nodes[on];
        let signer = self.operator.as_ref().unwrap_or(&node.identity).clone();
        let facts = node.report(self.world.now).facts;
        let sequence = facts.next_sequence(&signer.public());
        let contents = match command {
            Command::Revoke(target) => {
                revoke_accept_lock::revoke(&facts, sequence, &node_name(target))
                    .expect("the revocation fits")
            }
            Command::Accept(target) => {
                revoke_accept_lock::accept(&facts, sequence, &node_name(target))
                    .expect("the acceptance fits")
            }
            Command::Lock => revoke_accept_lock::close(&facts, sequence),
            Command::Unlock => revoke_accept_lock::open(&facts, sequence),
            Command::Rotate => {
                let id = |key: &OverlayKey| key.derive(&cluster()).key_id;
                // One operator key on both sides of a split can pick the same key ID twice.
                let key =
                    std::iter::repeat_with(|| rotation::generate(&facts, &mut self.world.rng))
                        .find(|key| self.keys.iter().all(|other| id(other) != id(key)))
                        .expect("the iterator is endless");
                self.keys.push(key.clone());
                rotation::statements(&facts, sequence, &key, GRACE, &[], &mut self.world.rng)
            }
        };
        let sign = |content| Statement::sign(content, &cluster(), &signer);
        contents.into_iter().map(sign).collect()
    }

    fn submit(&mut self, on: usize, statements: &[Statement]) {
        for statement in statements {
            self.world.input(on, Input::Statement(statement.raw()));
        }
    }

    fn run(&mut self, on: usize, command: Command) {
        if let Command::Accept(target) = command {
            self.wait("the node applies", |cluster| {
                let report = cluster.world.nodes[on].report(cluster.world.now);
                let mut applicants = report.applicants.iter();
                let applies = applicants.any(|applicant| applicant.name == node_name(target));
                if !applies {
                    return Err(Mismatch(format!("n{target} at n{on}")));
                }
                Ok(())
            });
        }
        let statements = self.sign(on, command);
        self.submit(on, &statements);
    }

    fn restart(&mut self, node: usize) {
        self.world.stop(node);
        self.world.advance(seconds(2));
        self.world.boot(node);
    }

    fn back_up(&mut self) {
        let nodes = self.world.nodes.iter();
        self.backup = nodes
            .map(|machine| (machine.disk.clone(), machine.settings.keys.clone()))
            .collect();
    }

    fn restore(&mut self, node: usize) {
        let Some((disk, keys)) = self.backup.get(node).cloned() else {
            return self.restart(node);
        };
        self.world.kill(node);
        self.world.nodes[node].disk = disk;
        self.world.nodes[node].settings.keys = keys;
        self.world.nodes[node].offline_until = self.world.now + seconds(10);
        self.world.boot(node);
        if self.world.nodes[node].report(self.world.now).is_operator {
            self.run(node, Command::Lock);
        }
    }

    /// Adds a node with the config and the key of the safe master.
    fn join(&mut self, safe: usize) {
        let node = self.world.nodes.len();
        let mut settings = self.world.nodes[safe].settings.clone();
        settings.node = node_name(node);
        self.world.add(settings);
        self.world.boot(node);
        if self.world.nodes[safe].report(self.world.now).closed {
            self.run(safe, Command::Accept(node));
        }
    }

    /// The members that a node lists, itself included.
    fn listed(&self, node: usize) -> Nodes {
        let members = self.world.nodes[node].report(self.world.now).members;
        let number = |name: &NodeName| {
            name.as_str()[1..]
                .parse::<usize>()
                .expect("a name such as n3")
        };
        members
            .iter()
            .map(|member| number(&member.name))
            .chain([node])
            .collect()
    }

    /// Whether all members of a side list the expected members, reach each other, and have the
    /// same key and lock. Those in `either` may be listed or not, but by all or none.
    fn matches(&self, side: &Side, either: &Nodes) -> Result<(), Mismatch> {
        let members: Vec<_> = side.members().into_iter().collect();
        let all: Nodes = (0..self.world.nodes.len()).collect();
        let expected = &all - &side.revoked;
        let state = |node: usize| {
            let machine = &self.world.nodes[node];
            let core = machine.core.as_ref().expect("the node runs");
            let closed = machine.report(self.world.now).closed;
            (self.listed(node), closed, core.overlay_key().check_value())
        };
        for node in members.iter().copied() {
            let own = state(node);
            let first = state(members[0]);
            if &own.0 - either != expected || own != first {
                return Err(Mismatch(format!(
                    "n{node} has {own:?}, n{} {first:?}, expected {expected:?}",
                    members[0]
                )));
            }
            let mut revoked = side.revoked.difference(either);
            if let Some(revoked) = revoked.find(|other| self.world.connected(node, **other)) {
                return Err(Mismatch(format!("n{node} talks to the revoked n{revoked}")));
            }
        }
        if !self.world.all_connected(&members) {
            return Err(Mismatch(format!("{members:?} are not connected")));
        }
        Ok(())
    }

    fn wait(&mut self, what: &str, check: impl Fn(&Self) -> Result<(), Mismatch>) {
        let deadline = self.world.now + CONVERGENCE_TIMEOUT;
        while let Err(error) = check(self) {
            assert!(self.world.now < deadline, "timeout until {what}: {error}");
            self.world.advance(seconds(5));
        }
    }

    fn converge(&mut self, model: &Model, either: &Nodes) {
        let check = |cluster: &Self| {
            let mut sides = model.sides.iter();
            sides.try_for_each(|side| cluster.matches(side, either))
        };
        for _ in 0..2 {
            self.wait("it converges", check);
            self.world.advance(STABLE_FOR);
        }
        check(self).expect("the nodes stay converged");
    }
}

impl StateMachineTest for Cluster {
    type SystemUnderTest = Self;
    type Reference = Model;

    fn init_test(model: &Model) -> Self {
        let mut world = World::cluster(model.seed, NODES, NODES);
        let operator = model
            .has_operator
            .then(|| Identity::generate(&mut world.rng));
        for node in 0..NODES {
            let settings = &mut world.nodes[node].settings;
            settings.masters = model.masters.iter().copied().map(node_name).collect();
            settings.operator = operator.as_ref().map(|operator| digest(&operator.public()));
            settings.relay = Some(false);
            world.boot(node);
        }
        let mut cluster = Self {
            world,
            operator,
            signed: BTreeMap::new(),
            backup: Vec::new(),
            keys: Vec::new(),
        };
        cluster.converge(model, &Nodes::new());
        cluster.back_up();
        cluster
    }

    fn apply(mut cluster: Self, model: &Model, transition: Transition) -> Self {
        match transition {
            Transition::Run { on, command } => cluster.run(on, command),
            Transition::Sign { on, target } => {
                let statements = cluster.sign(on, Command::Revoke(target));
                cluster.signed.insert(target, statements);
            }
            Transition::Apply { on, target } => {
                let statements = cluster
                    .signed
                    .remove(&target)
                    .expect("the master signed while offline");
                cluster.submit(on, &statements);
            }
            Transition::Split(cut) => {
                for (one, other) in cut
                    .iter()
                    .flat_map(|one| model.sides[0].nodes.iter().map(move |other| (one, other)))
                {
                    let [one, other] = [one, other].map(|node| World::address(*node).ip());
                    cluster
                        .world
                        .blackholed
                        .extend([(one, other), (other, one)]);
                }
            }
            Transition::Heal => cluster.world.blackholed.clear(),
            Transition::Restart(node) => cluster.restart(node),
            Transition::Backup => cluster.back_up(),
            Transition::Restore(node) => cluster.restore(node),
            Transition::Join => cluster.join(model.safe()),
            Transition::ChangeMasters(masters) => {
                let size = model.size;
                let first = cluster.world.random_below(NODES as u32) as usize;
                for node in (0..size).map(|step| (first + step) % size) {
                    let masters = masters.iter().copied().map(node_name).collect();
                    cluster.world.nodes[node].settings.masters = masters;
                    cluster.restart(node);
                }
            }
        }
        if !model.contested.is_empty() {
            cluster.converge(model, &model.contested);
            for target in &model.contested {
                cluster.run(model.safe(), Command::Revoke(*target));
            }
        }
        cluster.converge(model, &Nodes::new());
        cluster
    }

    /// Every run ends with a node that joins after all of it.
    fn teardown(mut cluster: Self, mut model: Model) {
        let heal = (model.sides.len() > 1).then_some(Transition::Heal);
        for transition in heal.into_iter().chain([Transition::Join]) {
            model = Model::apply(model, &transition);
            cluster = Self::apply(cluster, &model, transition);
        }
    }
}

#[test]
fn membership_matches_the_reference_model() {
    seeds(12, |seed| {
        let config = Config {
            cases: 1,
            rng_seed: RngSeed::Fixed(seed),
            failure_persistence: None,
            max_shrink_iters: 60,
            ..Config::default()
        };
        let run = |(model, transitions, seen)| {
            Cluster::test_sequential(config.clone(), model, transitions, seen);
            Ok(())
        };
        let result = TestRunner::new(config.clone()).run(&Model::sequential_strategy(6..16), run);
        result.unwrap_or_else(|error| panic!("{error}"));
    });
}

/// Runs one fixed history through the model.
fn replay(model: Model, transitions: &[Transition]) {
    Cluster::test_sequential(Config::default(), model, transitions.to_vec(), None);
}

fn run(on: usize, command: Command) -> Transition {
    Transition::Run { on, command }
}

#[test]
fn two_revocations_signed_offline_both_hold() {
    let sign = |target| Transition::Sign { on: 0, target };
    let apply = |target| Transition::Apply { on: 0, target };
    replay(
        Model::new(1, true, 1),
        &[sign(5), sign(6), apply(5), apply(6)],
    );
}

#[test]
fn revocation_survives_a_concurrent_revocation_or_lock() {
    for concurrent in [Command::Revoke(6), Command::Lock] {
        let history = [
            Transition::Split(Nodes::from([1, 7])),
            run(0, Command::Revoke(5)),
            run(1, Command::Unlock),
            run(1, concurrent),
        ];
        replay(Model::new(2, false, 3), &history);
    }
}

#[test]
fn late_joiner_enforces_the_decisions_of_a_replaced_and_revoked_founder() {
    let history = [
        run(0, Command::Revoke(5)),
        Transition::ChangeMasters(vec![1]),
        Transition::Join,
        run(1, Command::Revoke(0)),
    ];
    replay(Model::new(3, false, 1), &history);
}

#[test]
fn revoked_master_decides_nothing_in_a_partition() {
    let history = [
        run(0, Command::Revoke(7)),
        Transition::Split(Nodes::from([1, 6, 7])),
        run(0, Command::Revoke(1)),
        run(1, Command::Accept(7)),
        run(1, Command::Revoke(2)),
        run(1, Command::Revoke(5)),
        run(1, Command::Rotate),
        run(1, Command::Unlock),
    ];
    replay(Model::new(4, false, 3), &history);
}
