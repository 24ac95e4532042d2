//! Stale replicas, and the directories of deleted instances.

use hepto_kube::storage::Readiness;

use super::*;
use crate::status;

const WEEKS: u64 = 3 * 7 * 86_400;

impl Fixture {
    /// Records only the replication, since the fixture's nodes would not follow other changes.
    fn observe(&mut self, seconds: u64) {
        let mut record = self.record.clone();
        self.reconcile(seconds);
        for (id, entry) in &mut record.volumes {
            entry
                .replication
                .clone_from(&self.record.volumes[id].replication);
        }
        self.record = record;
    }

    fn reconnect(&mut self, node: &str) {
        self.peers.0.get_mut(node).unwrap().failing_since = None;
        self.cluster.nodes.get_mut(node).unwrap().is_ready = true;
    }

    fn back_up(&mut self, claim: &str, seconds: u64) {
        let repository = self.report("happy", claim).facts.repository.as_mut();
        let newest = &mut repository.unwrap().newest[0];
        newest.time.0 = now().wall.0 + seconds;
        newest.id = seconds.to_string();
    }

    fn forced_failover(&self) -> Result<Plan, Diagnostic> {
        let command = Command::Failover {
            name: "blog/db-1".into(),
            to: None,
            force: true,
        };
        self.with_world(|world| plan(world, &command, &self.pods))
    }

    fn stale_warning(&self) -> Option<Diagnostic> {
        let status = self.with_world(|world| status::cluster(world.view, world.peers, world.now));
        let mut problems = status.problems.into_iter();
        problems.find(|problem| problem.code() == Code::W_DATABASE_STALE)
    }

    /// Replaces db-1.
    fn replace(&mut self) -> Disposal {
        let is_promised = !self.failover(None).unwrap().kept_replicas.is_empty();
        let changes = self.changes(OperationKind::Replace { force: false }, Step::Start);
        let [Change::Remove { data, .. }] = changes[..] else {
            panic!("{changes:?}");
        };
        assert_eq!(is_promised, data != Disposal::Delete);
        data
    }
}

fn running(primary: &str) -> Fixture {
    let mut fixture = fixture(&[]);
    fixture.promote(primary);
    for (pod, name) in fixture.pods.workloads.pods.iter_mut().zip(["db-1", "db-2"]) {
        pod.name = name.into();
        pod.readiness = Readiness::Ready;
    }
    fixture.observe(0);
    fixture
}

/// db-2 has been offline for three weeks.
fn with_stale_replica() -> Fixture {
    let mut fixture = running("db-1");
    fixture.lose("grumpy");
    fixture.observe(10);
    fixture.back_up("db-1", WEEKS);
    fixture.observe(WEEKS);
    fixture
}

/// It returns after db-1 is lost, and backs up its old data.
fn with_stale_survivor(primary: &str) -> Fixture {
    let mut fixture = with_stale_replica();
    fixture.lose("doc");
    fixture.reconnect("grumpy");
    fixture.observe(WEEKS + 100);
    fixture.promote(primary);
    fixture.back_up("db-2", WEEKS + 200);
    fixture.observe(2 * WEEKS);
    fixture
}

#[test]
fn backup_wins_over_a_stale_survivor_whose_files_are_kept() {
    for primary in ["db-1", "db-2"] {
        let mut fixture = with_stale_survivor(primary);
        let fix = fixture.failover(None).unwrap_err().fix().unwrap();
        assert!(fix.contains("volume failover blog/db-1 --force"), "{fix}");
        let plan = fixture.forced_failover().unwrap();
        assert!(plan.kept_replicas.contains("blog/db-2"));
        let remove = Change::Remove {
            instance: "db-2".into(),
            claim: "db-2".into(),
            uid: String::new(),
            data: Disposal::SetAside,
        };
        assert_eq!(
            fixture.changes(plan.kind, Step::StopPods),
            [remove, Change::Promote("db-1".into())]
        );
    }
}

