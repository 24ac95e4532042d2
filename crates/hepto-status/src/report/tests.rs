//! Tests of the text form of the status.

use hepto_diagnostic::diagnostic;

use super::testing::sample;
use super::*;

/// Returns the JSON value of a unit variant.
pub(crate) fn json_name(state: impl Serialize) -> String {
    serde_json::from_value(serde_json::json!(state)).expect("a string")
}

#[test]
fn one_screen() {
    insta::assert_snapshot!(sample().text());
}

/// Between an upgrade and the reload, the new binary queries a node that runs the old one.
#[test]
fn parses_status_of_released_versions() {
    for release in hepto_tests::releases() {
        let read = |name| hepto_tests::read_list(&release, name).concat();
        let status: Status = serde_json::from_str(&read("run/status.json")).expect("a status");
        let original: serde_json::Value = read("run/status.json").parse().expect("JSON");
        for path in ["/role", "/network/uplink", "/mesh/anchors"] {
            let printed = serde_json::json!(status);
            assert_eq!(printed.pointer(path), original.pointer(path));
        }
        assert_eq!((&*status.cluster, &*status.node), ("labo", "grumpy"));
        assert!(status.k3s.is_some() && status.mesh.addresses.len() == 2);
        let peers: Vec<PeerStatus> =
            serde_json::from_str(&read("run/peers.json")).expect("its peers");
        assert!(peers.iter().any(|peer| peer.name == "sleepy"));
    }
}

#[test]
fn text_distinguishes_starting_from_not_ready_and_hints_from_problems() {
    let mut status = sample();
    assert!(status.text().contains("acides: not ready"));
    assert!(status.text().contains("  problem  [E-MESH-ANCHORS]"));
    assert!(!status.text().contains("identity"));
    status.problems[0] = diagnostic!(E_MESH_CLOSED);
    assert!(status.text().contains("  identity mzxw6ytb"));
    status.starting = true;
    status.problems[0] = diagnostic!(W_NODE_DRAINED);
    assert!(status.text().contains("acides: starting"));
    assert!(status.text().contains("  hint     [W-NODE-DRAINED]"));
    status.ready = true;
    assert!(status.text().contains("acides: ready"));
}

#[test]
fn no_snapshot_is_expected_without_k3s() {
    let mut status = sample();
    status.role = Role::Agent;
    let snapshot = status.master_snapshot.as_mut().expect("a snapshot status");
    snapshot.last = None;
    snapshot.age_s = None;
    snapshot.size = None;
    snapshot.kept = 0;
    assert!(status.text().contains("snapshot none yet"));
    status.k3s = None;
    assert!(!status.text().contains("snapshot"), "{}", status.text());
    status.master_snapshot = sample().master_snapshot;
    assert!(status.text().contains("snapshot latest"));
}

#[test]
fn quoted_text_cannot_add_lines_or_terminal_escapes() {
    assert_eq!(
        section("problem", ["a\r\nb\x1b[2J"]),
        "  problem  a  b\u{fffd}[2J\n"
    );
}

/// A master's status with 20 applications of two volumes on `primary`.
fn with_applications(primary: &str) -> Status {
    let mut volumes = VolumesStatus::default();
    for index in 0..40 {
        let name = format!("app{:02}/{}", index / 2, ["data", "files"][index % 2]);
        volumes.volumes.push(VolumeStatus {
            primary: primary.into(),
            ..testing::volume(&name, VolumeState::Protected, &[Some(60)])
        });
    }
    Status {
        volumes: Some(volumes),
        ..sample()
    }
}

#[test]
fn returned_home_is_one_problem_with_two_commands() {
    let mut status = with_applications("grumpy");
    status.problems = hepto_cluster_status::testing::after_return();
    let text = status.text();
    println!("{text}");
    assert_eq!(text.matches("  problem  ").count(), 1);
    let commands: Vec<&str> = text.split('`').skip(1).step_by(2).collect();
    assert_eq!(
        commands,
        [
            "hepto-node volume failback sleepy",
            "hepto-node volume discard --all-from sleepy"
        ]
    );
    assert!(text.lines().count() <= 30);
    assert_eq!(status.full_text().matches("fix: ").count(), 60);

    for language in crate::page::Language::ALL {
        let html = crate::page::html(&status, &[], language);
        let (visible, collapsed) = html.split_once("<details>").unwrap();
        assert!(visible.contains("<code>hepto-node volume failback sleepy</code>"));
        assert!(!visible.contains("app19") && collapsed.contains("discard app19/files"));
    }
}

#[test]
fn offline_peer_explains_failed_backups_and_only_a_master_offers_the_failover() {
    let mut status = with_applications("sleepy");
    let node = "sleepy";
    let time = std::time::Duration::from_secs(100);
    status.mesh.unreached = vec![testing::unreachable(node, 100, Cause::PeerOffline)];
    status.problems = vec![
        diagnostic!(
            W_BACKUP_FAILED::remote,
            application = "blog",
            node,
            error = "timed out"
        ),
        diagnostic!(W_MESH_SILENT::everywhere, peer = node, time),
    ];
    for role in [Role::Master, Role::Agent] {
        status.role = role;
        let text = status.text();
        assert!(text.contains("problem  [W-MESH-SILENT]"), "{text}");
        assert_eq!(text.matches("fix: ").count(), 1);
        assert_eq!(
            text.contains("failover --all-from sleepy"),
            role == Role::Master
        );
    }
}
