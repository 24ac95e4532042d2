//! `hepto-node config fingerprint` and `hepto-node config diff`.

use std::path::Path;
use std::process::ExitCode;

use hepto_config::{ComparedNode, Comparison, SharedSettings};
use hepto_control::Client;
use hepto_control::config_file::print_diagnostics;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{MASTERS_KEY, RunRecord};
use hepto_control::terminal::print_report;
use hepto_daemon::new_masters;
use hepto_diagnostic::Exit;
use hepto_status::StatusClient;

use super::print;

/// Prints the fingerprint that other owners can compare their config with.
pub fn fingerprint(file: &Path) -> anyhow::Result<ExitCode> {
    let Some(shared) = read_config(file) else {
        return Ok(Exit::BadConfig.into());
    };
    for (setting, why) in &shared.missing {
        eprintln!("left out: {setting} ({why})");
    }
    print(&shared.fingerprint()?)
}

/// Prints the differences between two nodes. Exits with 1 if there are any, and with 78 if a file
/// is invalid.
pub fn diff(one: &Path, other: Option<&Path>, json: bool) -> anyhow::Result<ExitCode> {
    let Some(local) = read(one)? else {
        return Ok(Exit::BadConfig.into());
    };
    let comparison = match other {
        None => compare_with_running(one, &local)?,
        Some(other) => match read(other)? {
            Some(remote) => {
                let [one, other] = [one, other].map(|file| file.display().to_string());
                Comparison::of(&one, &local, &other, &remote)
            }
            None => return Ok(Exit::BadConfig.into()),
        },
    };
    print_report(json, &comparison, || comparison.text())?;
    Ok(match comparison.agree {
        true => ExitCode::SUCCESS,
        false => Exit::Failed.into(),
    })
}

/// Reads the shared settings from a config file or a fingerprint.
fn read(file: &Path) -> anyhow::Result<Option<SharedSettings>> {
    match SharedSettings::read(file)? {
        Some(shared) => Ok(Some(shared)),
        None => Ok(read_config(file)),
    }
}

/// Reads the shared settings from a config file. Prints errors to stderr.
fn read_config(file: &Path) -> Option<SharedSettings> {
    hepto_config::read_shared(file)
        .map_err(|report| print_diagnostics(&report))
        .ok()
}

/// Compares a config with its running node and that node's peers. The cluster name and the keys are
/// not compared: peers could not connect if those differed.
fn compare_with_running(file: &Path, local: &SharedSettings) -> anyhow::Result<Comparison> {
    let target = Target {
        config: Some(file.to_owned()),
        node: None,
    };
    let status = hepto_control::node_selection::request_with_retry(&target, Client::status)?;
    let peers = hepto_control::node_selection::request_with_retry(&target, Client::peers)?;
    let side = ComparedNode {
        file: file.display().to_string(),
        node: local.node.clone(),
    };
    let mut comparison = Comparison::new(side, None);
    let mut tunnels = vec![(status.node, status.mesh.mtu)];
    tunnels.extend(peers.into_iter().map(|peer| (peer.name, peer.mtu)));
    for (node, mtu) in tunnels.iter().filter(|(_, mtu)| *mtu > 0) {
        comparison.compare_tunnel(local, node, *mtu);
    }
    if let Some(k3s) = &status.k3s {
        comparison.compare_server_settings(local, &k3s.server_settings);
    }
    let record = RunRecord::read(&node_selection::resolve(&target)?.path);
    if let (Some(record), Some(masters)) = (record, local.settings.get(MASTERS_KEY)) {
        comparison.effects = new_masters::consequences(&record, masters);
    }
    Ok(comparison)
}
