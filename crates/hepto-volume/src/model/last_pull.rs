//! The annotation that records the last complete `volume pull`.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_kube::storage::Annotations;

/// The Namespace that has it, so that every master knows it.
pub const NAMESPACE: &str = "kube-system";
/// Its value is the cluster time, a space, and the seconds after which the next pull is late.
pub const ANNOTATION: &str = "hepto-node/last-pull";

/// Returns both values.
pub fn parse(annotations: &Annotations) -> Option<(Timestamp, Duration)> {
    let (time, max_age) = annotations.get(ANNOTATION)?.split_once(' ')?;
    Some((
        Timestamp(time.parse().ok()?),
        Duration::from_secs(max_age.parse().ok()?),
    ))
}
