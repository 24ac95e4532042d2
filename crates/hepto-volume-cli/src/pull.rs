//! `volume pull` and `volume verify`, and `volume serve-pull`, which they start and which runs on a master.

use std::io::{self, BufRead, BufReader, Read};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use hepto_base::units::parse_duration;
use hepto_base::{Timestamp, plain_text};
use hepto_control::node_selection::{self, Target};
use hepto_diagnostic::{Code, Diagnostic, Exit, Severity, diagnostic};
use hepto_master_snapshot::{MasterSnapshotStore, parse_name};
use hepto_status::format::bytes;
use hepto_volume_pull::{Archive, Extent, Options, Pulled, Server, Verification, pull};

use crate::progress::Progress;
use crate::server_process;
use crate::session::{LocalNode, Session};

/// The master sends a file only once it has all of it.
const IO_TIMEOUT: Duration = Duration::from_secs(900);
const MAX_STDERR_BYTES: u64 = 16 << 10;

/// Arguments of `volume pull` and `volume verify`.
#[derive(Debug, Args)]
pub struct PullArgs {
    /// The existing directory of the copies; each pull adds a dated one
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Keep this many days of copies, and one per month before that; by default nothing is deleted
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<NonZeroUsize>,
    /// Have the cluster warn if no complete pull follows within this time
    #[arg(long, value_name = "TIME", default_value = "8d", value_parser = parse_duration)]
    warn_after: Duration,
    #[command(flatten)]
    target: Target,
}

pub fn run(args: &PullArgs) -> anyhow::Result<ExitCode> {
    let archive = Archive::open(&args.directory, Timestamp::now())?;
    let verification = read_copies(&archive, archive.routine_extent()?)?;
    repair_and_pull(args, &archive, verification)
}

/// Needs the cluster only for a repair.
pub fn verify(args: &PullArgs) -> anyhow::Result<ExitCode> {
    let archive = Archive::open(&args.directory, Timestamp::now())?;
    let verification = read_copies(&archive, Extent::All)?;
    let path = args.directory.display();
    anyhow::ensure!(verification.copies > 0, diagnostic!(E_PULL_EMPTY, path));
    if !verification.is_intact() {
        eprintln!("Some files are damaged. Pulling them again.");
        return repair_and_pull(args, &archive, verification);
    }
    let size = bytes(verification.bytes);
    let state = match verification.damaged_manifests.is_empty() {
        true => "intact",
        false => "the existing files are intact, but a list of files was damaged",
    };
    println!(
        "{path}: {state}; read {size} in {} dated copies",
        verification.copies
    );
    if verification.unlisted > 0 {
        let count = verification.unlisted;
        println!(
            "{count} of them have no manifest, so missing files and damaged catalogs would go unnoticed there."
        );
    }
    Ok(report(&verification.diagnostics(&archive)))
}

fn read_copies(archive: &Archive, extent: Extent) -> Result<Verification, Diagnostic> {
    let mut display = Progress::default();
    archive.verify(extent, &mut |step, done, total| {
        display.update(step, Some((done, total)))
    })
}

fn repair_and_pull(
    args: &PullArgs,
    archive: &Archive,
    mut verification: Verification,
) -> anyhow::Result<ExitCode> {
    let result = transfer(args, archive, &mut verification);
    let damage = verification.diagnostics(archive);
    let pulled = result.inspect_err(|_| {
        report(&damage);
    })?;
    if let Some(copy) = &pulled.copy {
        let mut codes = pulled.warnings.iter().map(Diagnostic::code);
        let lacks_snapshot = codes.any(|code| code == Code::W_PULL_NO_SNAPSHOT);
        let state = match pulled.errors.is_empty() {
            true if lacks_snapshot => "all volumes, WITHOUT a master snapshot",
            true => "complete",
            false => "INCOMPLETE",
        };
        let received = bytes(pulled.received);
        println!("{}: {state}; received {received}", copy.display());
    }
    if verification.extent != Extent::All {
        println!("Only a part of the earlier files was read again. `volume verify` reads all.");
    }
    Ok(report(&[pulled.warnings, damage, pulled.errors].concat()))
}

/// Prints the diagnostics, and fails if one is an error.
fn report(diagnostics: &[Diagnostic]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for diagnostic in diagnostics {
        if diagnostic.code().severity() == Severity::Error {
            eprintln!("error: {diagnostic}");
            code = Exit::Failed.into();
        } else {
            eprintln!("warning: {diagnostic}");
        }
    }
    code
}

fn transfer(
    args: &PullArgs,
    archive: &Archive,
    verification: &mut Verification,
) -> anyhow::Result<Pulled> {
    let (mut child, socket) = server_process::start("serve-pull", &args.target, Stdio::piped())?;
    socket.set_read_timeout(Some(IO_TIMEOUT))?;
    socket.set_write_timeout(Some(IO_TIMEOUT))?;
    let stderr = child.stderr.take().expect("stderr is a pipe");
    let stderr = BufReader::new(stderr.take(MAX_STDERR_BYTES));
    let logger = std::thread::spawn(|| {
        stderr
            .lines()
            .map_while(Result::ok)
            .for_each(|line| eprintln!("{}", plain_text(&line)))
    });
    let mut display = Progress::default();
    let options = Options {
        keep_days: args.keep_days.map(usize::from),
        warn_after: args.warn_after,
    };
    let result = pull(
        archive,
        verification,
        &mut &socket,
        &mut &socket,
        options,
        &mut |step, done, total| display.update(step, Some((done, total))),
    );
    drop((display, child.kill(), child.wait(), logger.join()));
    Ok(result?)
}

pub fn serve(target: &Target) -> anyhow::Result<ExitCode> {
    let (config, _) = node_selection::running_config(&node_selection::resolve_master(target)?)?;
    let session = Session::open(&LocalNode::find(target)?)?;
    let server = Server::new(&session.admin, &session.runtime)?;
    let store = MasterSnapshotStore::for_node(&config.node_directory());
    // A master that has none of its own yet may store another master's. The last is the newest.
    let newest = store.list().into_iter().max_by_key(|snapshot| {
        parse_name(&snapshot.name).is_some_and(|(master, _)| master == config.node.name)
    });
    let snapshot = newest.map(|snapshot| store.path(&snapshot.name));
    server.serve(
        config.cluster.name,
        config.node.name,
        snapshot.as_deref(),
        &mut io::stdin(),
        &mut io::stdout(),
    )?;
    Ok(ExitCode::SUCCESS)
}
