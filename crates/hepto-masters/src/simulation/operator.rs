//! An administrator who runs the commands, and otherwise does only what a printed fix says.

use hepto_base::name::NodeName;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_k3s::lifecycle::Event;

use super::k3s::Disk;
use super::machine::Machine;
use super::world::{World, names};
use super::{Defect, Violation};
use crate::cli::handover::steps::Handover;
use crate::survey::{Peer, Survey, select};
use crate::{plan, quorum};

const COMMAND_TIMEOUT: u32 = 240;
/// Longer than any warning's delay.
const STATUS_TIMEOUT: u32 = 400;
/// As in the command.
const STABLE_POLLS: u32 = 3;
/// A repair that needs more commands goes in a circle.
const MAX_FIXES: usize = 8;
/// After this time without the only master, the operator follows the guide for a lost one.
const LOST_MASTER_TIMEOUT: u32 = 90;

/// How a command has ended.
#[derive(Debug)]
pub enum Outcome {
    Done,
    Failed(Diagnostic),
    /// Its machine has stopped.
    Interrupted,
}

pub struct Operator {
    pub world: World,
    /// The commands and their results.
    pub log: Vec<String>,
}

impl Operator {
    pub fn wait(&mut self, seconds: u32) -> Result<(), Violation> {
        (0..seconds).try_for_each(|_| self.world.tick())
    }

    /// Runs a subcommand of `hepto-node` on a node.
    pub fn run(&mut self, node: &str, command: &str) -> Result<Outcome, Violation> {
        let index = self.world.index(node);
        self.log
            .push(format!("{} s, {node}: {command}", self.world.seconds));
        let outcome = match self.survey(index)? {
            Some(survey) => self.dispatch(index, &survey, command)?,
            None => Outcome::Interrupted,
        };
        self.log.push(match &outcome {
            Outcome::Failed(error) => format!("  {error}"),
            outcome => format!("  {outcome:?}"),
        });
        Ok(outcome)
    }

    /// Waits for the end of a reload.
    fn survey(&mut self, index: usize) -> Result<Option<Survey>, Violation> {
        while self.world.machines[index].is_online() {
            match self.world.survey(index) {
                Some(survey) => return Ok(Some(survey)),
                None => self.world.tick()?,
            }
        }
        Ok(None)
    }

    fn dispatch(
        &mut self,
        index: usize,
        survey: &Survey,
        command: &str,
    ) -> Result<Outcome, Violation> {
        let now = self.world.now();
        let words: Vec<_> = command.split(' ').collect();
        let machine = &mut self.world.machines[index];
        match words[..] {
            ["master", "promote", ref nodes @ ..] => {
                let added = select(&names(&nodes.join(" ")), |name| {
                    !survey.masters.contains(name)
                });
                return self.change(index, &[survey.masters.clone(), added].concat());
            }
            ["master", "demote", ref nodes @ ..] => {
                let masters = select(&survey.masters, |name| !nodes.contains(&name.as_str()));
                return self.change(index, &masters);
            }
            ["master", "move", new, "--from", from] => {
                return self.hand_over(index, survey, &names(from)[0], &names(new)[0]);
            }
            ["master", "recover"] => {
                if let Err(error) = quorum::check_recovery(survey) {
                    return Ok(Outcome::Failed(error));
                }
                if machine.disk.is_paused {
                    return Ok(Outcome::Failed(diagnostic!(E_RECOVER_PAUSED)));
                }
                machine.disk.wants_reset = true;
                machine.handle([Event::ResetRequested], now);
                self.world.expects_loss = true;
            }
            ["master", "takeover", "--new-keys"] => self.take_over_with_new_keys(index),
            ["master", "restore" | "takeover", ..] => self.restore(index)?,
            ["reload"] => machine.process = None,
            ["pause"] => machine.set_paused(true, now),
            ["resume"] => machine.set_paused(false, now),
            _ => return Err(format!("there is no command `{command}`")),
        }
        // The next status is about the result.
        self.wait(30)?;
        Ok(Outcome::Done)
    }

    fn hand_over(
        &mut self,
        index: usize,
        survey: &Survey,
        from: &NodeName,
        new: &NodeName,
    ) -> Result<Outcome, Violation> {
        let handover = match Handover::plan(survey, from, new) {
            Ok(handover) => handover,
            Err(error) => return Ok(Outcome::Failed(error)),
        };
        match self.change(index, &handover.intermediate)? {
            Outcome::Done => self.change(index, &handover.target),
            outcome => Ok(outcome),
        }
    }

