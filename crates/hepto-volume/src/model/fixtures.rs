//! Values for tests.

use std::time::Duration;

use hepto_base::Timestamp;

use super::{Now, Snapshot, SnapshotKind, Source, Volume, VolumeId};

/// Both times are in seconds.
pub fn at(boot: u64, wall: u64) -> Now {
    Now {
        boot: Duration::from_secs(boot),
        wall: Timestamp(wall),
    }
}

/// A claim in the namespace `blog`, whose UID is its name.
pub fn claim(name: &str) -> Volume {
    Volume {
        id: VolumeId::of_claim(name),
        path: format!("/volumes/{name}").into(),
        source: Source::Claim {
            namespace: "blog".into(),
            name: name.into(),
            capacity: "1Mi".into(),
            class: "local-path".into(),
        },
    }
}

/// A directory in `backup.include`.
pub fn directory(node: &str) -> Volume {
    Volume {
        id: VolumeId::of_directory(node, "/srv"),
        path: "/srv".into(),
        source: Source::Directory { node: node.into() },
    }
}

/// A regular snapshot of one file, whose capture has the same ID.
pub fn snapshot(id: &str, time: u64) -> Snapshot {
    Snapshot {
        id: id.into(),
        capture: id.into(),
        time: Timestamp(time),
        captured: None,
        epoch: 1,
        primary: "sleepy".into(),
        kind: SnapshotKind::Regular,
        is_consistent: true,
        size: 1,
        data_size: Some(1),
        files: 1,
        excluded: Vec::new(),
        label: None,
    }
}
