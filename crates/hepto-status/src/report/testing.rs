//! Sample reports, for the tests of this crate and of others.

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::diagnostic;
use hepto_mesh::core::Conflict;

use super::format::rfc3339;
use super::node_list::*;
use super::volumes::*;
use super::*;

/// Returns the status of a master.
pub fn sample() -> Status {
    Status {
        version: "0.1.0".into(),
        cluster: "acides".into(),
        node: "grumpy".into(),
        role: Role::Master,
        pid: 1234,
        uptime_s: Seconds(7_260),
        on_probation: false,
        ready: false,
        starting: false,
        network: NetworkStatus {
            namespace: "hepto-acides.grumpy".into(),
            uplink: UplinkStatus {
                kind: "ipvlan".into(),
                parent: "ens1".into(),
                state: LinkState::Up,
            },
            addresses: vec![
                "2001:db8:1::1/64".parse().expect("v6"),
                "192.168.1.123/24".parse().expect("v4"),
            ],
            firewall: FirewallState::On,
            tune_host: None,
            nat: None,
            host_link: Some(HostLinkStatus {
                link: "hepto-grum1f3a9".into(),
                host: vec!["192.168.1.10".parse().expect("v4")],
                node: vec!["192.168.1.123".parse().expect("v4")],
            }),
        },
        mesh: MeshStatus {
            identity: "mzxw6ytbmzxw6ytbmzxw6ytbmzxw6ytb".into(),
            addresses: vec![
                "fd00::9".parse().expect("v6"),
                "10.44.7.9".parse().expect("v4"),
            ],
            port: 51820,
            configured_port: Some(51820),
            mtu: 1320,
            offload: vec!["tso".into()],
            members: 3,
            reachable: 1,
            unreached: vec![
                unreachable("dopey", 7_200, Cause::PeerOffline),
                unreachable("sleepy", 20, Cause::Connecting),
            ],
            anchors: vec![
                AnchorStatus {
                    anchor: "[2001:db8:1::1]:51820".into(),
                    answers: None,
                    state: AnchorContact::ThisNode,
                },
                AnchorStatus {
                    anchor: "sleepy.example.org:51820".into(),
                    answers: Some(false),
                    state: AnchorContact::Pending,
                },
            ],
            open_port: vec![PortStatus {
                address: "192.168.1.123".parse().expect("v4"),
                router: "192.168.1.1".parse().expect("v4"),
                state: PortState::Open,
                protocol: Some("UPnP".into()),
                endpoint: Some("203.0.113.5:51820".parse().expect("an endpoint")),
                text: "the router 192.168.1.1 forwards 203.0.113.5:51820 to this node (UPnP)"
                    .into(),
            }],
            rotation: Some(RotationStatus {
                left_s: Seconds(2_500_000),
                lacking: vec!["dopey".into()],
                outdated: Vec::new(),
            }),
            relayed: vec![RelayedStatus {
                between: ["happy".into(), "sleepy".into()],
                bytes: 7 << 20,
            }],
            relayed_bytes: 9 << 20,
            refused: Default::default(),
        },
        k3s: Some(K3sStatus {
            state: "ready".into(),
            since_s: Seconds(7_000),
            pid: Some(1300),
            restarts: 0,
            ready: true,
            pod_check: Some(super::PodCheck::Passed),
            upgrade: None,
            detail: None,
            download: None,
            certificate: Some(CertificateStatus {
                file: "/srv/grumpy/rancher/agent/client-kubelet.crt".into(),
                expires: Timestamp(1_827_075_620),
            }),
            ca_certificate: Some(CertificateStatus {
                file: "/srv/grumpy/rancher/server/tls/client-ca.crt".into(),
                expires: Timestamp(2_110_899_620),
            }),
            datastore: Some(DatastoreStatus {
                bytes: 24 << 20,
                quota_bytes: Some(2 << 30),
            }),
            server_settings: Default::default(),
            zones: [
                ("dopey", "grumpy"),
                ("grumpy", "grumpy"),
                ("sleepy", "attic"),
            ]
            .map(|(node, zone)| (node.into(), zone.into()))
            .into(),
        }),
        limits: LimitsStatus {
            memory_bytes: LimitStatus {
                limit: Some(4 << 30),
                used: Some(3 << 30),
                hit: Some(2),
                machine: Some(8 << 30),
            },
            cpu_thousandths: LimitStatus {
                limit: Some(1500),
                used: None,
                hit: Some(0),
                machine: Some(4000),
            },
            up: RateStatus {
                limit_bits_s: Some(20_000_000),
                bytes: Some(1 << 20),
                dropped: Some(7),
            },
            ..LimitsStatus::default()
        },
        master_snapshot: Some(MasterSnapshotStatus {
            interim: None,
            last: Some("grumpy-20261124T170020Z.age".into()),
            age_s: Some(Seconds(7_300)),
            size: Some(34_000_000),
            kept: 3,
            bytes: 99_000_000,
            wanted: 2,
            every_s: Some(Seconds(21_600)),
            on: vec!["dopey".into(), "sleepy".into()],
            next_in_s: Some(Seconds(14_300)),
            doing: None,
            rejected_connections: 0,
        }),
        volumes: Some(sample_volumes()),
        voters: None,
        ddns: None,
        ingress: None,
        history: Vec::new(),
        page: None,
        problems: vec![Diagnostic::received(
            Code::E_MESH_ANCHORS,
            "no anchor answers",
            Some("check that UDP port 51820 is open"),
        )],
    }
}