    /// Does what `Session::change` does.
    fn change(&mut self, index: usize, masters: &[NodeName]) -> Result<Outcome, Violation> {
        let Some(start) = self.survey(index)? else {
            return Ok(Outcome::Interrupted);
        };
        if let Err(error) = plan::check(&start, masters) {
            return Ok(Outcome::Failed(error));
        }
        let machine = &mut self.world.machines[index];
        if start.masters != masters {
            if !machine.serves() {
                let node = &machine.name;
                return Ok(Outcome::Failed(diagnostic!(E_MASTERS_QUORUM::no_api, node)));
            }
            machine.disk.list_version = start.next_version();
            machine.disk.listed = masters.to_vec();
        }
        let mut complete_polls = 0;
        let mut steps = Vec::new();
        for _ in 0..COMMAND_TIMEOUT {
            self.world.tick()?;
            let Some(mut survey) = self.survey(index)? else {
                return Ok(Outcome::Interrupted);
            };
            if let Err(error) = plan::check_migration(&survey) {
                return Ok(Outcome::Failed(error));
            }
            if self.world.defect == Some(Defect::DoneIgnoresEtcd) {
                hide_member_lists(&mut survey);
            }
            steps = plan::pending(&start, &survey, masters);
            complete_polls = if steps.is_empty() {
                complete_polls + 1
            } else {
                0
            };
            if complete_polls == STABLE_POLLS {
                return self.check_done(masters).map(|()| Outcome::Done);
            }
            // A person does not wait for the timeout of a command that warns.
            let node = &self.world.machines[index].name;
            let has_advice = self
                .problems(index)
                .iter()
                .filter(|problem| problem.code() != Code::E_MASTERS_MIGRATION)
                .any(|problem| advice(node, problem).is_some());
            if has_advice && !self.world.has_pending_fault() {
                break;
            }
        }
        let time = std::time::Duration::ZERO;
        let error = diagnostic!(E_MASTERS_TIMEOUT, time, pending = steps.join("; "));
        Ok(Outcome::Failed(match self.problems(index).first() {
            Some(warning) => error.with_fix(warning.fix_text().cloned()),
            None => error,
        }))
    }

    /// Checks etcd itself, and not what the nodes report.
    fn check_done(&self, masters: &[NodeName]) -> Result<(), Violation> {
        let mut machines = self.world.machines.iter();
        let server = machines.find(|machine| masters.contains(&machine.name) && machine.serves());
        let server = server.ok_or("\"Done\", but no master serves")?;
        let members = match server.running_member() {
            Some((cluster, _)) => &self.world.clusters[cluster].members,
            None if masters.len() == 1 => return Ok(()),
            None => return Err("\"Done\", but the datastore is SQLite".into()),
        };
        let is_expected = |member: &crate::survey::Member| {
            member.is_voter
                && member
                    .node
                    .as_ref()
                    .is_some_and(|node| masters.contains(node))
        };
        if members.len() == masters.len() && members.iter().all(is_expected) {
            return Ok(());
        }
        Err(format!("\"Done\", but etcd has {members:?}"))
    }

    /// Restores the newest snapshot of a master that has no data, under its name.
    fn restore(&mut self, index: usize) -> Result<(), Violation> {
        let world = &mut self.world;
        let listed = &world.machines[index].disk.listed;
        let snapshots = world.snapshots.iter().filter(|(name, _)| {
            let machine = &world.machines[world.index(name)];
            let has_data = machine.disk.sqlite.is_some() || machine.disk.has_etcd();
            listed.contains(name) && !(machine.is_online() && has_data)
        });
        let newest = snapshots.max_by_key(|(_, snapshot)| snapshot.taken_at);
        let (name, snapshot) =
            newest.ok_or("the fix is a restore, but no lost master has a snapshot")?;
        let mut disk = snapshot.disk.clone();
        disk.restored = disk.replica.take().map(|replica| replica.data);
        disk.wants_reset = disk.restored.is_some();
        let index = world.index(name);
        world.machines[index] = Machine::new(name.clone(), disk);
        world.expects_loss = true;
        Ok(())
    }

    /// Makes the first node the only master, with SQLite. Offline nodes keep their records.
    fn take_over_with_new_keys(&mut self, index: usize) {
        let world = &mut self.world;
        let replica = world.machines[index].disk.replica.clone();
        let data = replica.map(|replica| replica.data);
        let master = world.machines[0].name.clone();
        for machine in &mut world.machines {
            let is_master = machine.name == master;
            if !machine.has_power && !is_master {
                machine.is_isolated = true;
                continue;
            }
            let disk = Disk {
                listed: vec![master.clone()],
                sqlite: if is_master { data.clone() } else { None },
                has_been_ready: true,
                is_paused: machine.disk.is_paused && !is_master,
                ..Disk::default()
            };
            *machine = Machine::new(machine.name.clone(), disk);
        }
        let disk = world.machines[0].disk.clone();
        let taken_at = world.seconds;
        world.snapshots = [(master, super::world::Snapshot { taken_at, disk })].into();
        world.expects_loss = true;
    }

    /// Returns what `status` shows about the masters.
    pub fn problems(&self, index: usize) -> Vec<Diagnostic> {
        let machine = &self.world.machines[index];
        let (Some(process), true) = (&machine.process, machine.is_online()) else {
            return Vec::new();
        };
        let mut problems = process.reconciler.problems(self.world.now());
        problems.extend(machine.migration_error());
        if self.world.defect == Some(Defect::QuorumFromMesh) {
            let is_online =
                |name: &NodeName| self.world.machines[self.world.index(name)].is_online();
            let has_majority =
                select(&machine.disk.listed, is_online).len() * 2 > machine.disk.listed.len();
            problems.retain(|problem| problem.code() != Code::W_K3S_QUORUM || !has_majority);
        }
        problems
    }

