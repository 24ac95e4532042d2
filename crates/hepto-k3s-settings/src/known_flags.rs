//! The flags that k3s accepts, for reporting typos before it starts. A server ignores an unknown
//! flag and logs one line; an agent exits.

use hepto_base::nearest;
use hepto_diagnostic::{Diagnostic, diagnostic, text};

use super::refused_flags;
use super::role::Role;

/// Flags of both `k3s agent` and `k3s server`.
const COMMON_FLAGS: &[&str] = &[
    "airgap-extra-registry",
    "alsologtostderr",
    "bind-address",
    "config",
    "container-runtime-endpoint",
    "data-dir",
    "debug",
    "default-runtime",
    "disable-apiserver-lb",
    "disable-default-registry-endpoint",
    "docker",
    "enable-pprof",
    "flannel-cni-conf",
    "flannel-conf",
    "flannel-iface",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "image-service-endpoint",
    "kube-proxy-arg",
    "kubelet-arg",
    "lb-server-port",
    "log",
    "node-external-dns",
    "node-external-ip",
    "node-internal-dns",
    "node-ip",
    "node-label",
    "node-name",
    "node-taint",
    "nonroot-devices",
    "pause-image",
    "prefer-bundled-bin",
    "private-registry",
    "protect-kernel-defaults",
    "resolv-conf",
    "rootless",
    "selinux",
    "server",
    "snapshotter",
    "token",
    "token-file",
    "v",
    "vmodule",
    "vpn-auth",
    "vpn-auth-file",
    "with-node-id",
];

/// Flags of `k3s server` only.
pub(crate) const SERVER_FLAGS: &[&str] = &[
    "advertise-address",
    "advertise-port",
    "agent-token",
    "agent-token-file",
    "apiserver-bind-address",
    "apiserver-port",
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "cluster-init",
    "cluster-reset",
    "cluster-reset-restore-path",
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "default-local-storage-path",
    "disable",
    "disable-agent",
    "disable-apiserver",
    "disable-cloud-controller",
    "disable-controller-manager",
    "disable-etcd",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "disable-scheduler",
    "egress-selector-mode",
    "embedded-registry",
    "etcd-arg",
    "etcd-disable-snapshots",
    "etcd-expose-metrics",
    "etcd-s3",
    "etcd-s3-access-key",
    "etcd-s3-bucket",
    "etcd-s3-bucket-lookup-type",
    "etcd-s3-config-secret",
    "etcd-s3-endpoint",
    "etcd-s3-endpoint-ca",
    "etcd-s3-folder",
    "etcd-s3-insecure",
    "etcd-s3-proxy",
    "etcd-s3-region",
    "etcd-s3-retention",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "etcd-s3-skip-ssl-verify",
    "etcd-s3-timeout",
    "etcd-snapshot-compress",
    "etcd-snapshot-dir",
    "etcd-snapshot-name",
    "etcd-snapshot-reconcile-interval",
    "etcd-snapshot-retention",
    "etcd-snapshot-schedule-cron",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "helm-controller-arg",
    "helm-job-image",
    "https-listen-port",
    "kine-tls",
    "kube-apiserver-arg",
    "kube-cloud-controller-arg",
    "kube-cloud-controller-manager-arg",
    "kube-controller-arg",
    "kube-controller-manager-arg",
    "kube-scheduler-arg",
    "secrets-encryption",
    "secrets-encryption-provider",
    "service-cidr",
    "service-node-port-range",
    "servicelb-namespace",
    "supervisor-metrics",
    "supervisor-port",
    "system-default-registry",
    "tls-san",
    "tls-san-security",
    "write-kubeconfig",
    "write-kubeconfig-group",
    "write-kubeconfig-mode",
    "write-kubeconfig-name",
];

/// Checks a flag name. Returns `None` if k3s accepts it or it is refused anyway. A server flag on
/// an agent is an error. An unknown flag is only a warning, because a later k3s may accept it.
pub fn check(name: &str, role: Role) -> Option<Diagnostic> {
    if COMMON_FLAGS.contains(&name) || refused_flags::for_flag(name).is_some() {
        return None;
    }
    if SERVER_FLAGS.contains(&name) {
        return (role == Role::Agent).then(|| diagnostic!(E_K3S_ARG_ROLE, name));
    }
    let mut candidates = COMMON_FLAGS.to_vec();
    if role == Role::Server {
        candidates.extend(SERVER_FLAGS);
    }
    candidates.retain(|known| refused_flags::for_flag(known).is_none());
    let unknown = match role {
        Role::Server => diagnostic!(W_K3S_ARG::server, name),
        Role::Agent => diagnostic!(W_K3S_ARG::agent, name),
    };
    Some(match nearest(name, &candidates) {
        Some(name) => unknown.with_fix(text!(k3s_flag_suggestion, name)),
        None => unknown,
    })
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn typo_gets_a_suggestion() {
        for (name, intended) in [
            ("kubelet-args", "kubelet-arg"),
            ("kublet-arg", "kubelet-arg"),
            ("node-labels", "node-label"),
            ("tls-sans", "tls-san"),
            ("disabled", "disable"),
        ] {
            let suggestion = text!(k3s_flag_suggestion, name = intended);
            let expected = diagnostic!(W_K3S_ARG::server, name).with_fix(suggestion);
            assert_eq!(check(name, Role::Server), Some(expected));
        }
        let expected = diagnostic!(W_K3S_ARG::agent, name = "zzz");
        assert_eq!(check("zzz", Role::Agent), Some(expected));
    }

    #[test]
    fn server_flag_on_agent_is_an_error() {
        assert_eq!(check("disable", Role::Server), None);
        let error = check("disable", Role::Agent).unwrap();
        assert_eq!(error.code(), Code::E_K3S_ARG_ROLE);
        for known in ["node-label", "debug", "v"] {
            assert_eq!(check(known, Role::Agent), None);
            assert_eq!(check(known, Role::Server), None);
        }
    }

    #[test]
    fn refused_flag_is_not_reported_twice() {
        for refusal in refused_flags::FLAGS {
            assert_eq!(check(refusal.flag, Role::Agent), None);
        }
    }

    #[test]
    fn flag_lists_are_sorted_and_disjoint() {
        for list in [COMMON_FLAGS, SERVER_FLAGS] {
            assert!(list.is_sorted());
        }
        assert!(!COMMON_FLAGS.iter().any(|flag| SERVER_FLAGS.contains(flag)));
    }
}
