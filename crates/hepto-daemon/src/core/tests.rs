//! Tests of the node's state machine.

use std::time::Duration;

use super::*;

fn name(text: &str) -> NodeName {
    text.parse().expect("a name")
}

fn core() -> Core {
    Core::new(&name("ceres"), Masters::single(name("mars")), Vec::new(), 0)
}

fn peer(name: &str, key: u8) -> Peer {
    crate::tunnel_peers::tests::peer(name, key, &format!("10.44.0.{key}"))
}

fn report(key: u8, age: u64) -> PeerReport {
    let mut report = PeerReport::default();
    report.public_key = [key; 32];
    report.last_handshake = Some(Duration::from_secs(age));
    report
}

/// Returns `(master_live, has_peers)` as passed to the k3s lifecycle.
fn mesh_state(core: &mut Core, peers: &[PeerReport]) -> (bool, bool) {
    let actions = core.on_sessions(peers, OwnDatastore::default());
    let state = actions.iter().find_map(|action| match action {
        Action::Workload {
            master_live,
            has_peers,
            ..
        } => Some((*master_live, *has_peers)),
        _ => None,
    });
    state.expect("a workload action")
}

#[test]
fn master_is_live_while_its_session_is_usable() {
    let mut core = core();
    core.on_peer(PeerChange::Set(peer("mars", 1)));
    core.on_peer(PeerChange::Set(peer("venus", 2)));
    assert_eq!(mesh_state(&mut core, &[]), (false, false));
    assert_eq!(mesh_state(&mut core, &[report(2, 5)]), (false, true));
    let both = [report(1, 179), report(2, 5)];
    assert_eq!(mesh_state(&mut core, &both), (true, true));
    assert_eq!(core.reachable(), (2, 2));
    assert_eq!(mesh_state(&mut core, &[report(1, 180)]), (false, false));
    let mut unresponsive = report(1, 5);
    unresponsive.unanswered = Some(Duration::from_secs(5));
    assert_eq!(mesh_state(&mut core, &[unresponsive]), (false, false));
}

#[test]
fn full_notice_table_does_not_hide_a_new_problem() {
    let mut core = core();
    let flood = |core: &mut Core, first: usize| {
        for number in first..first + 100 {
            let name = format!("node{number}").parse().expect("a name");
            let theirs = hepto_mesh::address::Addressing::Wesher;
            core.on_notice(Notice::AddressingDiffers { name, theirs });
        }
    };
    flood(&mut core, 0);
    core.on_notice(Notice::Revoked);
    flood(&mut core, 100);
    assert_eq!(core.notices().count(), MAX_NOTICES);
    assert!(
        core.notices()
            .any(|notice| matches!(notice, Notice::Revoked))
    );
}

#[test]
fn tunnel_peer_is_set_before_peer_ready() {
    let actions = core().on_peer(PeerChange::Set(peer("mars", 1)));
    assert!(matches!(
        &actions[..],
        [Action::Peer(Change::Set(_)), Action::Mesh(Update::PeerReady(key))] if *key == [1; 32]
    ));
}

#[test]
fn duplicate_address_is_retried_after_carrier_up() {
    let mut core = core();
    let address = "192.0.2.1".parse().expect("an address");
    core.on_network(NetworkEvent::DuplicateAddress(address));
    core.on_network(NetworkEvent::Parent(ParentChange::Down));
    assert_eq!(core.duplicates().len(), 1);
    let actions = core.on_network(NetworkEvent::Parent(ParentChange::Up));
    assert!(core.duplicates().is_empty());
    assert!(matches!(actions[..], [Action::Converge]));
}

/// Returns the cluster state and the served reset time, as seen by a master whose own last
/// cluster reset was at `reset_at`.
fn cluster_state(reset_at: u64, others: &[(&str, Datastore, u64)]) -> (Cluster, u64) {
    let masters = Masters::new(["mars", "venus", "pluto"].map(name).into()).expect("three");
    let mut core = Core::new(&name("mars"), masters, Vec::new(), 0);
    let mut reports = Vec::new();
    for (key, (other, datastore, reset_at)) in (1..).zip(others) {
        core.on_peer(PeerChange::Set(Peer {
            datastore: *datastore,
            reset_at: Timestamp(*reset_at),
            ..peer(other, key)
        }));
        reports.push(report(key, 10));
    }
    let own = OwnDatastore {
        reset_at: Timestamp(reset_at),
        is_standalone: false,
    };
    let actions = core.on_sessions(&reports, own);
    let state = actions.into_iter().find_map(|action| match action {
        Action::Workload {
            cluster, reset_at, ..
        } => Some((cluster?, reset_at.0)),
        _ => None,
    });
    state.expect("a workload action with HA state")
}

#[test]
fn only_the_latest_cluster_reset_is_joined() {
    use Datastore::Serving;
    let both = [("venus", Serving, 0), ("pluto", Serving, 7)];
    assert_eq!(
        cluster_state(0, &both),
        (Cluster::Serving(name("pluto")), 7)
    );
    let not_serving = [("venus", Serving, 0), ("pluto", Datastore::Member, 7)];
    assert_eq!(
        cluster_state(0, &not_serving),
        (Cluster::Serving(name("venus")), 0)
    );
    // Its own reset is the later one.
    let (cluster, served_reset_at) = cluster_state(9, &both);
    assert!(matches!(cluster, Cluster::Offline(_)), "{cluster:?}");
    assert_eq!(served_reset_at, 7);
}
