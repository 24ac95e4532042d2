//! Heartbeat intervals and timeouts of Kubernetes and etcd. Each heartbeat is a write to the
//! masters' disks, and an idle cluster writes little else.

use std::time::Duration;

use super::Arguments;
use crate::extra_args::{MIN_GRACE_PERIOD, component_setting, sets_update_frequency};
use crate::{KubernetesVersion, Role};

/// Tuned for RTTs of up to 200 ms between homes. etcd recommends a heartbeat interval of about one
/// RTT and an election timeout of ten. If the leader's home goes offline, writes resume within 4 s,
/// compared to 10 s with k3s's defaults. [`IDLE_HEARTBEAT`] usually overrides the interval.
///
/// etcd syncs its WAL before it acknowledges a write. By default it commits its database ten times
/// a second, several pages each time. The batch interval must stay short, because k3s reads its own
/// keys from the database before etcd has replayed the WAL. The value is in nanoseconds: k3s exits
/// at startup with `2s`.
pub(super) const ETCD: &[&str] = &[
    "heartbeat-interval=200",
    "election-timeout=2000",
    "backend-batch-interval=2000000000",
];
/// The longest interval that etcd accepts with our election timeout: a fifth of it (`Validate` in
/// its server/embed/config.go). Raft draws the timeout in whole intervals, so a follower starts an
/// election after 1.6 to 3.6 s of silence, compared to 1.8 to 3.8 s. A heartbeat takes four packets
/// per follower. The last value wins (`ToConfigFile` in k3s's pkg/daemons/executor).
const IDLE_HEARTBEAT: &str = "heartbeat-interval=400";
/// Each API server renews two leases every 10 s, by which its peers find it (pkg/controlplane/
/// apiserver/server.go in Kubernetes). Only the mixed version proxy reads them, and that needs
/// `--peer-ca-file`, which k3s does not set (config.go, in the same directory).
const NO_PEER_LEASES: &str = "APIServerIdentity=false,UnknownVersionInteroperabilityProxy=false";
/// Each API server counts the objects of every resource about once a minute, to estimate the cost of
/// lists (`startObservingCount` in k8s.io/apiserver). Each count is a linearizable read, for which
/// the etcd leader contacts all followers. Without counts, a list costs as much as any other request
/// (`listWorkEstimator`). A long period would not do: with stale counts, it costs the maximum.
const COUNT_PERIOD: &str = "etcd-count-metric-poll-period";
/// This estimator repeats the same reads on its own (pkg/storage/etcd3/stats.go in
/// k8s.io/apiserver). Check its gate too before adding a version to
/// [`KubernetesVersion::has_optional_peer_leases`].
const NO_SIZE_ESTIMATES: &str = "SizeBasedListCostEstimate=false";
const SIZE_ESTIMATES_SINCE: u32 = 34;
/// k3s exits if a component cannot renew its lease, by default after 10 s. An election over a slow
/// connection can take that long. Retry period plus deadline stay below the lease duration, so a
/// leader has exited before the next one starts.
pub(super) const LEADER_LEASE: &[&str] = &[
    "leader-elect-lease-duration=45s",
    "leader-elect-renew-deadline=30s",
    "leader-elect-retry-period=8s",
];
/// Sets the same retry period for k3s's own two leases, which have no flag (pkg/leader in
/// rancher/wrangler).
pub const LEADER_RETRY_ENV: (&str, &str) = ("CATTLE_ELECTION_RETRY_PERIOD", "8s");

/// Time that masters wait for a node's heartbeat, and so its lease duration. The kubelet renews the
/// lease four times in this period.
pub(super) const NODE_GRACE_PERIOD: Duration = Duration::from_secs(120);
/// Evicts pods from an offline home one minute after it is marked unreachable. The Kubernetes
/// default is five minutes.
pub(super) const TOLERATION: &str = "default-unreachable-toleration-seconds=60";
/// kubelet deletes an image that no container has used for this long; by default only once the disk
/// is 85 % full. The age counts from the last start of k3s at the earliest, so it must be shorter
/// than the time between two certificate renewals. Images from `agent/images` are pinned, and stay.
const IMAGE_MAX_AGE_HOURS: u32 = 90 * 24;
/// kubelet admits no pod for this long after disk or memory pressure has ended. An evicted pod with
/// a local volume can run nowhere else, so the default of five minutes would be added to its outage.
const PRESSURE_TRANSITION_SECONDS: u32 = 60;

/// Renders the kubelet's drop-in config file. If `extra` (`k3s.args`) sets the status update
/// frequency, the default lease duration is kept.
pub fn kubelet_file(extra: &[String]) -> String {
    let lease = if sets_update_frequency(extra) {
        MIN_GRACE_PERIOD
    } else {
        NODE_GRACE_PERIOD
    };
    format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nevictionPressureTransitionPeriod: {PRESSURE_TRANSITION_SECONDS}s\nimageMaximumGCAge: {IMAGE_MAX_AGE_HOURS}h\nnodeLeaseDurationSeconds: {}\n",
        lease.as_secs()
    )
}

