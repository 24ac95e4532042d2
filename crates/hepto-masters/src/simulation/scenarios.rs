//! Each command with each fault of each machine at each of its steps, and the defects that this finds.

use hepto_diagnostic::Code;

use super::operator::{Operator, Outcome};
use super::world::{Fault, World};
use super::{Defect, Violation};

const FAULTS: [Fault; 4] = [Fault::Off, Fault::Paused, Fault::Emptied, Fault::PowerCut];
const NODES: &str = "mars venus pluto ceres";
const GROW: &str = "master promote venus pluto";

/// Commands, each as `NODE: COMMAND`.
#[derive(Clone, Copy)]
struct Scenario {
    /// These run without faults.
    setup: &'static [&'static str],
    commands: &'static [&'static str],
    migration_fails: bool,
}

const PROMOTE: Scenario = Scenario {
    setup: &[],
    commands: &["mars: master promote venus pluto"],
    migration_fails: false,
};
const FAILED_MIGRATION: Scenario = Scenario {
    migration_fails: true,
    ..PROMOTE
};
const DEMOTE_ONE: Scenario = Scenario {
    setup: PROMOTE.commands,
    commands: &["mars: master demote pluto"],
    ..PROMOTE
};
const NEW_KEYS: Scenario = Scenario {
    setup: &[
        "mars: master promote venus pluto",
        "pluto: off",
        "mars: off",
        "venus: master takeover --new-keys",
    ],
    commands: &["mars: master promote venus ceres"],
    ..PROMOTE
};

impl Scenario {
    fn prepare(self, defect: Option<Defect>) -> Result<Operator, Violation> {
        let world = World::new(NODES, defect);
        let log = Vec::new();
        let mut operator = Operator { world, log };
        operator.wait(15)?;
        for line in self.setup {
            let (node, command) = line.split_once(": ").expect("a node");
            if command == "off" {
                let index = operator.world.index(node);
                operator.world.apply(index, Fault::Off);
            } else if !matches!(operator.run(node, command)?, Outcome::Done) {
                return Err(format!("the setup has failed: {:?}", operator.log));
            }
        }
        operator.world.migration_fails = self.migration_fails;
        operator.world.steps = vec![operator.world.seconds];
        Ok(operator)
    }

    fn perform(self, operator: &mut Operator) -> Result<(), Violation> {
        for line in self.commands {
            let (node, command) = line.split_once(": ").expect("a node");
            let outcome = operator.run(node, command)?;
            operator.repair(node, outcome)?;
        }
        Ok(())
    }

    /// Returns the first violation with the run that has led to it, or else the number of runs.
    fn explore(self, defect: Option<Defect>) -> Result<usize, Violation> {
        let mut operator = self.prepare(defect)?;
        self.perform(&mut operator)
            .map_err(|violation| report(&operator, &violation))?;
        let mut runs = 0;
        for second in operator.world.steps {
            for machine in 0..operator.world.machines.len() {
                for fault in FAULTS {
                    self.run_with(defect, second + 1, machine, fault)?;
                    runs += 1;
                }
            }
        }
        Ok(runs)
    }

    fn run_with(
        self,
        defect: Option<Defect>,
        second: u32,
        machine: usize,
        fault: Fault,
    ) -> Result<(), Violation> {
        let mut operator = self.prepare(defect)?;
        let name = &operator.world.machines[machine].name;
        operator.log.push(format!("{second} s, {name}: {fault:?}"));
        operator.world.faults.insert(second, (machine, fault));
        let result = self.perform(&mut operator).and_then(|()| {
            // Whatever comes back must not disturb the cluster.
            let now = operator.world.now();
            let machine = &mut operator.world.machines[machine];
            machine.has_power = true;
            if machine.disk.is_paused {
                machine.set_paused(false, now);
            }
            operator.wait(10)?;
            operator.repair("mars", Outcome::Done)
        });
        result.map_err(|violation| report(&operator, &violation))
    }

    #[track_caller]
    fn assert_holds(self) {
        match self.explore(None) {
            Ok(runs) => println!("{runs} runs"),
            Err(violation) => panic!("{violation}"),
        }
    }

    #[track_caller]
    fn assert_finds(self, defect: Defect, expected: &str) {
        let violation = self.explore(Some(defect)).expect_err("the defect is found");
        assert!(violation.contains(expected), "{violation}");
    }
}

fn report(operator: &Operator, violation: &str) -> Violation {
    let world = &operator.world;
    format!(
        "{violation}, at {} s\n{}\n{}",
        world.seconds,
        operator.log.join("\n"),
        world.describe()
    )
}

#[test]
fn one_master_becomes_three() {
    PROMOTE.assert_holds();
}

