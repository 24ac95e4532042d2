//! `hepto-node run`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use hepto_control::terminal::expect_root;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic, log};

use crate::features::Features;
use crate::log::{self, LogFormat};
use crate::startup::Inherited;
use crate::successor::Successor;
use crate::{kernel_version, reload_guard};

/// Arguments of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The node's config file
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// The log format; HEPTO_LOG sets the level (error, warn, info, debug)
    #[arg(long, value_enum, default_value_t = LogFormat::Auto)]
    pub log_format: LogFormat,
    /// File descriptor of the lock that this process already holds (set by a reload)
    #[arg(long, hide = true, value_name = "NUMBER")]
    pub lock: Option<i32>,
    /// File descriptor of the socket to the reload guard (set by a reload)
    #[arg(long, hide = true, value_name = "NUMBER", requires = "lock")]
    pub guard: Option<i32>,
    /// The reason for the rollback to this binary (set by the reload guard)
    #[arg(long = "put-back", hide = true, value_name = "WHY", requires = "lock")]
    pub rollback_reason: Option<String>,
    /// A copy of the config file from this binary's previous run (set by the reload guard)
    #[arg(
        long = "config-before",
        hide = true,
        value_name = "FILE",
        requires = "rollback_reason"
    )]
    pub previous_config: Option<PathBuf>,
}

/// Size of the blocking thread pool, for DNS lookups and file writes.
const BLOCKING_THREADS: usize = 4;

/// Runs the node until it is stopped.
pub fn run(args: RunArgs, features: Features) -> anyhow::Result<ExitCode> {
    let guard = args.guard.map(reload_guard::inherit).transpose()?;
    let log_format = args.log_format.name();
    let argv0 = std::env::args_os().next().map(PathBuf::from);
    let successor = match argv0 {
        // After a rollback, the installed file is no longer this binary.
        Some(program) if args.rollback_reason.is_some() => {
            Successor::of(program, &args.config, log_format)
        }
        // Resolve the path now, while /proc still points to the installed file.
        _ => Successor::new(&args.config, log_format),
    };
    expect_root(diagnostic!(E_RUN_ROOT))?;
    if let Some(release) = kernel_version::too_old() {
        bail!(diagnostic!(E_RUN_KERNEL, release).with_exit(Exit::BadConfig));
    }
    let previous = args.previous_config.as_ref().filter(|file| file.is_file());
    let source = previous.unwrap_or(&args.config);
    let (config, report) = match hepto_control::config_file::read_from_copy(&args.config, source) {
        Ok(loaded) => loaded,
        Err(report) if report.has_file_errors() => return Ok(Exit::BadConfig.into()),
        // After a power failure, a disk may be mounted late. This exit code makes the service manager
        // retry.
        Err(_) => return Ok(Exit::Failed.into()),
    };
    let missing: Vec<Diagnostic> = report
        .host_errors()
        .map(|error| error.diagnostic.clone())
        .collect();
    if !missing.is_empty() && !crate::settings::has_run(&config) {
        return Ok(Exit::Failed.into());
    }
    log::start(args.log_format, Some(&config))?;
    disable_core_dumps();
    disable_huge_pages();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build()?;
    let inherited = Inherited {
        lock: args.lock,
        guard,
        rollback_reason: args.rollback_reason,
        missing,
    };
    runtime.block_on(crate::startup::run(config, successor, inherited, features))?;
    // Do not wait for DNS lookups that are still pending.
    runtime.shutdown_background();
    Ok(ExitCode::SUCCESS)
}

/// Opts out of transparent huge pages. If they are always enabled, khugepaged collapses each
/// thread's few stack pages into 2 MiB shortly after the start (kernel:
/// admin-guide/mm/transhuge.rst). A failure only costs memory.
fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Keeps the keys in this process's memory out of core dumps, and unreadable by other users'
/// processes (prctl(2)).
fn disable_core_dumps() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        log!(WARN, diagnostic!(W_RUN_CORE), %error);
    }
}
