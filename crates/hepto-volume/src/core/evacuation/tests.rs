//! The applications run on doc, with backups on the master happy and on sleepy. Each node has
//! 1000 MB of memory and one core.

use std::sync::Arc;

use hepto_diagnostic::Code;
use hepto_kube::storage::{Claim, Cluster, LocalVolume, Resources};
use serde_json::{Value, from_value, json};

use super::*;
use crate::core::checks::Pods;
use crate::core::controller::Controller;
use crate::core::controller::outage_plan::OutagePlan;
use crate::core::node::{Node, Saved};
use crate::core::peers::Peers;
use crate::core::recovery::assess_all;
use crate::keys::Keys;
use crate::model::{Branch, Entry, Operation, OperationKind, Record, Report, Step, TaskId};
use crate::requests::SyncRequest;
use crate::system::now;

const MB: u64 = 1_000_000;
const NODES: [&str; 3] = ["doc", "happy", "sleepy"];
const FAILOVER: Goal = Goal::Failover {
    from: "doc",
    to: None,
    force: false,
};

#[derive(Default)]
struct Fixture {
    view: View,
    peers: Peers,
    pods: Vec<Value>,
}

fn requests(name: &str, amount: &str) -> Value {
    json!({ "containers": [{ "resources": { "requests": { name: amount } } }] })
}

fn memory(megabytes: u64) -> Value {
    requests("memory", &format!("{megabytes}M"))
}

impl Fixture {
    /// Takes each application's name, megabytes of data, and pod spec. doc is lost.
    fn new(applications: &[(&str, u64, Value)]) -> Fixture {
        let mut cluster = Cluster::default();
        for name in NODES {
            let node = cluster.nodes.entry(name.into()).or_default();
            node.is_ready = name != "doc";
            node.is_master = name == "happy";
        }
        for &(name, ..) in applications {
            let claim = Claim {
                namespace: name.into(),
                name: "data".into(),
                ..Claim::default()
            };
            let volume = LocalVolume {
                node: Some("doc".into()),
                ..LocalVolume::default()
            };
            cluster.claims.insert(name.into(), claim);
            cluster.volumes.insert(name.into(), volume);
        }
        let mut fixture = Fixture {
            view: View::new(Arc::new(cluster)),
            ..Fixture::default()
        };
        let mut nodes = NODES.map(|name| (name, Node::new(name, Saved::default(), true, 0)));
        for (name, size, mut spec) in applications.iter().cloned() {
            let id = VolumeId::of_claim(name);
            let found = &fixture.view.found[&id];
            let assignment = Assignment {
                backup_nodes: vec!["happy".into(), "sleepy".into()],
                interval: found.policy.interval,
                ..Assignment::new(found.volume.clone(), "doc")
            };
            let repository = json!({ "newest": [{
                "id": "", "capture": name, "time": now().wall, "epoch": 1, "primary": "doc",
                "kind": "regular", "is_consistent": true, "size": size * MB, "files": 1,
            }] });
            for (_, node) in &mut nodes[1..] {
                node.recover(assignment.clone());
                node.facts.volumes.entry(id).or_default().repository =
                    Some(from_value(repository.clone()).unwrap());
            }
            fixture
                .record(name)
                .volumes
                .insert(id, Entry::new(assignment, None));
            spec["volumes"] = json!([{ "persistentVolumeClaim": { "claimName": "data" } }]);
            fixture.add_pod(name, "doc", spec);
        }
        for (name, mut node) in nodes {
            let response = node.sync(SyncRequest::default(), now());
            fixture.peers.update(name, now().boot, Ok(response));
        }
        fixture.peers.0.get_mut("doc").unwrap().failing_since = Some(Duration::ZERO);
        fixture
    }

    /// Two applications, of which only sleepy can take any.
    fn pair(size: u64, spec: &Value) -> Fixture {
        let mut fixture = Fixture::new(&[("a", size, spec.clone()), ("b", size, spec.clone())]);
        fixture.cordon("happy");
        fixture
    }

    fn room_for_one() -> Fixture {
        let mut fixture = Fixture::new(&[("a", 1, memory(350)), ("b", 1, memory(350))]);
        fixture.add_pod("x", "happy", memory(500));
        fixture.add_pod("y", "sleepy", memory(700));
        fixture
    }

    fn add_pod(&mut self, namespace: &str, node: &str, mut spec: Value) {
        spec["nodeName"] = node.into();
        let owner = json!({ "kind": "StatefulSet", "name": "app", "controller": true });
        let uid = self.pods.len().to_string();
        let metadata = json!({ "namespace": namespace, "name": "app-0", "uid": uid, "ownerReferences": [owner] });
        self.pods
            .push(json!({ "metadata": metadata, "spec": spec }));
    }

