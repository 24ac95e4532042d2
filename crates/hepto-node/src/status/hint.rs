//! Which problems are mere hints: `status` marks them, and they raise no alert.

use super::Problem;

/// Problems that are no fault: what the owner wanted so, or may want to know. All works, and may stay so for good.
const HINTS: &[&str] = &[
    "W-MESH-FOREIGN-KEY",
    "W-MESH-KEY-IGNORED",
    "W-MESH-KEY-MANUAL",
    "W-MESH-OLD-MACHINE",
    "W-MESH-PATH-MTU",
    "W-MESH-RECORD",
    "W-MESH-RETURNED",
    "W-MESH-SILENT",
    "W-MESH-SYMMETRIC-NAT",
    "W-NET-TUNE",
    "W-NODE-DRAINED",
    "W-NODE-PAUSED",
    "W-NODE-PEER-PAUSED",
    "W-SNAPSHOT-MASTERS",
    "W-SNAPSHOT-RECIPIENT",
    "W-TUNNEL-KERNEL",
];

impl Problem {
    /// Whether nobody has to be called for it.
    pub fn is_hint(&self) -> bool {
        HINTS.contains(&self.code.as_str())
    }
}
