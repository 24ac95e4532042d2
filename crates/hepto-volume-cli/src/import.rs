//! `volume import`. It reads the source on this computer, and starts `volume serve-import` on a master.

mod client;
mod description;
mod protocol;
mod server;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use hepto_access::cli::remote;
use hepto_base::plain_text;
use hepto_diagnostic::{Diagnostic, Exit};
use hepto_restic::Id;
use hepto_volume::import::{self, Import};
use hepto_volume_import::Source;

use self::client::{Client, Repository};
use self::protocol::{Destination, Outcome, Preview, Request};
pub use self::server::serve;
use crate::args::ImportArgs;
use crate::progress::Progress;
use crate::{OperationReport, confirm, suggestions};

/// The average space that a file takes besides its data.
const OVERHEAD_BYTES: u64 = 2 << 10;

pub fn run(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let client = Arc::new(Client::new(&args.common.target));
    let mut import = Import {
        namespace: args.volume.namespace.clone(),
        claim: args.volume.name.clone(),
        path: args.path.clone(),
        to: args.to.clone(),
        class: args.class.clone(),
        size: args.size.clone(),
        ..Import::default()
    };
    let Some(path) = &args.source else {
        return report(args, "discarded", client.call(&Request::Discard(import))?);
    };
    let source = scan(path, args)?;
    let summary = &source.summary;
    import.bytes = summary.bytes.saturating_add(summary.files * OVERHEAD_BYTES);
    import.fingerprint = summary.fingerprint();
    let preview: Preview = client.call(&Request::Plan(import.clone()))?;
    let mut lines = description::source(&source, args.owner);
    // A dry run's report follows at once, and has the warnings.
    let is_shown = |line: &&String| !(args.dry_run && preview.warnings.contains(line));
    let description = preview.description.iter().filter(is_shown);
    lines.extend(description.map(|line| plain_text(line)));
    if !confirm::confirm(&lines.join("\n"), args.yes || args.dry_run)? {
        return Ok(Exit::Failed.into());
    }
    if args.dry_run {
        let outcome = Outcome {
            warnings: preview.warnings,
            undo: None,
        };
        return report(args, "planned", outcome);
    }
    let mut snapshot = None;
    if preview.needs_upload {
        snapshot = Some(upload(&source, &client, &preview.destination)?);
    }
    let request = Request::Apply(import, preview.destination, snapshot);
    let mut outcome: Outcome = client.call(&request)?;
    outcome.warnings.extend(preview.warnings);
    report(args, "done", outcome)
}

fn scan(path: &Path, args: &ImportArgs) -> Result<Source, Diagnostic> {
    let mut display = Progress::default();
    display.update("checking the source", None);
    Source::scan(
        path,
        args.path.as_deref().unwrap_or(Path::new("")),
        args.owner,
    )
}

fn upload(source: &Source, client: &Arc<Client>, to: &Destination) -> Result<Id, Diagnostic> {
    let step = plain_text(&format!("uploading to {}", to.node));
    let mut display = Progress::default();
    display.update(&step, None);
    let repository = Repository::open(client.clone(), to.clone())?;
    let mut done = 0;
    source.upload(Arc::new(repository), import::password(), &mut |bytes| {
        done += bytes;
        display.update(&step, Some((done, source.summary.bytes)));
    })
}

fn report(args: &ImportArgs, state: &'static str, outcome: Outcome) -> anyhow::Result<ExitCode> {
    for warning in &outcome.warnings {
        eprintln!("warning: {}", plain_text(warning));
    }
    let report = OperationReport {
        operation: "import",
        namespace: args.volume.namespace.clone(),
        state,
        warnings: outcome.warnings,
        consistent: None,
        undo: outcome.undo.map(|restore| undo_command(args, &restore)),
    };
    let note = if args.dry_run {
        "; nothing was changed"
    } else {
        ""
    };
    let text = format!(
        "{}/{}: import {state}{note}\n",
        report.namespace, args.volume.name
    );
    let exit = crate::output(&args.common, &report, text);
    if let Some(command) = &report.undo {
        eprintln!("To undo this import: {}", plain_text(command));
    }
    exit
}

fn undo_command(args: &ImportArgs, restore: &str) -> String {
    let yes = if args.yes { " --yes" } else { "" };
    if let Some(path) = remote::kubeconfig() {
        let remote = suggestions::option("remote", path);
        return format!("hepto-node{remote} volume restore {restore}{yes}");
    }
    let target = suggestions::target(&args.common.target);
    format!("hepto-node volume restore {restore}{target}{yes}")
}
