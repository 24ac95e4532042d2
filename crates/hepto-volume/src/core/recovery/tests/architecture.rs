//! The claim db on doc has PostgreSQL's files.

use super::*;
use crate::cloudnative_pg::template;
use crate::core::architecture::track;

impl Fixture {
    /// The other nodes are amd64.
    fn use_arm_on(&mut self, nodes: &[&str]) {
        for (name, node) in &mut self.cluster.nodes {
            let is_arm = nodes.contains(&name.as_str());
            node.architecture = Some(if is_arm { "arm64" } else { "amd64" }.into());
        }
    }

    fn report_postgresql(&mut self, has_postgresql: Option<bool>) {
        self.report("doc", "db").facts.has_postgresql = has_postgresql;
        let id = VolumeId::of_claim("db");
        let mut entry = self.record.volumes[&id].clone();
        self.with_world(|world| track(&mut entry, world));
        self.record.volumes.insert(id, entry);
    }

    fn architecture_problems(&self) -> Vec<Diagnostic> {
        let mut problems = self.assess().problems;
        problems.retain(|problem| problem.code().as_str().ends_with("-ARCHITECTURE"));
        problems
    }
}

#[test]
fn failover_prefers_the_same_architecture_to_the_backup_node() {
    let mut fixture = Fixture::new(&[("db", "doc", 10)]);
    fixture.use_arm_on(&["doc", "sleepy"]);
    fixture.report_postgresql(Some(true));
    assert_eq!(fixture.architecture_problems(), []);
    let plan = fixture.failover(None).unwrap();
    assert_eq!(plan.target.unwrap(), "sleepy");
    assert_eq!(plan.architecture_warnings, []);
    let plan = fixture.failover(Some("happy")).unwrap();
    assert_eq!(plan.architecture_warnings.len(), 1);

    fixture.report_postgresql(Some(false));
    let plan = fixture.failover(None).unwrap();
    assert_eq!(plan.target.unwrap(), "happy");
    assert_eq!(plan.architecture_warnings, []);
}

#[test]
fn record_keeps_the_architecture_while_the_primary_does_not_know() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    fixture.use_arm_on(&["doc"]);
    assert_eq!(fixture.architecture_problems(), []);
    fixture.report_postgresql(Some(true));
    fixture.report_postgresql(None);
    let problems = fixture.architecture_problems();
    assert_eq!(problems[0].code(), Code::W_VOLUME_ARCHITECTURE);
    fixture.cluster.nodes.remove("doc");
    let plan = fixture.failover(None).unwrap();
    assert_eq!(plan.architecture_warnings.len(), 1);
}

#[test]
fn replica_on_another_architecture_is_reported() {
    let mut fixture = Fixture::new(&[("db-1", "doc", 1), ("db-2", "grumpy", 1)]);
    for (name, role) in [("db-1", "primary"), ("db-2", "replica")] {
        fixture.claim(name).template = template(name, role);
        fixture.claim(name).has_operator = true;
    }
    fixture.use_arm_on(&["doc", "grumpy"]);
    assert_eq!(fixture.architecture_problems(), []);
    fixture.use_arm_on(&["grumpy"]);
    let problems = fixture.architecture_problems();
    assert_eq!(problems.len(), 1);
    assert_eq!(problems[0].code(), Code::W_DATABASE_ARCHITECTURE);
    assert!(problems[0].message().contains("blog/db-2"));
}
