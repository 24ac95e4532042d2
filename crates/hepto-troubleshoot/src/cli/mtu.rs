//! `hepto-node peers mtu`: measures the path MTU to each peer, and recommends a `network.mtu`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use hepto_base::table;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_control::terminal::print_report;
use hepto_diagnostic::{Exit, diagnostic};
use hepto_status::StatusClient;

use super::ping;
use crate::path_mtu::{PathMeasurement, PathMtuSurvey, measure_all};

/// Arguments of `mtu`.
#[derive(Debug, Args)]
pub struct MtuArgs {
    /// The peers to measure; all of them by default
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Measures the paths from the running node, which takes up to 30 seconds.
///
/// # Errors
/// `E-PING-NAME`, `E-MTU-ALONE` (exit code 3), `E-MTU-SILENT`, or a config error.
pub fn run(args: MtuArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    let mut peers = hepto_control::node_selection::request_with_retry(&args.target, Client::peers)?;
    for name in &args.names {
        if !peers.iter().any(|peer| peer.name == *name) {
            return Err(ping::unknown_peer(name, &node, &peers).into());
        }
    }
    peers.retain(|peer| args.names.is_empty() || args.names.contains(&peer.name));
    if peers.is_empty() {
        return Err(diagnostic!(E_MTU_ALONE).with_exit(Exit::NotReady).into());
    }
    let Some(record) = RunRecord::read(&node.path) else {
        bail!(
            "the node {} has no record in {}",
            node.name(),
            node.path.display()
        )
    };
    // Read the key, the port and the MTU. The file was valid when the node started, but may have
    // changed since.
    let (config, _) = hepto_config::read_lenient(&record.config).map_err(|report| {
        let first = report.diagnostics.first();
        let error = first
            .map(|first| first.diagnostic.message())
            .unwrap_or_default();
        diagnostic!(
            E_TARGET_CONFIG::invalid,
            path = record.config.display(),
            error
        )
        .with_exit(Exit::BadConfig)
    })?;
    let keys = config.cluster.overlay_key.derive(&config.cluster.name);
    let entry = node_selection::network_entry(&node)?;
    let survey = measure_all(&keys, &entry, config.mesh.port, config.network.mtu, &peers);
    print_report(args.json, &survey, || render(&survey))?;
    if survey.paths.is_empty() {
        return Err(diagnostic!(E_MTU_SILENT).into());
    }
    Ok(ExitCode::SUCCESS)
}

fn render(survey: &PathMtuSurvey) -> String {
    let row = |path: &PathMeasurement| {
        let mtu = match (path.path_mtu, path.is_lower_bound) {
            (Some(bytes), true) => format!("{bytes} or more"),
            (Some(bytes), false) => bytes.to_string(),
            (None, _) => "below 1280".into(),
        };
        [
            path.node.clone(),
            path.family.into(),
            mtu,
            path.network_mtu
                .map_or("none".into(), |mtu| mtu.to_string()),
            if path.in_use { "yes" } else { "no" }.into(),
            path.address.to_string(),
        ]
    };
    let headers = [
        "NODE",
        "FAMILY",
        "PATH MTU",
        "ALLOWS MTU",
        "IN USE",
        "ADDRESS",
    ];
    let rows = match survey.paths.is_empty() {
        true => String::new(),
        false => table(&headers, survey.paths.iter().map(row)) + "\n",
    };
    rows + &survey.advice() + "\n"
}