/// Returns a node that has been unreachable for this long.
pub fn unreachable(name: &str, seconds: u64, reason: Cause) -> UnreachableStatus {
    UnreachableStatus {
        name: name.into(),
        for_s: Seconds(seconds),
        reason,
        relay_off: None,
    }
}

/// Returns [`peer`] under another name.
pub fn named_peer(name: &str) -> PeerStatus {
    let name = name.into();
    PeerStatus { name, ..peer() }
}

/// Returns a connected peer.
pub fn peer() -> PeerStatus {
    PeerStatus {
        name: "sleepy".into(),
        addresses: vec!["fd00::7".parse().expect("v6")],
        public_key: String::new(),
        endpoint: Some("192.0.2.7:51820".parse().expect("an endpoint")),
        relay: None,
        endpoints: Vec::new(),
        handshake_age_s: Some(Seconds(70)),
        session: true,
        rtt_ms: Some(12.345),
        loss_percent: Some(3.3),
        mtu: 1320,
        path_mtu: Some(1372),
        rx_bytes: 4 << 20,
        tx_bytes: 2,
        rx_bits_s: 1_234_567,
        tx_bits_s: 12,
        gossip: Gossip::Alive,
    }
}

/// Returns a list of nodes.
pub fn node_list() -> NodeList {
    let node = |name: &str, master, state, unreached_s| ListedNode {
        name: name.into(),
        identity: "mzxw6ytbmzxw6ytbmzxw6ytbmzxw6ytb".into(),
        master,
        state,
        unreached_s,
    };
    NodeList {
        cluster: "acides".into(),
        closed: true,
        nodes: vec![
            node("grumpy", true, MemberState::ThisNode, None),
            node("doc", false, MemberState::Reached, None),
            node("sleepy", false, MemberState::Unreached, Some(Seconds(7200))),
            node("dopey", false, MemberState::Unmet, Some(Seconds(1))),
        ],
        revoked: vec![RevokedNode {
            name: "happy".into(),
            identity: "o5xw63lponqxa3djmnqw4y3foj2gc3tu".into(),
        }],
        invited: vec![InvitedNode {
            name: "bashful".into(),
            until: Timestamp(u64::MAX / 2),
        }],
        conflicts: vec![
            Conflict::Overruled {
                name: "doc".parse().expect("a name"),
            }
            .diagnostic(),
        ],
        applicants: vec![Applicant {
            name: "happy".into(),
            identity: "o5xw63lponqxa3djmnqw4y3foj2gc3tu".into(),
            address: "203.0.113.7".parse().expect("an address"),
            ago_s: Seconds(12),
            revoked: true,
        }],
    }
}

