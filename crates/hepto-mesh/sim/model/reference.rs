//! The reference model of the membership, written without statements, signatures or sequences.
//!
//! The cluster is whole or split in two. Each side has one history, and healing merges the two.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest_state_machine::ReferenceStateMachine;

/// Nodes at the start. The first five can be masters.
pub const NODES: usize = 8;
const CANDIDATES: usize = 5;
const MAX_NODES: usize = 10;
/// A node keeps five keys, and a revoked one needs a shared key to apply again.
const MAX_ROTATIONS: usize = 3;

pub type Nodes = BTreeSet<usize>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Revoke(usize),
    Accept(usize),
    Lock,
    Unlock,
    Rotate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transition {
    /// An administrator runs a command on a node.
    Run {
        on: usize,
        command: Command,
    },
    /// A revocation is printed and signed offline, and not applied yet.
    Sign {
        on: usize,
        target: usize,
    },
    /// The signed revocation is applied.
    Apply {
        on: usize,
        target: usize,
    },
    /// These nodes lose contact with all others.
    Split(Nodes),
    Heal,
    Restart(usize),
    /// All nodes are backed up.
    Backup,
    /// The node is restored from the backup, and locks the cluster before it reaches anyone.
    Restore(usize),
    Join,
    /// Every config gets this list, one node after another. The first is the new `safe` master.
    ChangeMasters(Vec<usize>),
}

/// One side of a split, or the whole cluster.
#[derive(Debug, Clone, Default)]
pub struct Side {
    pub nodes: Nodes,
    pub revoked: Nodes,
    /// The commands since the split, each with the node that ran it.
    history: Vec<(usize, Command)>,
}

impl Side {
    /// The members on this side.
    pub fn members(&self) -> Nodes {
        &self.nodes - &self.revoked
    }
}

#[derive(Debug, Clone)]
pub struct Model {
    pub seed: u64,
    /// Whether `cluster.operator` names an offline key.
    pub has_operator: bool,
    pub masters: Vec<usize>,
    pub size: usize,
    pub sides: Vec<Side>,
    /// Nodes for which the last heal allows either outcome. The administrator revokes them.
    pub contested: Nodes,
    /// Nodes whose decisions may be void. Accepting one would put those in force.
    overruled: Nodes,
    signed: Nodes,
    revoked_at_split: Nodes,
    rotations: usize,
}

impl Model {
    /// A whole cluster whose first nodes are its masters.
    pub fn new(seed: u64, has_operator: bool, masters: usize) -> Self {
        Self {
            seed,
            has_operator,
            masters: (0..masters).collect(),
            size: NODES,
            sides: vec![Side {
                nodes: (0..NODES).collect(),
                ..Side::default()
            }],
            contested: Nodes::new(),
            overruled: Nodes::new(),
            signed: Nodes::new(),
            revoked_at_split: Nodes::new(),
            rotations: 0,
        }
    }

    /// A master that nobody revokes, so that somebody is left to settle conflicts.
    pub fn safe(&self) -> usize {
        self.masters[0]
    }

    pub fn side_of(&self, node: usize) -> &Side {
        let mut sides = self.sides.iter();
        sides
            .find(|side| side.nodes.contains(&node))
            .expect("every node is on a side")
    }

    fn is_member(&self, node: usize) -> bool {
        node < self.size && !self.side_of(node).revoked.contains(&node)
    }

    fn may_run(&self, on: usize, command: Command) -> bool {
        if !self.is_member(on) || !(self.has_operator || self.masters.contains(&on)) {
            return false;
        }
        let side = self.side_of(on);
        match command {
            Command::Revoke(target) => {
                target < self.size
                    && ![on, self.safe()].contains(&target)
                    && !side.revoked.contains(&target)
            }
            Command::Accept(target) => {
                side.nodes.contains(&target)
                    && side.revoked.contains(&target)
                    && !self.overruled.contains(&target)
            }
            Command::Lock | Command::Unlock => true,
            Command::Rotate => self.rotations < MAX_ROTATIONS,
        }
    }

    fn run(&mut self, on: usize, command: Command) {
        let mut sides = self.sides.iter_mut();
        let side = sides
            .find(|side| side.nodes.contains(&on))
            .expect("every node is on a side");
        side.history.push((on, command));
        match command {
            Command::Revoke(target) => {
                side.revoked.insert(target);
                self.signed.remove(&target);
            }
            Command::Accept(target) => drop(side.revoked.remove(&target)),
            Command::Rotate => self.rotations += 1,
            Command::Lock | Command::Unlock => {}
        }
    }

    /// Whether the only master of a side was revoked by the safe one on the other side. Nobody
    /// confirmed its decisions, so they are void.
    fn is_void(&self, author: usize, side: &Side, other: &Side) -> bool {
        let is_alone = |master: &usize| *master == author || !side.nodes.contains(master);
        !self.has_operator
            && self.masters.iter().all(is_alone)
            && other
                .history
                .contains(&(self.safe(), Command::Revoke(author)))
    }

