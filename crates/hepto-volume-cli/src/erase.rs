//! `volume erase`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use hepto_control::terminal::print_report;
use hepto_diagnostic::{Exit, diagnostic};
use hepto_status::format::{bytes, rfc3339};
use hepto_volume::clock;
use hepto_volume::model::{Lifecycle, Snapshot, SnapshotKind};
use hepto_volume::requests::Erasure;
use hepto_volume_operations::erasure::{ErasurePlan, Target};
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::EraseArgs;
use crate::confirm::confirm;
use crate::names;
use crate::progress::Progress;
use crate::retention::with_fix;
use crate::session::{LocalNode, Session};

/// The output of `volume erase --json`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct ErasureReport {
    /// Whether every backup node has carried it out.
    complete: bool,
    /// The erased backups. Each counts once for each volume and node.
    erased: u64,
    /// The selected backups that remain, because they are named, diverged or the newest.
    kept: usize,
    /// By how many bytes the repositories have shrunk.
    freed: u64,
    /// What remains, and why.
    warnings: BTreeSet<String>,
}

pub fn run(args: &EraseArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&LocalNode::find(&args.common.target)?)?;
    let subject = args.volume.trim_end_matches('/');
    // This also determines the cluster time.
    let status = session.volumes()?;
    if !subject.starts_with("node.") {
        names::group(&status, subject)?;
    }
    let erasure = match &args.before {
        Some(time) => Erasure::Before(time.resolve(clock::now())),
        None => Erasure::Name(args.name.clone().unwrap_or_default()),
    };
    let plan = session.run(session.admin.plan_erasure(subject, &erasure))?;
    let mut report = ErasureReport {
        complete: plan.errors.is_empty(),
        warnings: plan
            .errors
            .iter()
            .chain(&plan.warnings)
            .map(with_fix)
            .collect(),
        ..ErasureReport::default()
    };
    for target in &plan.targets {
        report.kept += target.kept.len();
        let reasons = target
            .kept
            .iter()
            .map(|snapshot| why_kept(target, snapshot, &erasure));
        report.warnings.extend(reasons);
    }
    let mut lines = describe(&plan, &erasure);
    if !args.yes {
        lines.extend(report.warnings.iter().cloned());
    }
    if !confirm(&lines.join("\n"), args.yes)? {
        return Ok(Exit::Failed.into());
    }
    for target in &plan.targets {
        let mut display = Progress::default();
        display.update(&format!("erasing backups of {}", location(target)), None);
        match session.run(session.admin.erase(target, &erasure)) {
            Ok(result) => {
                report.erased = report.erased.saturating_add(result.expired_snapshots);
                report.freed = report.freed.saturating_add(result.freed_bytes);
                if result.damaged_snapshots > 0 {
                    report.warnings.insert(format!(
                        "{} still has damaged backups; repeat this after its next intact backup",
                        location(target)
                    ));
                }
            }
            Err(error) => {
                report.complete = false;
                report.warnings.insert(with_fix(&error));
            }
        }
    }
    print_report(args.common.json, &report, || {
        format!(
            "{subject}: {} erased, {} kept, {} freed\n",
            report.erased,
            report.kept,
            bytes(report.freed)
        )
    })?;
    for warning in &report.warnings {
        eprintln!("warning: {warning}");
    }
    if !report.complete {
        return Err(diagnostic!(E_VOLUME_ERASE::incomplete, subject).into());
    }
    Ok(ExitCode::SUCCESS)
}

fn location(target: &Target) -> String {
    let volume = &target.assignment.volume;
    match target.assignment.lifecycle {
        Lifecycle::Bound => format!("{} on {}", volume.name(), target.node),
        _ => format!("{} (deleted) on {}", volume.name(), target.node),
    }
}

fn describe(plan: &ErasurePlan, erasure: &Erasure) -> Vec<String> {
    let selection = match erasure {
        Erasure::Before(time) => format!(
            "The backups of volumes and objects from before {}",
            rfc3339(*time)
        ),
        Erasure::Name(name) => format!("The backups named {name}"),
    };
    let mut lines = vec![format!("{selection} are DELETED. This cannot be undone.")];
    for target in &plan.targets {
        let backups = match &target.erased[..] {
            [] => "none".to_owned(),
            [only] => format!("1, from {}", rfc3339(only.time)),
            all @ [newest, .., oldest] => format!(
                "{}, from {} to {}",
                all.len(),
                rfc3339(oldest.time),
                rfc3339(newest.time)
            ),
        };
        lines.push(format!("  {}: {backups}", location(target)));
    }
    lines.push("This does not change the copies of `volume pull`, the masters' snapshots, or the disks of removed nodes.".to_owned());
    lines
}

fn why_kept(target: &Target, snapshot: &Snapshot, erasure: &Erasure) -> String {
    let volume = &target.assignment.volume;
    let application = volume.application();
    let discard = format!("`hepto-node volume discard {}` deletes it", volume.id);
    let reason = match (erasure, snapshot.name()) {
        _ if snapshot.kind == SnapshotKind::Diverged => format!("a diverged backup; {discard}"),
        (Erasure::Name(_), _) => {
            "that backup without its name, because it is the newest".to_owned()
        }
        (_, Some(name)) => {
            let name = name.escape_debug();
            format!(
                "the named backup {name}; `hepto-node volume erase {application} --name {name}` deletes it"
            )
        }
        _ if target.assignment.lifecycle == Lifecycle::Bound => {
            format!(
                "its newest backup, or its newest consistent one; to erase that too, first run `hepto-node volume backup {application}`, \
                 which must reach another node without a live copy"
            )
        }
        _ => format!("its last backup; {discard}"),
    };
    format!("{} keeps {reason}", location(target))
}
