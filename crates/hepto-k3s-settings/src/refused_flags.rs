//! The k3s flags that are not allowed in `k3s.args`, each with the reason and an alternative.
//!
//! They are refused because hepto-node already sets them (addresses, names, secrets, paths) or
//! because they would take k3s out of its sandbox. All other flags are passed through.

use hepto_diagnostic::{Diagnostic, diagnostic};

/// One refused flag.
#[derive(Debug, Clone, Copy)]
pub struct Refusal {
    /// Long name, as in `k3s server --help`.
    pub flag: &'static str,
    /// Builds the error from the flag as it is shown to the user.
    pub diagnostic: fn(&str) -> Diagnostic,
}

/// Pairs a flag with the variant of [`E_K3S_ARG_REFUSED`](hepto_diagnostic::Code::E_K3S_ARG_REFUSED)
/// that holds the reason and the fix.
macro_rules! refusal {
    ($flag:literal, $variant:ident) => {
        Refusal {
            flag: $flag,
            diagnostic: |flag| diagnostic!(E_K3S_ARG_REFUSED::$variant, flag),
        }
    };
}

/// Flags of `k3s server` and `k3s agent`.
pub const FLAGS: &[Refusal] = &[
    refusal!("config", config_file),
    refusal!("data-dir", data_dir),
    refusal!("log", log_file),
    refusal!("node-name", node_name),
    refusal!("with-node-id", with_node_id),
    refusal!("node-ip", node_ip),
    refusal!("advertise-address", advertise_address),
    refusal!("advertise-port", advertise_port),
    refusal!("bind-address", bind_address),
    refusal!("https-listen-port", api_port),
    refusal!("supervisor-port", api_port),
    refusal!("apiserver-port", api_port),
    refusal!("lb-server-port", lb_server_port),
    refusal!("server", server),
    refusal!("token", exposed_secret),
    refusal!("token-file", token_file),
    refusal!("agent-token", exposed_secret),
    refusal!("agent-token-file", agent_token_file),
    refusal!("cluster-secret", exposed_secret),
    refusal!("flannel-iface", unencrypted_pods),
    refusal!("flannel-backend", pod_routes),
    refusal!("flannel-conf", pod_routes),
    refusal!("flannel-cni-conf", pod_routes),
    refusal!("flannel-external-ip", unencrypted_pods),
    refusal!("no-flannel", pod_routes),
    refusal!("vpn-auth", vpn_auth),
    refusal!("vpn-auth-file", vpn_auth_file),
    refusal!("cluster-cidr", cluster_cidr),
    refusal!("service-cidr", service_cidr),
    refusal!("egress-selector-mode", egress_selector_mode),
    refusal!("resolv-conf", resolv_conf),
    refusal!("docker", external_runtime),
    refusal!("container-runtime-endpoint", external_runtime),
    refusal!("image-service-endpoint", image_service_endpoint),
    refusal!("rootless", rootless),
    refusal!("disable-agent", disable_agent),
    refusal!("disable-apiserver", disable_apiserver),
    refusal!("disable-kube-proxy", disable_kube_proxy),
    refusal!("disable-controller-manager", no_pod_networks),
    refusal!("disable-scheduler", disable_scheduler),
    refusal!("disable-etcd", disable_etcd),
    refusal!("disable-apiserver-lb", disable_apiserver_lb),
    refusal!("apiserver-bind-address", apiserver_bind_address),
    refusal!("cluster-init", cluster_init),
    refusal!("cluster-reset", cluster_reset),
    refusal!("cluster-reset-restore-path", cluster_reset),
    refusal!("kube-controller-arg", kube_controller_arg),
    refusal!("write-kubeconfig", write_kubeconfig),
    refusal!("write-kubeconfig-mode", readable_kubeconfig),
    refusal!("write-kubeconfig-group", readable_kubeconfig),
];

/// One-letter forms of refused flags.
pub const SHORT: &[(&str, &str)] = &[
    ("c", "config"),
    ("d", "data-dir"),
    ("l", "log"),
    ("i", "node-ip"),
    ("s", "server"),
    ("t", "token"),
    ("o", "write-kubeconfig"),
];

/// Refused component flags, grouped by the k3s flag that passes them on.
pub const COMPONENTS: &[(&str, &[Refusal])] = &[
    (
        "kubelet-arg",
        &[
            refusal!("root-dir", kubelet_root_dir),
            refusal!("hostname-override", node_name),
            refusal!("node-ip", node_ip),
            refusal!("config", kubelet_config),
            refusal!("cgroup-root", cgroup_root),
            refusal!("kubeconfig", kubelet_kubeconfig),
            refusal!("container-runtime-endpoint", external_runtime),
            refusal!("resolv-conf", resolv_conf),
            refusal!("healthz-port", healthz_port),
            refusal!("healthz-bind-address", healthz_bind_address),
            refusal!("register-node", register_node),
        ],
    ),
    (
        "kube-proxy-arg",
        &[
            refusal!("config", kube_proxy_config),
            refusal!("hostname-override", node_name),
            refusal!("conntrack-max-per-core", conntrack_limit),
            refusal!("conntrack-min", conntrack_limit),
            refusal!("cluster-cidr", cluster_cidr),
        ],
    ),
    (
        "kube-apiserver-arg",
        &[
            refusal!("advertise-address", advertise_address),
            refusal!("bind-address", component_bind_address),
            refusal!("secure-port", secure_port),
            refusal!("service-cluster-ip-range", service_cidr),
        ],
    ),
    (
        "kube-controller-manager-arg",
        &[
            refusal!("cluster-cidr", cluster_cidr),
            refusal!("service-cluster-ip-range", service_cidr),
            refusal!("allocate-node-cidrs", no_pod_networks),
        ],
    ),
];

/// Looks up a k3s flag by its long or short name.
pub fn for_flag(name: &str) -> Option<&'static Refusal> {
    let long = SHORT
        .iter()
        .find(|(short, _)| *short == name)
        .map_or(name, |(_, long)| long);
    FLAGS.iter().find(|refusal| refusal.flag == long)
}

/// Looks up a component flag. `value` is the argument of `carrier`: `name=value`, optionally with
/// leading dashes.
pub fn for_component(carrier: &str, value: &str) -> Option<&'static Refusal> {
    let name = value
        .trim_start_matches('-')
        .split('=')
        .next()
        .unwrap_or_default();
    let (_, refusals) = COMPONENTS.iter().find(|(flag, _)| *flag == carrier)?;
    refusals.iter().find(|refusal| refusal.flag == name)
}