    /// A revocation holds unless its own side has accepted the node since.
    fn heal(&mut self) {
        let targets = |side: &Side| -> Nodes {
            let commands = side.history.iter().map(|(_, command)| *command);
            let target = |command| match command {
                Command::Revoke(target) | Command::Accept(target) => Some(target),
                _ => None,
            };
            commands.filter_map(target).collect()
        };
        let doubtful = &targets(&self.sides[0]) | &targets(&self.sides[1]);
        let mut revoked = Nodes::new();
        let mut accepted = Nodes::new();
        for (side, other) in [(0, 1), (1, 0)].map(|(a, b)| (&self.sides[a], &self.sides[b])) {
            let mut revoked_here = Nodes::new();
            for (author, command) in side.history.iter().copied() {
                let is_doubtful = doubtful.contains(&author);
                if is_doubtful {
                    self.overruled.insert(author);
                }
                match command {
                    _ if self.is_void(author, side, other) => {}
                    Command::Revoke(target) | Command::Accept(target) if is_doubtful => {
                        self.contested.insert(target);
                    }
                    Command::Revoke(target) => drop(revoked_here.insert(target)),
                    Command::Accept(target) => {
                        revoked_here.remove(&target);
                        accepted.insert(target);
                    }
                    _ => {}
                }
            }
            revoked.extend(revoked_here);
        }
        revoked.extend(&self.revoked_at_split - &accepted);
        revoked.extend(&self.contested);
        self.overruled.extend(&self.contested);
        self.signed = &self.signed - &revoked;
        self.sides = vec![Side {
            nodes: (0..self.size).collect(),
            revoked,
            history: Vec::new(),
        }];
    }
}

impl ReferenceStateMachine for Model {
    type State = Self;
    type Transition = Transition;

    fn init_state() -> BoxedStrategy<Self> {
        let setup = (
            any::<u64>(),
            prop::bool::weighted(0.25),
            select(&[1, 3, 3, 5, 5]),
        );
        let model = |(seed, has_operator, masters)| Model::new(seed, has_operator, masters);
        setup.prop_map(model).no_shrink().boxed()
    }

    fn transitions(model: &Self) -> BoxedStrategy<Transition> {
        let all = || 0..model.size;
        let pairs = || all().flat_map(|on| all().map(move |target| (on, target)));
        let run = |(on, command)| Transition::Run { on, command };
        let about = |command: fn(usize) -> Command| {
            pairs().map(move |(on, target)| run((on, command(target))))
        };
        let plain = |command| all().map(move |on| run((on, command)));
        let choices: [(u32, Vec<Transition>); 12] = [
            (8, about(Command::Revoke).collect()),
            (6, about(Command::Accept).collect()),
            (3, plain(Command::Lock).collect()),
            (1, plain(Command::Unlock).collect()),
            (2, plain(Command::Rotate).collect()),
            (
                4,
                pairs()
                    .map(|(on, target)| Transition::Sign { on, target })
                    .collect(),
            ),
            (
                4,
                pairs()
                    .map(|(on, target)| Transition::Apply { on, target })
                    .collect(),
            ),
            (3, vec![Transition::Heal]),
            (2, all().map(Transition::Restart).collect()),
            (1, vec![Transition::Backup]),
            (3, all().map(Transition::Restore).collect()),
            (2, vec![Transition::Join]),
        ];
        let mut strategies = Vec::new();
        for (weight, mut choice) in choices {
            choice.retain(|transition| Self::preconditions(model, transition));
            if !choice.is_empty() {
                strategies.push((weight, select(choice).boxed()));
            }
        }
        if let [whole] = &model.sides[..] {
            let cut = subsequence(all().collect::<Vec<_>>(), 2..=4);
            let split = cut.prop_map(|nodes| Transition::Split(nodes.into_iter().collect()));
            strategies.push((20, split.boxed()));
            let candidates: Vec<_> = whole.members().range(..CANDIDATES).copied().collect();
            let masters = subsequence(candidates.clone(), 1..=candidates.len()).prop_shuffle();
            strategies.push((8, masters.prop_map(Transition::ChangeMasters).boxed()));
        }
        prop::strategy::Union::new_weighted(strategies).boxed()
    }

    fn preconditions(model: &Self, transition: &Transition) -> bool {
        let is_whole = model.sides.len() == 1;
        match *transition {
            Transition::Run { on, command } => model.may_run(on, command),
            Transition::Sign { on, target } => {
                model.has_operator && model.may_run(on, Command::Revoke(target))
            }
            Transition::Apply { on, target } => {
                model.signed.contains(&target) && model.may_run(on, Command::Revoke(target))
            }
            Transition::Split(ref nodes) => is_whole && nodes.iter().all(|node| *node < model.size),
            Transition::Heal => !is_whole,
            Transition::Restart(node) => node < model.size,
            Transition::Backup => is_whole,
            // Another member has to know what the backup lacks.
            Transition::Restore(node) => is_whole && model.is_member(node) && node != model.safe(),
            Transition::Join => is_whole && model.size < MAX_NODES,
            Transition::ChangeMasters(ref masters) => {
                is_whole && masters.iter().all(|master| model.is_member(*master))
            }
        }
    }

    fn apply(mut model: Self, transition: &Transition) -> Self {
        model.contested.clear();
        match *transition {
            Transition::Run { on, command } => model.run(on, command),
            Transition::Sign { target, .. } => drop(model.signed.insert(target)),
            Transition::Apply { on, target } => model.run(on, Command::Revoke(target)),
            Transition::Split(ref cut) => {
                let whole = model.sides.remove(0);
                let side = |nodes| Side {
                    nodes,
                    revoked: whole.revoked.clone(),
                    history: Vec::new(),
                };
                model.sides = vec![side(&whole.nodes - cut), side(cut.clone())];
                model.revoked_at_split = whole.revoked;
            }
            Transition::Heal => model.heal(),
            Transition::Join => {
                model.sides[0].nodes.insert(model.size);
                model.size += 1;
            }
            Transition::ChangeMasters(ref masters) => model.masters.clone_from(masters),
            Transition::Restart(_) | Transition::Backup | Transition::Restore(_) => {}
        }
        model
    }
}