    fn cordon(&mut self, node: &str) {
        Arc::make_mut(&mut self.view.cluster)
            .nodes
            .get_mut(node)
            .unwrap()
            .is_cordoned = true;
    }

    fn record(&mut self, name: &str) -> &mut Record {
        self.view.records.entry(name.into()).or_default()
    }

    fn entry(&mut self, name: &str) -> &mut Entry {
        self.record(name).volumes.values_mut().next().unwrap()
    }

    fn report(&mut self, node: &str) -> &mut Report {
        self.peers.0.get_mut(node).unwrap().report.as_mut().unwrap()
    }

    fn start(&mut self, name: &str, to: &str, step: Step) {
        let kind = OperationKind::Failover {
            to: Some(to.into()),
            force: false,
            is_automatic: false,
        };
        let operation = Operation::new(TaskId(1), kind, [VolumeId::of_claim(name)].into());
        self.record(name).operation = Some(Operation { step, ..operation });
    }

    fn world(&self) -> World<'_> {
        World {
            view: &self.view,
            peers: &self.peers,
            now: now(),
        }
    }

    fn pods(&self, application: &str) -> Pods {
        let mut pods = Pods::default();
        for name in NODES {
            let status = json!({ "allocatable": { "cpu": "1", "memory": "1000M", "pods": "110" } });
            let node = json!({ "metadata": { "name": name }, "status": status });
            Arc::make_mut(&mut pods.scheduler.nodes).push(from_value(node).unwrap());
        }
        for pod in &self.pods {
            Arc::make_mut(&mut pods.scheduler.pods).push(from_value(pod.clone()).unwrap());
        }
        let own = pods
            .scheduler
            .namespaced_pods()
            .filter(|(namespace, _)| *namespace == application);
        pods.workloads.pods = own.map(|(_, pod)| pod).collect();
        pods
    }

    fn plan(&self, goal: Goal) -> Vec<Item> {
        plan(
            self.world(),
            goal,
            &self.pods("").scheduler,
            &BTreeMap::new(),
        )
    }

    /// Returns `APPLICATION:TARGET` for each item, with `-` for one that lacks room.
    fn targets(&self, goal: Goal) -> String {
        let items = self.plan(goal).into_iter().map(|item| match &item.outcome {
            Outcome::Planned(target) | Outcome::InProgress(target) => {
                format!("{}:{}", item.application, target.node)
            }
            Outcome::NoRoom(_) => format!("{}:-", item.application),
            other => panic!("{other:?}"),
        });
        items.collect::<Vec<_>>().join(" ")
    }

    fn with_group<T>(&self, name: &str, run: impl FnOnce(Group, &Pods) -> T) -> T {
        let world = self.world();
        let volumes = &parts(world, name)[0];
        run(Group { world, volumes }, &self.pods(name))
    }

    fn can_fail_over(&self, name: &str) -> bool {
        self.with_group(name, |group, pods| {
            group.failover_plan(None, false, pods).is_ok()
        })
    }
}

#[test]
fn room_for_one_is_promised_once_with_one_warning() {
    let fixture = Fixture::room_for_one();
    assert_eq!(fixture.targets(FAILOVER), "a:happy b:-");
    let workloads = ["a", "b"].map(|name| (name.to_owned(), fixture.pods(name).workloads));
    let all = assess_all(
        fixture.world(),
        &fixture.pods("").scheduler,
        &workloads.into(),
    );
    assert!(all[0].parts[0].targets.is_ok());
    assert!(all[1].parts[0].targets.is_err());
    let problems = all.iter().flat_map(|recovery| &recovery.problems);
    let warnings: Vec<_> = problems
        .filter(|problem| problem.code() == Code::W_VOLUME_CAPACITY)
        .collect();
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].message().ends_with("no room for b"));
}

#[test]
fn force_overloads_only_with_a_named_application_and_node() {
    let mut fixture = Fixture::room_for_one();
    for to in [None, Some("happy")] {
        let goal = Goal::Failover {
            from: "doc",
            to,
            force: true,
        };
        assert_eq!(fixture.targets(goal), "a:happy b:-");
    }
    fixture.start("a", "happy", Step::Fence);
    fixture.with_group("b", |group, pods| {
        assert!(group.failover_plan(None, true, pods).is_err());
        assert!(group.failover_plan(Some("happy"), true, pods).is_ok());
        assert!(group.check_room("happy", pods).is_err());
    });
}