#[test]
fn migration_fails() {
    FAILED_MIGRATION.assert_holds();
}

#[test]
fn one_of_three_masters_is_demoted() {
    DEMOTE_ONE.assert_holds();
}

#[test]
fn first_master_demotes_itself_and_another() {
    let commands = &["mars: master demote mars pluto"];
    Scenario {
        commands,
        ..DEMOTE_ONE
    }
    .assert_holds();
}

#[test]
fn only_master_moves() {
    let commands = &["mars: master move venus --from mars"];
    Scenario {
        commands,
        ..PROMOTE
    }
    .assert_holds();
}

#[test]
fn one_of_three_masters_moves() {
    let commands = &["mars: master move ceres --from venus"];
    Scenario {
        commands,
        ..DEMOTE_ONE
    }
    .assert_holds();
}

#[test]
fn paused_master_is_replaced() {
    let setup = &["mars: master promote venus pluto", "pluto: pause"];
    let commands = &["mars: master move ceres --from pluto"];
    Scenario {
        setup,
        commands,
        ..PROMOTE
    }
    .assert_holds();
}

#[test]
fn offline_one_of_four_masters_is_demoted() {
    let setup = &["mars: master promote venus pluto ceres", "pluto: off"];
    let commands = &["mars: master demote pluto"];
    Scenario {
        setup,
        commands,
        ..PROMOTE
    }
    .assert_holds();
}

#[test]
fn masters_are_promoted_after_a_takeover() {
    NEW_KEYS.assert_holds();
}

#[test]
fn master_moves_after_a_takeover() {
    let commands = &["mars: master move venus --from mars"];
    Scenario {
        commands,
        ..NEW_KEYS
    }
    .assert_holds();
}

#[test]
fn lost_master_is_taken_over() {
    let setup = &["mars: master move venus --from mars", "venus: off"];
    let commands = &["ceres: master takeover"];
    Scenario {
        setup,
        commands,
        ..PROMOTE
    }
    .assert_holds();
}

#[test]
fn broken_master_is_demoted_within_a_minute_and_promoted_again() {
    for fault in [Fault::Paused, Fault::Emptied, Fault::Off] {
        let mut operator = DEMOTE_ONE.prepare(None).unwrap();
        operator.world.apply(2, fault);
        let start = operator.world.seconds;
        let outcome = operator.run("mars", "master demote pluto").unwrap();
        assert!(matches!(outcome, Outcome::Done), "{outcome:?}");
        assert!(operator.world.seconds - start < 60, "{fault:?}");
        let now = operator.world.now();
        operator.world.machines[2].has_power = true;
        operator.world.machines[2].set_paused(false, now);
        operator.wait(60).unwrap();
        let outcome = operator.run("mars", GROW).unwrap();
        assert!(matches!(outcome, Outcome::Done), "{outcome:?}");
    }
}

#[test]
fn failed_migration_is_tried_again_by_a_reload() {
    let mut operator = FAILED_MIGRATION.prepare(None).unwrap();
    let Outcome::Failed(error) = operator.run("mars", GROW).unwrap() else {
        panic!("the migration has succeeded");
    };
    assert_eq!(error.code(), Code::E_MASTERS_MIGRATION);
    assert!(operator.world.machines[0].serves());
    operator.world.migration_fails = false;
    operator.run("mars", "reload").unwrap();
    operator.repair("mars", Outcome::Done).unwrap();
    assert!(operator.world.machines[2].serves());
}

#[test]
fn paused_master_that_stays_a_voter_is_found() {
    DEMOTE_ONE.assert_finds(Defect::OnlineMembersStay, "Paused");
}

#[test]
fn false_done_after_lost_data_is_found() {
    let mut operator = DEMOTE_ONE.prepare(Some(Defect::DoneIgnoresEtcd)).unwrap();
    operator.world.apply(2, Fault::Emptied);
    operator.wait(45).unwrap();
    let violation = operator.run("mars", "master demote pluto").unwrap_err();
    assert!(
        violation.starts_with("\"Done\", but etcd has"),
        "{violation}"
    );
}

#[test]
fn unreported_loss_of_the_second_voter_is_found() {
    PROMOTE.assert_finds(Defect::QuorumFromMesh, "no status has a command");
}

#[test]
fn falling_revision_is_found() {
    PROMOTE.assert_finds(Defect::RevisionsRestart, "the revision has fallen");
}

#[test]
fn endless_migration_is_found() {
    FAILED_MIGRATION.assert_finds(Defect::MigrationRepeats, "no status has a command");
}

#[test]
fn master_stopped_by_an_old_record_is_found() {
    NEW_KEYS.assert_finds(Defect::OldRecordsCount, "no status has a command");
}