/// Returns volumes in every state.
pub fn sample_volumes() -> VolumesStatus {
    let diverged = VolumeStatus {
        diverged: vec!["sleepy".into()],
        ..volume("chat/db", VolumeState::Degraded, &[Some(7_300), None])
    };
    VolumesStatus {
        volumes: vec![
            volume("blog/cache", VolumeState::Excluded, &[]),
            volume("blog/data", VolumeState::Protected, &[Some(240), Some(660)]),
            diverged,
            volume("old/data", VolumeState::Deleted, &[Some(400_000)]),
            volume("wiki/data", VolumeState::Unprotected, &[None]),
        ],
        operations: Vec::new(),
        uncovered: Vec::new(),
        node_local: Vec::new(),
        applications: applications(),
        last_pull_age_s: None,
        store: Some(StoreStatus {
            offered: 200 << 30,
            used: 31 << 30,
            repositories: vec!["mail/data".into()],
        }),
    }
}

/// Returns a volume with backups of these ages.
pub fn volume(name: &str, state: VolumeState, ages: &[Option<u64>]) -> VolumeStatus {
    let backup = |(node, age): (&str, &Option<u64>)| BackupStatus {
        node: node.into(),
        snapshot: age.map(|_| "5e".repeat(32)),
        time: age.map(|age| rfc3339(Timestamp(1_800_000_000 - age))),
        age_s: age.map(Seconds),
        consistent: age.map(|_| true),
        progress: None,
        standby: None,
    };
    let last_backup_age_s = ages.iter().flatten().min().copied().map(Seconds);
    VolumeStatus {
        name: name.into(),
        id: hex::encode(name),
        primary: "grumpy".into(),
        epoch: 1,
        size: last_backup_age_s.map(|_| 12 << 30),
        state,
        interval_s: Some(Seconds(900)),
        failover: FailoverMode::Manual,
        last_backup_age_s,
        backups_unknown: false,
        only_on_primary: false,
        backups: ["happy", "dopey"]
            .into_iter()
            .zip(ages)
            .map(backup)
            .collect(),
        diverged: Vec::new(),
        expires: None,
    }
}

fn applications() -> Vec<ApplicationStatus> {
    let part = |volume: &str, targets, obstacle| ApplicationPart {
        primary: "grumpy".into(),
        volumes: vec![volume.into()],
        targets,
        obstacle,
        replicated: false,
        needs_force: false,
        needs_command: false,
    };
    let targets = [("happy", 290), ("bashful", 9_000), ("doc", 9_000)];
    let targets = targets.map(|(node, seconds)| RecoveryTarget {
        node: node.into(),
        estimate_s: Seconds(seconds),
    });
    let excluded = diagnostic!(
        W_VOLUME_RECOVERY::excluded,
        volume = "blog/cache",
        node = "grumpy"
    );
    let no_backup = diagnostic!(W_VOLUME_NO_BACKUP, volume = "wiki/data", node = "grumpy");
    let blog = ApplicationStatus {
        namespace: "blog".into(),
        recoverable: true,
        estimate_s: Some(Seconds(290)),
        parts: vec![part("blog/data", targets.to_vec(), None)],
        warnings: vec![excluded],
        rehearsal: Some(RehearsalStatus {
            time: rfc3339(Timestamp(1_799_700_000)),
            age_s: Seconds(300_000),
            node: "happy".into(),
            duration_s: Seconds(250),
            passed: true,
            checked: true,
        }),
    };
    let wiki = ApplicationStatus {
        namespace: "wiki".into(),
        recoverable: false,
        estimate_s: None,
        parts: vec![part("wiki/data", Vec::new(), Some(no_backup))],
        warnings: Vec::new(),
        rehearsal: None,
    };
    vec![blog, wiki]
}