#[test]
fn recorded_usage_rises_at_once_falls_slowly_and_outlasts_the_pods() {
    let mut fixture = Fixture::new(&[("a", 1, json!({}))]);
    let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
    let mut doc = Node::new("doc", Saved::default(), true, 0);
    let mut time = now();
    for (reported, expected) in [
        (Some(5), 5),
        (Some(9), 9),
        (Some(2), 9),
        (Some(2), 9),
        (Some(2), 2),
        (None, 2),
    ] {
        time.boot += Duration::from_secs(400);
        let usage = reported.map(|memory| ("a".to_owned(), Resources { memory, cpu: 0 }));
        doc.facts.usage = usage.into_iter().collect();
        controller
            .peers
            .update("doc", time.boot, Ok(doc.sync(SyncRequest::default(), time)));
        let plan = controller.reconcile(&fixture.view, "a", Some(&Pods::default()), time);
        if let Some(record) = plan.record {
            *fixture.record("a") = record;
        }
        assert_eq!(fixture.entry("a").usage.memory, expected);
    }
}

#[test]
fn one_of_two_concurrent_commands_is_admitted() {
    let mut fixture = Fixture::room_for_one();
    assert!(fixture.can_fail_over("a"));
    fixture.start("b", "happy", Step::Start);
    assert!(!fixture.can_fail_over("a"));
    fixture.start("a", "happy", Step::Start);
    assert!(fixture.can_fail_over("b"));
    fixture.start("b", "happy", Step::Fence);
    assert!(!fixture.can_fail_over("a"));
    assert!(fixture.can_fail_over("b"));
    fixture.record("a").operation = None;
    assert_eq!(fixture.targets(FAILOVER), "a:- b:happy");
}

#[test]
fn automatic_failover_leaves_the_room_to_a_higher_priority() {
    let mut fixture = Fixture::room_for_one();
    fixture.pods[0]["spec"]["priority"] = (-1).into();
    let mut shared = OutagePlan::default();
    let targets = ["a", "b"]
        .map(|name| fixture.with_group(name, |group, pods| shared.target(group, pods).ok()));
    assert_eq!(targets, [None, Some("happy".to_owned())]);
}

#[test]
fn cpu_host_ports_and_disk_add_up() {
    let port = json!({ "containers": [{ "ports": [{ "hostPort": 22 }] }] });
    for (size, spec) in [(1, requests("cpu", "600m")), (1, port), (600, json!({}))] {
        let mut fixture = Fixture::pair(size, &spec);
        fixture.report("sleepy").available = Some(1000 * MB);
        assert_eq!(fixture.targets(FAILOVER), "a:sleepy b:-");
        fixture.start("b", "sleepy", Step::Fence);
        assert!(!fixture.can_fail_over("a"));
    }
}

#[test]
fn lack_of_space_suggests_discarding_diverged_data_of_that_node() {
    let mut fixture = Fixture::pair(600, &json!({}));
    fixture.report("sleepy").available = Some(MB);
    for (node, is_suggested) in [("happy", false), ("sleepy", true)] {
        let branch = Branch {
            node: node.into(),
            epoch: 1,
        };
        fixture.entry("b").assignment.diverged.insert(branch);
        let result = fixture.with_group("a", |group, _| group.check_space_for_copies("sleepy"));
        let fix = result.unwrap_err().fix_or_default();
        assert_eq!(
            fix.contains("volume discard --all-from sleepy"),
            is_suggested
        );
    }
}

#[test]
fn usage_counts_without_requests_until_the_pods_are_gone() {
    let mut fixture = Fixture::pair(1, &json!({}));
    let usage = Resources {
        memory: 350 * MB,
        cpu: 0,
    };
    fixture.entry("a").usage = usage;
    fixture.entry("b").usage = usage;
    fixture.report("sleepy").usage.insert("x".into(), usage);
    fixture.add_pod("x", "sleepy", json!({}));
    assert_eq!(fixture.targets(FAILOVER), "a:sleepy b:-");
    fixture.pods.pop();
    assert_eq!(fixture.targets(FAILOVER), "a:sleepy b:sleepy");
}

#[test]
fn operation_keeps_its_room_while_its_pods_do_not_exist() {
    let mut fixture = Fixture::pair(1, &memory(600));
    fixture.entry("b").usage.memory = 600 * MB;
    fixture.start("b", "sleepy", Step::Fence);
    fixture.pods.pop();
    assert!(fixture.can_fail_over("a"));
    let operation = fixture.record("b").operation.as_mut().unwrap();
    operation.expected.insert("StatefulSet/app".into(), 1);
    assert!(!fixture.can_fail_over("a"));
}

