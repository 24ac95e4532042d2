//! Extracts the cluster-wide settings from a config.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;
use hepto_base::name::ClusterName;
use hepto_k3s_settings::server_settings::ServerSettings;
use hepto_mesh::identity::format_fingerprint;
use hepto_mesh::key_derivation::{AgentKey, ClusterKey, KeyError, OverlayKey};
use ipnet::IpNet;

use super::{Checker, Report, cluster, cluster_networks, config, k3s, network, node};
use crate::file::{ClusterSection, File, Text};
use crate::secret_file;
use crate::shared_settings::{SERVER_ARGS, SharedSettings};

/// Extracts the settings from a config's text. Accesses nothing on this host except the key files
/// and the node's list of masters, which may be absent.
///
/// # Errors
/// All host-independent errors in the file.
pub fn shared(path: &Path, text: &str) -> Result<SharedSettings, Report> {
    let parse = || {
        let (file, mut checker) = Checker::new(text, None);
        checker.reads_master_state = true;
        (file, checker)
    };
    let (file, mut checker) = parse();
    config(path, &file, &mut checker);
    let report = checker.into_report(path, text, |current, mention| mention.in_config(current));
    let (file, checker) = parse();
    match extract(&file, checker) {
        Some(shared) if report.errors() == 0 => Ok(shared),
        _ => Err(report),
    }
}

fn extract(file: &File, mut checker: Checker<'_>) -> Option<SharedSettings> {
    let node = node::node(&file.node, &mut checker)?;
    let network = network::network(&file.network, &mut checker)?;
    let mut identity = cluster::identity(&file.cluster, &mut checker)?;
    cluster::apply_master_state(&node, &mut identity, &mut checker)?;
    let plan = cluster_networks::plan(&file.cluster, &file.mesh, Some(&identity), &mut checker)?;
    let texts = |nets: &[IpNet]| {
        let texts: Vec<String> = nets.iter().map(ToString::to_string).collect();
        texts.join(", ")
    };
    let prefixes = &plan.prefixes;
    let operator = cluster::operator(&file.cluster, &mut checker);
    let settings = [
        ("cluster.name", identity.name.to_string()),
        ("cluster.master", identity.masters.to_string()),
        ("cluster.ula", prefixes.ula().to_string()),
        ("cluster.pod_cidrs", texts(&plan.pods)),
        ("cluster.service_cidrs", texts(&plan.services)),
        (
            "cluster.operator",
            operator.map_or_else(
                || "the masters".to_owned(),
                |operator| format_fingerprint(&operator),
            ),
        ),
        ("mesh.ipv4", prefixes.overlay_net_v4().to_string()),
        ("mesh.addressing", prefixes.addressing().name().to_owned()),
        ("network.mtu", network.mtu.to_string()),
    ];
    let mut shared = SharedSettings {
        node: node.name.to_string(),
        settings: settings
            .map(|(name, value)| (name.to_owned(), value))
            .into(),
        missing: BTreeMap::new(),
        server_settings: None,
    };
    shared.record(
        "key.overlay",
        file.cluster.overlay_key_file.as_ref().map(overlay),
    );
    if k3s::is_enabled(&file.k3s) {
        shared.record("key.agent", agent(&file.cluster, &identity.name));
        let unknown = || Err(anyhow!("k3s.binary specifies a binary, not a version"));
        let version = file.k3s.version.as_ref();
        shared.record(
            "k3s.version",
            Some(version.map_or_else(unknown, |text| Ok(text.get_ref().clone()))),
        );
        if shared.is_ha_master() {
            let args = file.k3s.args.iter().flatten();
            let args: Vec<String> = args.map(|arg| arg.get_ref().clone()).collect();
            let args = checker.master_state.k3s_args(true, &args);
            let settings = ServerSettings::configured(&args, &plan.pods, &plan.services);
            shared.record(SERVER_ARGS.0, Some(Ok(settings.to_string())));
            shared.server_settings = Some(settings.digest());
        }
    }
    Some(shared)
}

fn overlay(file: &Text) -> anyhow::Result<String> {
    let key: OverlayKey = read(file)?;
    Ok(key.check_value())
}

/// Returns the check value of the agent key, which a master derives from the cluster key.
fn agent(file: &ClusterSection, cluster: &ClusterName) -> Option<anyhow::Result<String>> {
    let derived = file.cluster_key_file.as_ref().map(|file| {
        let key: ClusterKey = read(file)?;
        Ok(key.agent(cluster).check_value())
    });
    derived.or_else(|| {
        let file = file.agent_key_file.as_ref()?;
        Some(read(file).map(|key: AgentKey| key.check_value()))
    })
}

fn read<T: std::str::FromStr<Err = KeyError>>(file: &Text) -> anyhow::Result<T> {
    let key = secret_file::read(Path::new(file.get_ref()))?;
    key.parse()
        .map_err(|error: KeyError| anyhow!("{error}; {}", error.diagnostic().fix_or_default()))
}
