//! Metrics of k3s.

use super::{Metric, counter, from_bool, from_count, from_seconds, gauge, gauge_by};
use crate::report::Status;

pub(super) fn collect(status: &Status) -> Vec<Metric> {
    let k3s = status.k3s.as_ref();
    let state = k3s.map(|k3s| (vec![k3s.state.clone()], from_seconds(k3s.since_s)));
    let certificates = k3s
        .into_iter()
        .flat_map(|k3s| [("leaf", &k3s.certificate), ("ca", &k3s.ca_certificate)])
        .filter_map(|(kind, certificate)| {
            Some((
                vec![kind.to_owned()],
                from_count(certificate.as_ref()?.expires.0),
            ))
        });
    let datastore = k3s.and_then(|k3s| k3s.datastore);
    vec![
        gauge(
            "hepto_k3s_ready",
            "Whether k3s is ready; like all k3s metrics, absent on a node without k3s.",
            k3s.map(|k3s| from_bool(k3s.ready)),
        ),
        gauge_by(
            "hepto_k3s_state_seconds",
            &["state"],
            "Time spent in the current lifecycle state, which the label names.",
            state.into_iter().collect(),
        ),
        counter(
            "hepto_k3s_restarts",
            "Number of k3s restarts.",
            k3s.map(|k3s| f64::from(k3s.restarts)),
        ),
        gauge_by(
            "hepto_k3s_certificate_expiry_timestamp_seconds",
            &["kind"],
            "Unix time of the earliest expiry: of kind `leaf`, renewed automatically, or `ca`.",
            certificates.collect(),
        ),
        gauge(
            "hepto_k3s_datastore_bytes",
            "On a master: the size of the database file.",
            datastore.map(|size| from_count(size.bytes)),
        ),
        gauge(
            "hepto_k3s_datastore_quota_bytes",
            "On a master with etcd: the size at which it rejects writes.",
            datastore.and_then(|size| size.quota_bytes).map(from_count),
        ),
    ]
}