#[test]
fn preemption_makes_room_except_on_the_only_master() {
    let mut fixture = Fixture::new(&[("a", 1, memory(600))]);
    fixture.pods[0]["spec"]["priority"] = 10.into();
    fixture.add_pod("x", "happy", memory(500));
    fixture.add_pod("y", "sleepy", memory(900));
    assert_eq!(fixture.targets(FAILOVER), "a:sleepy");
    fixture.pods[0]["spec"]["preemptionPolicy"] = "Never".into();
    assert_eq!(fixture.targets(FAILOVER), "a:-");
}

#[test]
fn only_master_keeps_headroom() {
    for (memory, cpu) in [(950 * MB, 0), (0, 950)] {
        let mut fixture = Fixture::new(&[("a", 1, json!({}))]);
        fixture.entry("a").usage = Resources { memory, cpu };
        assert_eq!(fixture.targets(FAILOVER), "a:sleepy");
        fixture.cordon("sleepy");
        assert_eq!(fixture.targets(FAILOVER), "a:-");
    }
}

#[test]
fn terminating_pod_and_its_replacement_count_once() {
    let mut fixture = Fixture::pair(1, &memory(400));
    let spec = fixture.pods[0]["spec"].clone();
    fixture.add_pod("a", "", spec);
    fixture.pods[0]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert_eq!(fixture.targets(FAILOVER), "a:sleepy b:sleepy");
    fixture.pods[2] = json!({ "metadata": {} });
    fixture.add_pod("x", "sleepy", memory(300));
    assert_eq!(fixture.targets(FAILOVER), "a:sleepy b:-");
}

#[test]
fn stateless_pods_of_the_lost_node_take_room() {
    let mut fixture = Fixture::room_for_one();
    fixture.add_pod("proxy", "doc", memory(400));
    assert_eq!(fixture.targets(FAILOVER), "a:- b:-");
}

#[test]
fn spreading_does_not_crowd_out_a_large_application() {
    let fixture = Fixture::new(&[
        ("a", 1, memory(300)),
        ("b", 1, memory(300)),
        ("c", 1, memory(800)),
    ]);
    assert_eq!(fixture.targets(FAILOVER), "a:happy b:happy c:sleepy");
}

#[test]
fn twenty_applications_spread_out_and_queue() {
    let names: Vec<_> = (10..30).map(|number| format!("app{number}")).collect();
    let applications: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), 1, json!({})))
        .collect();
    let mut fixture = Fixture::new(&applications);
    assert_eq!(fixture.targets(FAILOVER).matches("sleepy").count(), 11);
    let plan = fixture.plan(FAILOVER);
    let times = plan
        .iter()
        .map(|item| item.target().unwrap().estimate.as_secs());
    assert_eq!((times.clone().min(), times.max()), (Some(30), Some(40)));

    // An agent without backups relieves the master too.
    fixture.report("sleepy").volumes.clear();
    for name in &names {
        fixture.entry(name).assignment.backup_nodes.pop();
    }
    assert_eq!(fixture.targets(FAILOVER).matches("sleepy").count(), 8);
}

#[test]
fn priority_comes_first_and_a_site_does_not_wait_for_an_archive() {
    let mut fixture = Fixture::new(&[
        ("archive", 50_000, json!({})),
        ("mail", 5_000, json!({ "priority": 10 })),
        ("site", 1, json!({})),
    ]);
    fixture.cordon("happy");
    assert_eq!(
        fixture.targets(FAILOVER),
        "mail:sleepy site:sleepy archive:sleepy"
    );
    let plan = fixture.plan(FAILOVER);
    let times: Vec<_> = plan
        .iter()
        .map(|item| item.target().unwrap().estimate.as_secs())
        .collect();
    assert_eq!(times, [230, 31, 1132]);
}

#[test]
fn moves_and_failbacks_add_up() {
    let mut fixture = Fixture::room_for_one();
    fixture.peers.0.get_mut("doc").unwrap().failing_since = None;
    assert_eq!(
        fixture.targets(Goal::Move {
            from: "doc",
            to: None
        }),
        "a:happy b:-"
    );
    let volumes = &[VolumeId::of_claim("b")].into();
    assert_eq!(
        fixture.targets(Goal::Failback {
            to: "happy",
            volumes
        }),
        "b:happy"
    );
}
