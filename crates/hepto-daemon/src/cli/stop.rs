//! `hepto-node stop`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{self, RunRecord};
use hepto_diagnostic::{Exit, diagnostic};
use hepto_sandbox as sandbox;
use hepto_status::volume_warnings::{self, Outage};

/// Longer than any drain may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// Grace period for the processes of a node whose supervisor has died.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Stops the node and waits for it to exit, or cleans up after a crash.
pub fn run(target: Target) -> anyhow::Result<ExitCode> {
    let run_directory = node_selection::resolve(&target)?;
    if let Some(record) = RunRecord::read(&run_directory.path) {
        let warning =
            volume_warnings::outage_warning(&run_directory, &record.directory, Outage::Stop);
        eprint!("{warning}");
    }
    stop(&run_directory)?;
    eprintln!(
        "{} has stopped, and left nothing but its storage",
        run_directory.name()
    );
    Ok(ExitCode::SUCCESS)
}

/// Stops a running node, or cleans up after one that crashed.
///
/// # Errors
/// `E-NOT-RUNNING` (exit code 3) if there is nothing to stop or clean up.
pub fn stop(run_directory: &RunDirectory) -> anyhow::Result<()> {
    match node_selection::connect(run_directory) {
        Ok(mut client) => {
            client.stop()?;
            eprintln!("{} is stopping", run_directory.name());
            if !client.wait_for_exit(STOP_TIMEOUT) {
                return Err(diagnostic!(E_STOP_SLOW, seconds = STOP_TIMEOUT.as_secs()).into());
            }
            // The node removes its run directory last, so this means that its cleanup failed.
            if run_directory.path.exists() {
                clean_up(&run_directory.path)?;
            }
        }
        Err(error) if error.exit() == Exit::NotReady && run_directory.path.exists() => {
            clean_up(&run_directory.path)?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Removes what a dead supervisor left behind.
fn clean_up(run_directory: &Path) -> anyhow::Result<()> {
    let record = RunRecord::read(run_directory);
    // Held until the end, so that the node cannot start during the cleanup.
    let _lock = record.as_ref().map(state::lock_for_cleanup).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let failures = runtime.block_on(async {
        let failures = sandbox::cleanup(run_directory, GRACE_PERIOD).await;
        let mut failures: Vec<String> = failures.iter().map(ToString::to_string).collect();
        if let Some(record) = &record {
            let marker = hepto_net::stable_address::marker(&record.cluster, &record.node);
            let network = hepto_net::teardown(&record.namespace, &marker).await;
            failures.extend(network.iter().map(ToString::to_string));
            let uapi = sandbox::wg_folder::release(None);
            failures.extend(uapi.iter().map(ToString::to_string));
        }
        failures
    });
    match failures.as_slice() {
        [] => Ok(state::remove_run_directory(run_directory)
            .map_err(|error| diagnostic!(E_STOP_LEFTOVERS::stop_run_directory, error))?),
        failures => Err(diagnostic!(
            E_STOP_LEFTOVERS::stop_command,
            errors = failures.join("\n  ")
        )
        .into()),
    }
}