/// Returns the arguments that reduce an idle master's writes and traffic, except those that conflict
/// with `k3s.args`. They are added when k3s starts, and are not part of the settings digest, so an
/// upgrade does not restart k3s for them. Masters with and without them can share a cluster.
pub fn idle_arguments(arguments: &Arguments, kubernetes: KubernetesVersion) -> Vec<String> {
    let extra = &arguments.extra;
    let mut added = Vec::new();
    if arguments.role != Role::Server {
        return added;
    }
    let is_set = |flag, setting| component_setting(extra, flag, setting).is_some();
    // Feature gates depend on each other, and the API server rejects `--peer-*` without the proxy.
    // An emulated version may not know a gate.
    let conflicts = [
        "feature-gates",
        "emulated-version",
        "peer-ca-file",
        "peer-advertise-",
    ];
    let has_conflict = |word: &String| conflicts.iter().any(|flag| word.contains(flag));
    if kubernetes.has_optional_peer_leases() && !extra.iter().any(has_conflict) {
        let mut gates = vec![NO_PEER_LEASES];
        if arguments.uses_etcd() && !is_set("kube-apiserver-arg", COUNT_PERIOD) {
            added.push(format!("--kube-apiserver-arg={COUNT_PERIOD}=0"));
            if kubernetes.minor() >= Some(SIZE_ESTIMATES_SINCE) {
                gates.push(NO_SIZE_ESTIMATES);
            }
        }
        let gates = gates.join(",");
        added.push(format!("--kube-apiserver-arg=feature-gates={gates}"));
    }
    let timers = ["heartbeat-interval", "election-timeout"];
    if arguments.uses_etcd() && !timers.into_iter().any(|timer| is_set("etcd-arg", timer)) {
        added.push(format!("--etcd-arg={IDLE_HEARTBEAT}"));
    }
    added
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;
    use crate::argument::tests::{arguments, words};
    use crate::extra_args::check_grace_period;

    const FREQUENCY_ARG: &str = "--kubelet-arg --node-status-update-frequency=4s";

    #[test]
    fn custom_update_frequency_keeps_default_lease() {
        assert!(kubelet_file(&words("--kubelet-arg=max-pods=9")).ends_with("Seconds: 120\n"));
        assert!(kubelet_file(&words(FREQUENCY_ARG)).ends_with("Seconds: 40\n"));
    }

    #[test]
    fn evicted_pods_may_return_a_minute_after_the_pressure() {
        assert!(kubelet_file(&[]).contains("\nevictionPressureTransitionPeriod: 60s\n"));
    }

    /// Returns the added arguments of a master, on one line.
    fn added(masters: &str, extra: &str, version: &str) -> String {
        let arguments = Arguments {
            masters: words(masters),
            extra: words(extra),
            ..arguments(Role::Server)
        };
        idle_arguments(&arguments, KubernetesVersion::parse(version).unwrap()).join(" ")
    }

    #[test]
    fn idle_arguments_depend_on_role_and_masters() {
        let gates = format!("--kube-apiserver-arg=feature-gates={NO_PEER_LEASES}");
        assert_eq!(added("a", "", "v1.36.3"), gates);
        assert_eq!(
            added("a b c", "", "v1.36.3"),
            format!(
                "--kube-apiserver-arg=etcd-count-metric-poll-period=0 \
                 {gates},SizeBasedListCostEstimate=false --etcd-arg=heartbeat-interval=400"
            )
        );
        let agent = arguments(Role::Agent);
        let version = KubernetesVersion::parse("v1.36.3").unwrap();
        assert!(idle_arguments(&agent, version).is_empty());
    }

    #[test]
    fn feature_gates_are_set_only_on_known_versions() {
        for unknown in ["v1.27.9", "v1.38.0"] {
            assert!(!added("a b c", "", unknown).contains("kube-apiserver-arg"));
        }
        let older = added("a b c", "", "v1.33.4");
        assert!(older.contains(NO_PEER_LEASES) && !older.contains(NO_SIZE_ESTIMATES));
        assert!(added("a b c", "", "v1.34.0").contains(NO_SIZE_ESTIMATES));
    }

    /// If this fails after a change of `versions.env`, see `has_optional_peer_leases`.
    #[test]
    fn pinned_and_next_k3s_get_all_idle_arguments() {
        for pin in ["K3S", "K3S_NEXT"] {
            let added = added("a b c", "", crate::pins::get(pin));
            for argument in [NO_PEER_LEASES, NO_SIZE_ESTIMATES, COUNT_PERIOD] {
                assert!(added.contains(argument), "{pin} lacks {argument}");
            }
        }
    }

    #[test]
    fn operator_arguments_override_idle_arguments() {
        let count = "--kube-apiserver-arg=etcd-count-metric-poll-period=1m";
        for (extra, omitted) in [
            ("--kubelet-arg=feature-gates=A=true", "feature-gates"),
            ("--kube-apiserver-arg=peer-ca-file=/ca", "feature-gates"),
            (
                "--kube-apiserver-arg=emulated-version=1.33",
                "feature-gates",
            ),
            (count, COUNT_PERIOD),
            (count, NO_SIZE_ESTIMATES),
            ("--etcd-arg=heartbeat-interval=100", IDLE_HEARTBEAT),
            ("--etcd-arg election-timeout=1000", IDLE_HEARTBEAT),
        ] {
            let added = added("a b c", extra, "v1.36.3");
            assert!(!added.is_empty() && !added.contains(omitted), "{extra}");
        }
    }

    #[test]
    fn short_grace_period_is_reported() {
        let code = |rest: &str| {
            let extra = words(&format!(
                "--kube-controller-manager-arg=node-monitor-grace-period={rest}"
            ));
            check_grace_period(&extra).map(|warning| warning.diagnostic.code())
        };
        assert_eq!(code("30s"), Some(Code::W_K3S_ARG_GRACE));
        for valid in ["40s", "1m30s", &format!("20s {FREQUENCY_ARG}")] {
            assert_eq!(code(valid), None, "{valid}");
        }
    }
}