#[test]
fn stale_promotion_replaces_nothing_and_names_the_last_backup_before_it() {
    let mut fixture = with_stale_survivor("db-2");
    fixture.with_world(|world| {
        let former = world.view.member(VolumeId::of_claim("db-1")).unwrap();
        assert!(former.check_replacement(world).is_err());
    });
    // The operator rewinds it, so its later backups have nothing of their own.
    fixture.reconnect("doc");
    fixture.back_up("db-1", 3 * WEEKS);
    fixture.observe(3 * WEEKS);
    let fix = fixture.stale_warning().unwrap().fix().unwrap();
    assert!(fix.contains(&format!("--snapshot {WEEKS}")), "{fix}");
    assert_eq!(
        fixture.forced_failover().unwrap().kind,
        OperationKind::Replace { force: true }
    );
    fixture.observe(4 * WEEKS);
    assert_eq!(fixture.stale_warning(), None);
}

#[test]
fn replica_takes_over_again_once_it_has_caught_up() {
    let mut fixture = with_stale_replica();
    fixture.reconnect("grumpy");
    for (seconds, is_current) in [(10, false), (600, false), (4000, true)] {
        fixture.observe(WEEKS + seconds);
        assert_eq!(fixture.assess().parts[0].is_replicated, is_current);
        assert_eq!(fixture.forced_failover().is_err(), is_current);
    }
}

#[test]
fn outage_without_a_backup_leaves_the_replica_newer_than_the_backup() {
    let mut fixture = running("db-1");
    fixture.lose("grumpy");
    fixture.observe(10);
    fixture.reconnect("grumpy");
    fixture.observe(20);
    fixture.back_up("db-1", 30);
    fixture.lose("doc");
    fixture.observe(40);
    assert_eq!(
        fixture.forced_failover().unwrap_err().code(),
        Code::E_VOLUME_REFUSED
    );
}

#[test]
fn switchover_to_a_replica_that_has_just_returned_is_no_stale_promotion() {
    let mut fixture = with_stale_replica();
    fixture.reconnect("grumpy");
    fixture.promote("db-2");
    fixture.observe(WEEKS + 10);
    assert_eq!(fixture.stale_warning(), None);
}

#[test]
fn replaced_former_primary_instance_is_kept_as_diverged_data() {
    let mut fixture = running("db-1");
    // The promotion is seen before the outage.
    fixture.promote("db-2");
    fixture.observe(10);
    fixture.lose("doc");
    fixture.observe(360);
    assert_eq!(fixture.replace(), Disposal::SetAside);
    let assignment = &fixture.record.volumes[&VolumeId::of_claim("db-1")].assignment;
    assert_eq!(assignment.diverged.first().unwrap().node, "doc");
}

#[test]
fn lost_replica_is_deleted_only_if_it_is_known_to_follow_a_ready_primary_instance() {
    let replace = |change: fn(&mut Fixture)| {
        let mut fixture = running("db-2");
        fixture.lose("doc");
        change(&mut fixture);
        fixture.replace()
    };
    assert_eq!(replace(|_| {}), Disposal::Delete);
    let changes: [fn(&mut Fixture); 3] = [
        |fixture| fixture.pods.workloads.pods[1].readiness = Readiness::Crashing,
        |fixture| fixture.claim("db-1").has_operator = false,
        // A leader of an earlier release has written the record.
        |fixture| {
            for entry in fixture.record.volumes.values_mut() {
                entry.replication = None;
            }
        },
    ];
    assert_eq!(changes.map(replace), [Disposal::SetAside; 3]);
}

#[test]
fn restore_keeps_the_instances_that_its_safety_backup_does_not_cover() {
    let kept = |fixture: &Fixture, claim: &str| fixture.restore(claim).unwrap().kept_replicas.len();
    let mut fixture = running("db-1");
    assert_eq!(kept(&fixture, "db-1"), 0);
    fixture.report("doc", "db-1").state = LocalState::Missing;
    assert_eq!(kept(&fixture, "db-1"), 1);
    assert_eq!(kept(&with_stale_survivor("db-2"), "db-2"), 1);
}

#[test]
fn crashing_instance_on_an_online_node_does_not_catch_up() {
    let mut fixture = running("db-2");
    fixture.pods.workloads.pods[1].readiness = Readiness::Crashing;
    fixture.promote("db-1");
    for seconds in [10, 20, 30, 600] {
        fixture.observe(seconds);
        assert!(
            fixture
                .restore("db-1")
                .unwrap()
                .kept_replicas
                .contains("blog/db-2")
        );
    }
    assert!(fixture.forced_failover().is_err());
    fixture.back_up("db-1", WEEKS);
    fixture.observe(WEEKS);
    assert!(fixture.forced_failover().is_ok());
}
