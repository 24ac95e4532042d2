//! A node's side: which release it runs, and whether a master may change that.

use std::path::Path;
use std::sync::{Arc, Mutex};

use hepto_base::StateFile;
use hepto_base::sync::lock;
use hepto_config::{Config, FirewallMode};
use hepto_k3s::acquire::{History, Source};
use hepto_k3s_settings::download_url::Release;
use hepto_rpc::{Reason, Rejection, Service};

use crate::Version;
use crate::node::{Report, UpgradeRequest, minor, rank};

/// The file in a node's directory with the release that a master has requested.
pub fn version_file(directory: &Path) -> StateFile<Version> {
    StateFile::new(directory.join("k3s-version.json"))
}

fn configured(config: &Config) -> Option<&Release> {
    match &config.k3s.as_ref()?.source {
        Source::Release(release) => Some(release),
        _ => None,
    }
}

/// Whether the config permits an opt-in. Only the firewall keeps pods from the request service.
pub fn is_eligible(config: &Config) -> bool {
    configured(config).is_some_and(|release| release.pin.is_none())
        && config.network.firewall != FirewallMode::None
}

/// The requested release, if it is newer than `k3s.version`. This holds even without the opt-in,
/// so that an old copy of the config causes no downgrade.
pub fn version_override(config: &Config) -> Option<Version> {
    let configured = &configured(config)?.version;
    Some(newest(configured, &config.node_directory())).filter(|version| version != configured)
}

/// The last release with which the node was ready.
pub fn last_good(directory: &Path) -> Option<Version> {
    History::read(directory).last_good?.name.parse().ok()
}

pub(crate) fn newest(configured: &Version, directory: &Path) -> Version {
    let requested = version_file(directory)
        .read()
        .unwrap_or_else(|_| last_good(directory));
    let newer = requested.filter(|version| rank(version) > rank(configured));
    newer.unwrap_or_else(|| configured.clone())
}

/// Serves the masters. With an opt-in, returns the report: the caller must install its `desired`
/// release, and keep the other fields current.
pub fn serve(config: &Config, service: &Service) -> Option<Arc<Mutex<Report>>> {
    let is_opted_in = config.k3s.as_ref()?.cluster_upgrades && is_eligible(config);
    let directory = config.node_directory();
    let is_master = config.is_master();
    let report = match configured(config) {
        Some(release) if is_opted_in => {
            let desired = newest(&release.version, &directory);
            Some(Arc::new(Mutex::new(Report {
                configured: release.version.clone(),
                running: desired.clone(),
                desired,
                is_ready: false,
                is_installing: true,
                failure: None,
            })))
        }
        _ => None,
    };
    let shared = report.clone();
    service.handle(move |call, request: UpgradeRequest| {
        let Some(mut report) = shared.as_deref().map(lock) else {
            return Ok(None);
        };
        if let Some(version) = request.version.filter(|version| *version != report.desired) {
            let accepted = accept(&report, version, is_master)?;
            let saved = version_file(&directory).save(&accepted.desired);
            saved.map_err(|error| Reason::Failed.with(format!("cannot store the version: {error}")))?;
            tracing::info!(master = %call.peer, "cluster upgrade: installing k3s {}", accepted.desired);
            *report = accepted;
        }
        Ok(Some(report.clone()))
    });
    report
}

/// Returns the report after a request, which may be based on an outdated one.
pub(crate) fn accept(
    report: &Report,
    desired: Version,
    is_master: bool,
) -> Result<Report, Rejection> {
    let configured = &report.configured;
    let running = &report.running;
    if rank(&desired) < rank(configured) {
        return Err(Reason::Failed.with(format!("its config requires {configured} or later")));
    }
    if is_master && !(minor(running)..=minor(running) + 1).contains(&minor(&desired)) {
        return Err(Reason::Failed.with(format!("a master cannot go from {running} to {desired}")));
    }
    Ok(Report {
        desired,
        is_ready: false,
        is_installing: true,
        failure: None,
        ..report.clone()
    })
}