    /// Whether an API serves, etcd matches the list, and no online node has anything left to do.
    pub fn is_healthy(&self) -> bool {
        let online = || {
            self.world
                .machines
                .iter()
                .filter(|machine| machine.is_online())
        };
        let Some(server) = online().find(|machine| machine.serves()) else {
            return false;
        };
        let masters = &server.disk.listed;
        let follows = |machine: &Machine| {
            let is_listed = masters.contains(&machine.name);
            let has_role = if is_listed {
                machine.serves() || machine.disk.is_paused
            } else {
                !machine.disk.has_etcd()
            };
            machine.disk.listed == *masters && has_role
        };
        !self.world.has_pending_fault() && self.check_done(masters).is_ok() && online().all(follows)
    }

    /// Follows the fixes until the cluster is healthy. `last` is the result of a command on `node`.
    pub fn repair(&mut self, node: &str, mut last: Outcome) -> Result<(), Violation> {
        let mut node = node.to_owned();
        for _ in 0..MAX_FIXES {
            let printed = match &last {
                Outcome::Failed(error) => advice(&node, error),
                Outcome::Done | Outcome::Interrupted => None,
            };
            if printed.is_none() {
                self.wait(15)?;
            }
            let next = match printed {
                Some(next) => next,
                None => match self.read_status()? {
                    Some(next) => next,
                    None => return Ok(()),
                },
            };
            last = self.run(&next.node, &next.command)?;
            node = next.node;
        }
        Err("the fixes lead in a circle".into())
    }

    /// Waits until the cluster is healthy, or some node's status has a command.
    fn read_status(&mut self) -> Result<Option<Advice>, Violation> {
        for waited in 0..STATUS_TIMEOUT {
            if self.is_healthy() {
                return Ok(None);
            }
            let mut advice = (0..self.world.machines.len()).find_map(|index| {
                let node = &self.world.machines[index].name;
                self.problems(index)
                    .iter()
                    .find_map(|problem| advice(node, problem))
            });
            if waited > LOST_MASTER_TIMEOUT {
                advice = advice.or_else(|| self.lost_master());
            }
            if advice.is_some() && !self.world.has_pending_fault() {
                return Ok(advice);
            }
            self.world.tick()?;
        }
        Err("the cluster is not healthy, and no status has a command".into())
    }

    /// Returns the fixes of `W-NODE-PAUSED`, `E-DATASTORE-DAMAGED` and `W-CLUSTER-NODE` for the
    /// only master, or one with SQLite. Other crates print them.
    fn lost_master(&self) -> Option<Advice> {
        let machines = &self.world.machines;
        let witness = machines.iter().find(|machine| machine.is_online())?;
        let listed = &witness.disk.listed;
        let first = &machines[self.world.index(&listed[0])];
        let lacks_datastore = first
            .process
            .as_ref()
            .is_some_and(|process| process.lacks_datastore);
        let (node, command) = match () {
            () if lacks_datastore => (first, "master restore"),
            () if machines.iter().any(Machine::serves) => return None,
            () if listed.len() > 1 && first.disk.sqlite.is_none() => return None,
            () if first.is_online() && first.disk.is_paused => (first, "resume"),
            () if !first.is_online() && listed.len() == 1 => (witness, "master takeover"),
            () => return None,
        };
        Some(Advice {
            node: node.name.to_string(),
            command: command.into(),
        })
    }
}

fn hide_member_lists(survey: &mut Survey) {
    for peer in survey.nodes.values_mut() {
        if let Peer::Online(state) = peer {
            state.etcd = None;
        }
    }
}

struct Advice {
    node: String,
    command: String,
}

/// Extracts the last command of a fix, which is the one for machines that never return.
fn advice(node: &str, diagnostic: &Diagnostic) -> Option<Advice> {
    let fix = diagnostic.fix()?;
    if diagnostic.code() == Code::E_RECOVER_PAUSED {
        let command = "resume".into();
        return Some(Advice {
            node: node.into(),
            command,
        });
    }
    let parts: Vec<_> = fix.split('`').collect();
    let quoted = parts.iter().enumerate().skip(1).step_by(2);
    let (index, command) = quoted.rev().find_map(|(index, part)| {
        let command = part.strip_prefix("hepto-node ")?;
        // These have no arguments, or change nothing.
        (!["status", "cluster status", "master demote", "master move"].contains(&command))
            .then_some((index, command))
    })?;
    let place = parts[index + 1].strip_prefix(" on ");
    let place = place.and_then(|text| text.split([' ', ',']).next());
    Some(Advice {
        node: place.unwrap_or(node).into(),
        command: command.into(),
    })
}
