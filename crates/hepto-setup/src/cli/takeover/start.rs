//! Starts the restored master, recovers its applications, and reports the result.

use std::process::ExitCode;

use hepto_config::Config;
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::quote;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::print;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_status::format::{join, rfc3339};
use hepto_volume_pull::Rebuild;

use super::pulled;
use crate::Progress;
use crate::background::start_in_background;
use crate::systemd::{self, systemctl};
use crate::takeover::placeholders::block_lost_directories;

/// Starts the master unless it runs. Returns a warning if it will not start at boot.
pub(super) fn start(config: &Config) -> anyhow::Result<Option<Diagnostic>> {
    let run = RunDirectory::new(config.cluster.name.as_str(), config.node.name.as_str());
    let is_running = node_selection::connect(&run).is_ok();
    if !is_running {
        let directory = config.node_directory();
        block_lost_directories(&directory).map_err(|error| {
            diagnostic!(E_RESTORE_WRITE::storage, path = directory.display(), error)
        })?;
    }
    if let Some(unit) = systemd::unit(&config.path) {
        // A master that fails to start must not replace another one at a later boot.
        systemctl(&["start", &unit])
            .and_then(|()| systemctl(&["enable", &unit]))
            .map_err(|error| diagnostic!(E_SETUP_START, unit, error))?;
        Ok(None)
    } else {
        let file = config.node_directory().join("hepto-node.log");
        let log = file.display();
        if !is_running {
            start_in_background(config, &file)
                .map_err(|error| diagnostic!(E_TAKEOVER_START, error, log))?;
        }
        Ok(Some(diagnostic!(
            W_TAKEOVER_SYSTEMD,
            log,
            path = quote(&config.path)
        )))
    }
}

pub(super) fn start_and_recover(
    config: &Config,
    force: bool,
    rebuild: Option<&Rebuild>,
) -> anyhow::Result<ExitCode> {
    let is_rebuild = rebuild.map_or(Ok(false), |rebuild| pulled::import(rebuild, config))?;
    let cluster = &config.cluster.name;
    let master = &config.node.name;
    let run = RunDirectory::new(cluster.as_str(), master.as_str());
    let mut warnings: Vec<_> = start(config)?.into_iter().collect();
    let target = Target {
        config: Some(config.path.clone()),
        node: None,
    };
    let code = hepto_volume_cli::recover_master(&target, force, is_rebuild)?;

    let progress = Progress::read(&config.path).and_then(|progress| progress.takeover);
    let progress = progress.unwrap_or_default();
    let mesh = hepto_status::query_status(&run)?.mesh;
    if !progress.dropped_settings.is_empty() {
        warnings.push(diagnostic!(
            W_TAKEOVER_SETTINGS,
            settings = join(progress.dropped_settings)
        ));
    }
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    let time = rfc3339(progress.snapshot_time);
    let mut text = format!("\n{master} is the master of {cluster} on this machine");
    if is_rebuild {
        text += &format!(
            ", on UDP port {}.\n\
             Changes to Kubernetes objects after {time} are lost. What is left to do:\n  \
             - Remove the operator key from this machine.\n  \
             - Revoke each lost node that `hepto-node node list` shows: hepto-node node revoke NAME\n  \
             - Add nodes in other homes, since no backup leaves this one until then: hepto-node invite NAME\n  \
             - Add the administrators again, and pull a new offline copy: hepto-node admin add NAME\n",
            mesh.port,
        );
    } else {
        let old_machine = match progress.new_identity {
            Some(_) => "If the stolen machine is found, reinstall it before you invite it again.",
            None => {
                "If the old machine returns, join it under another name: it then uploads its last writes as diverged data."
            }
        };
        text += &format!(
            ", and reaches {} of {} nodes on UDP port {}.\n\
             Changes to Kubernetes objects after {time} are lost.\n\
             {old_machine}\n\
             Remove the operator key from this machine, then check: hepto-node status --node {master}\n",
            mesh.reachable, mesh.members, mesh.port,
        );
    }
    rebuild.into_iter().for_each(pulled::print_errors);
    print(text.as_bytes())?;
    Ok(match pulled::is_complete(rebuild) {
        true => code,
        false => Exit::Failed.into(),
    })
}
