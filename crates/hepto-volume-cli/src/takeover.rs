//! The last step of `takeover`: fails over the lost machine's applications, and lists the losses.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use hepto_control::node_selection::{self, Target};
use hepto_diagnostic::{Code, Diagnostic, Exit};
use hepto_sandbox::disk::path_via_init;
use hepto_status::format::rfc3339;
use hepto_volume_operations::Takeover;

use crate::progress::Progress;
use crate::session::{LocalNode, Session};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SHOWN_STEPS: usize = 4;
/// k3s may have to be downloaded first.
const API_TIMEOUT: Duration = Duration::from_secs(600);
/// The warnings about data that has not come back.
const REBUILD_WARNINGS: [Code; 6] = [
    Code::W_VOLUME_LOST,
    Code::W_VOLUME_MISSING,
    Code::W_VOLUME_ORPHANED,
    Code::W_VOLUME_ORPHANED_DIRECTORY,
    Code::W_VOLUME_RECORD,
    Code::W_VOLUME_STUCK,
];

/// Moves this process into the master's network namespace. After a failure, it can be run again.
/// With `is_rebuild`, the other nodes are lost too.
pub fn recover_master(target: &Target, force: bool, is_rebuild: bool) -> anyhow::Result<ExitCode> {
    let run = node_selection::resolve(target)?;
    let force = force || is_rebuild;
    let exists = |path: &Path| path_via_init(&run.path, path).is_some_and(|path| path.is_dir());
    let mut takeover = Takeover::new(is_rebuild);
    let mut display = Progress::default();
    let mut session = None;
    let mut last_response = Instant::now();
    let mut advance = || {
        let node = LocalNode::find(target)?;
        let session = match &mut session {
            Some(session) => session,
            none => none.insert(Session::open(&node)?),
        };
        session.update_members(&node)?;
        anyhow::Ok(session.run(takeover.advance(&session.admin, &run.node, force, &exists))?)
    };
    eprintln!("waiting for Kubernetes");
    loop {
        match advance() {
            Ok(steps) if steps.is_empty() => break,
            Ok(steps) => {
                last_response = Instant::now();
                let mut line = steps[..steps.len().min(MAX_SHOWN_STEPS)].join("; ");
                if steps.len() > MAX_SHOWN_STEPS {
                    line += &format!("; and {} more", steps.len() - MAX_SHOWN_STEPS);
                }
                display.update(&line, None);
            }
            Err(error) if last_response.elapsed() > API_TIMEOUT => return Err(error),
            // The master stops if another takeover has won.
            Err(_) => drop(node_selection::connect(&run)?),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    drop(display);
    for (application, time) in &takeover.recovered {
        let time = rfc3339(*time);
        println!("{application}: restored from its backup of {time}; later writes are lost");
    }
    let needs_action = |warning: &&Diagnostic| match warning.code() {
        Code::W_VOLUME_FAILED_OVER => false,
        // The others follow from having one node, and the command ends with that.
        code if is_rebuild => REBUILD_WARNINGS.contains(&code),
        _ => true,
    };
    for warning in takeover.warnings.iter().filter(needs_action) {
        println!("warning: {warning}");
    }
    for (node, applications) in &takeover.offline {
        let names: Vec<_> = applications.iter().map(String::as_str).collect();
        let verb = if names.len() == 1 { "is" } else { "are" };
        println!(
            "warning: {} {verb} on {node}, which does not respond",
            names.join(", ")
        );
        println!(
            "  fix: if that machine is lost too, run `hepto-node volume failover --all-from {node}`"
        );
    }
    for (application, error) in &takeover.failed {
        eprintln!("error: {application} has not recovered: {error}");
    }
    Ok(if takeover.failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        Exit::Failed.into()
    })
}
