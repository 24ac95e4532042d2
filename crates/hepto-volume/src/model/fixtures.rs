//! Values for tests.

use std::time::Duration;

use hepto_base::Timestamp;

use super::{Now, Source, Volume, VolumeId};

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
