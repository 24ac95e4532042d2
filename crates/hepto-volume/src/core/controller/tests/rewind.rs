//! The notification of a rewind, at the end of a restore of the claim `db`.

use hepto_diagnostic::Code;

use super::*;
use crate::model::Rewind;

struct Fixture {
    controller: Controller,
    record: Record,
    pods: Pods,
    seconds: u64,
    /// The API server's response to a write of the ID.
    response: Result<(), String>,
    effects: Vec<Effect>,
}

fn reader(workload: &str, node: &str) -> Pod {
    Pod {
        uid: workload.into(),
        workload: workload.into(),
        node: Some(node.into()),
        reads_rewind_id: true,
        ..Pod::default()
    }
}

impl Fixture {
    fn new(running: Vec<Pod>) -> Fixture {
        let id = VolumeId::of_claim("db");
        let points = [(id, RestorePoint::new("mars", "old"))].into();
        let kind = OperationKind::restore(points, None, false).expect("it has a point");
        let record = Record {
            volumes: [(id, claim_entry("db"))].into(),
            operation: Some(Operation {
                step: Step::Attach,
                ..Operation::new(TaskId(1), kind, [id].into())
            }),
            rewind: Some(Rewind {
                id: TaskId(2),
                restarts_readers: true,
                problem: None,
            }),
            ..Record::default()
        };
        let mut pods = Pods::default();
        pods.workloads.pods = running;
        Fixture {
            controller: Controller::new(Keys::new("key".to_owned().into()), None, 0),
            record,
            pods,
            seconds: 0,
            response: Ok(()),
            effects: Vec::new(),
        }
    }

    /// Reconciles for two minutes. Only the Node ceres is Ready.
    fn run(&mut self) {
        let mut cluster = Cluster::default();
        cluster.claims.insert("db".into(), Claim::default());
        cluster.nodes.entry("ceres".into()).or_default().is_ready = true;
        for _ in 0..120 {
            let stored = StoredRecord {
                version: "1".into(),
                json: self.record.to_json(),
            };
            cluster.records.insert("blog".into(), stored);
            let view = View::new(Arc::new(cluster.clone()));
            self.seconds += 1;
            let now = fixtures::at(self.seconds, self.seconds);
            let controller = &mut self.controller;
            let plan = controller.reconcile(&view, "blog", Some(&self.pods), now);
            if plan.rewind.is_some() {
                controller.published_rewind("blog", self.response.clone());
            }
            self.effects.extend(plan.effects);
            if let Some(record) = plan.record {
                self.record = record;
            }
        }
    }

    fn has_attached(&self) -> bool {
        let mut effects = self.effects.iter();
        effects.any(|effect| matches!(effect, Effect::Place { .. }))
    }

    fn deleted(&self) -> BTreeSet<&str> {
        let uids = self.effects.iter().filter_map(|effect| match effect {
            Effect::DeletePod { pod, .. } => Some(pod.uid.as_str()),
            _ => None,
        });
        uids.collect()
    }
}

#[test]
fn volume_stays_detached_until_the_readers_on_online_nodes_have_exited() {
    let mut fixture = Fixture::new(vec![
        reader("Deployment/web", "ceres"),
        reader("Deployment/offline", "mars"),
        reader("Pod/bare", "ceres"),
        Pod {
            reads_rewind_id: false,
            ..reader("Deployment/other", "ceres")
        },
    ]);
    fixture.run();
    assert!(!fixture.has_attached());
    fixture.pods.workloads.pods[0].uid = "replacement".into();
    fixture.run();
    assert!(fixture.has_attached());
    let expected = BTreeSet::from(["Deployment/offline", "Deployment/web"]);
    assert_eq!(fixture.deleted(), expected);
}

#[test]
fn rejected_write_does_not_disturb_an_application_without_a_reader() {
    let mut fixture = Fixture::new(Vec::new());
    fixture.response = Err("exceeded quota".into());
    fixture.run();
    assert!(fixture.has_attached());
    assert!(fixture.record.problems("blog").is_empty());
}

#[test]
fn rejected_write_blocks_a_reader_until_a_cancellation_and_is_still_retried() {
    let mut fixture = Fixture::new(vec![reader("Deployment/web", "ceres")]);
    fixture.response = Err("exceeded quota".into());
    fixture.run();
    assert!(!fixture.has_attached());
    let problems = fixture.record.problems("blog");
    assert_eq!(problems[0].code(), Code::W_VOLUME_REWIND);

    fixture.record.operation.as_mut().unwrap().cancel = Cancel::Requested;
    fixture.run();
    assert!(fixture.has_attached() && fixture.deleted().is_empty());

    fixture.response = Ok(());
    fixture.run();
    assert_eq!(fixture.deleted().len(), 1);
    assert_eq!(fixture.record.rewind, None);
}
