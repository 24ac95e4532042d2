//! Converts the config into the settings of the workload's components.

use std::path::Path;

use hepto_base::helper_process::SELF_EXE;
use hepto_config::{Cluster, ClusterSecret, Config, FirewallMode, K3s};
use hepto_k3s as k3s;
use hepto_k3s::acquire::{AcquireRequest, Source, Store, Timeouts};
use hepto_k3s::{Arguments, Join, Role, Secret};
use hepto_mesh::key_derivation::{AgentKey, OverlayKey};
use hepto_rollout::follower::version_override;
use hepto_sandbox as sandbox;
use hepto_sandbox::disk::VolumeMounts;
use zeroize::Zeroizing;

use super::external_addresses;
use crate::limits;
use crate::settings::{self, OVERLAY_LINK};

/// The k3s binary and images to acquire; `None` for a mesh-only node.
pub fn acquire_request(config: &Config) -> Option<AcquireRequest> {
    let k3s = config.k3s.as_ref()?;
    let mut source = k3s.source.clone();
    if let (Source::Release(release), Some(version)) = (&mut source, version_override(config)) {
        // The digest belongs to the configured version.
        release.version = version;
        release.pin = None;
    }
    Some(AcquireRequest {
        source,
        images: k3s.images.clone(),
        timeouts: Timeouts::default(),
        storage: config.node.storage.clone(),
        node_directory: config.node_directory(),
    })
}

/// The node's k3s role.
pub(super) fn role(config: &Config) -> Role {
    if config.is_master() {
        Role::Server
    } else {
        Role::Agent
    }
}

/// The sandbox's mounts, namespace and limits.
pub(super) fn sandbox_settings(
    config: &Config,
    run_directory: &Path,
    hosts: &str,
    resolv_conf: &str,
    volumes: &VolumeMounts,
) -> sandbox::Settings {
    sandbox::Settings {
        cluster: config.cluster.name.to_string(),
        node: config.node.name.to_string(),
        directory: config.node_directory(),
        storage: config.node.storage.clone(),
        data: config.node.data.clone(),
        netns: hepto_net::namespace::path(&config.namespace()),
        run_directory: run_directory.to_owned(),
        hosts: hosts.to_owned(),
        resolv_conf: resolv_conf.to_owned(),
        hidden: config
            .cluster
            .key_files
            .paths()
            .map(sandbox::mask)
            .collect(),
        visible: vec![Store::of(&config.node.storage).dir()],
        limits: limits::sandbox_limits(&config.limits),
        volumes: volumes.clone(),
        executable: SELF_EXE.into(),
    }
}

/// The tokens for k3s. `replacement` is the overlay key if it results from a rotation.
pub(super) fn k3s_secret(
    cluster: &Cluster,
    secret: &ClusterSecret,
    replacement: Option<&OverlayKey>,
) -> Secret {
    let token = |text: &str| Zeroizing::new(text.to_owned());
    let agent = |key: &AgentKey| match replacement {
        Some(overlay) => token(key.renewed_by(overlay).expose()),
        None => token(key.expose()),
    };
    match secret {
        ClusterSecret::Master(key) => Secret::Server {
            token: token(key.expose()),
            agent_token: agent(&key.agent(&cluster.name)),
        },
        ClusterSecret::Agent(key) => Secret::Agent { token: agent(key) },
    }
}

/// The supervisor's settings, including k3s's arguments.
pub(super) fn k3s_settings(
    config: &Config,
    k3s: &K3s,
    secret: Secret,
    attempt: u8,
    resolv_conf: String,
) -> k3s::Settings {
    let cluster = &config.cluster;
    let arguments = Arguments {
        role: role(config),
        node: config.node.name.clone(),
        masters: cluster.masters.iter().cloned().collect(),
        has_etcd: false,
        join: Join::Implicit,
        addresses: settings::overlay_addresses(config, attempt).to_vec(),
        pods: cluster.pod_cidrs.clone(),
        services: cluster.service_cidrs.clone(),
        link: OVERLAY_LINK.into(),
        external: external_addresses::addresses(&config.network),
        bind_overlay: config.network.firewall == FirewallMode::None,
        created_by_hepto: false,
        kubelet: limits::kubelet_arguments(config),
        extra: k3s.args.clone(),
    };
    let arguments = if hepto_net::has_ipv6() {
        arguments
    } else {
        arguments.without_ipv6()
    };
    k3s::Settings {
        arguments,
        held: None,
        secret,
        directory: config.node_directory(),
        store: Store::of(&config.node.storage),
        resolv_conf,
        unproxied: settings::own_networks(config)
            .iter()
            .map(ToString::to_string)
            .chain(cluster.masters.iter().map(ToString::to_string))
            .collect(),
        drain: k3s.drain,
    }
}
