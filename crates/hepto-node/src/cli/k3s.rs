//! `hepto-node k3s`: downloads k3s before a node needs it, decides who upgrades it, and resets its
//! images.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use hepto_control::state;
use hepto_diagnostic::{Diagnostic, Exit};
use hepto_k3s::acquire::{AcquireRequest, Acquired, Cancel, Error, Stage, acquire, retry_delay};
use hepto_setup::cli::opt_in::{OptInArgs, run_upgrades};
use indicatif::{ProgressBar, ProgressStyle};

/// Maximum number of attempts for a download that keeps being interrupted.
const MAX_ATTEMPTS: u32 = 5;

/// Subcommands of `k3s`.
#[derive(Debug, Subcommand)]
pub enum K3sCommand {
    /// Download and verify the k3s that a config specifies, without starting it
    Fetch {
        /// The node's config file
        #[arg(long, short, value_name = "FILE")]
        config: PathBuf,
    },
    /// Pull or import all container images again at the node's next restart, to replace damaged ones
    ResetImages {
        /// The node's config file
        #[arg(long, short, value_name = "FILE")]
        config: PathBuf,
    },
    /// Let the administrator upgrade k3s on this node, with `cluster upgrade`
    OptIn(OptInArgs),
    /// Keep the current k3s until you change the config
    OptOut(OptInArgs),
}

/// Runs the subcommand.
pub fn run(command: K3sCommand) -> anyhow::Result<ExitCode> {
    let config = match command {
        K3sCommand::Fetch { config } => config,
        K3sCommand::ResetImages { config } => return reset_images(&config),
        K3sCommand::OptIn(args) => return run_upgrades(&args, true),
        K3sCommand::OptOut(args) => return run_upgrades(&args, false),
    };
    let Ok((config, _)) = hepto_control::config_file::read(&config) else {
        return Ok(Exit::BadConfig.into());
    };
    let Some(request) = hepto_daemon::acquire_request(&config) else {
        eprintln!("k3s is not enabled in this config: there is nothing to fetch");
        return Ok(ExitCode::SUCCESS);
    };
    // The node may never have run.
    state::create_node_directory(&config)?;
    let acquired = fetch(&request)?;
    // Standard output is reserved for the binary's path.
    hepto_control::terminal::print(format!("{}\n", acquired.path.display()).as_bytes())?;
    eprintln!("{} is present, SHA-256 {}", acquired.name, acquired.digest);
    if let Some(images) = &acquired.images {
        eprintln!("its images are present, SHA-256 {}", images.digest);
    }
    Ok(ExitCode::SUCCESS)
}

fn reset_images(config: &Path) -> anyhow::Result<ExitCode> {
    let Ok((config, _)) = hepto_control::config_file::read(config) else {
        return Ok(Exit::BadConfig.into());
    };
    hepto_k3s::request_image_reset(&config.node_directory()).map_err(Diagnostic::from)?;
    eprintln!(
        "at its next restart, the node recreates its containers and images; volumes are kept"
    );
    eprintln!("next: systemctl restart hepto-node@{}", config.node.name);
    Ok(ExitCode::SUCCESS)
}

fn fetch(request: &AcquireRequest) -> Result<Acquired, Diagnostic> {
    let reporter = ProgressReporter::new();
    let cancel = Cancel::default();
    let mut failures = 0;
    loop {
        match acquire(request, &cancel, &|stage| reporter.update(&stage)) {
            Err(error) if error.made_progress() && failures + 1 < MAX_ATTEMPTS => {
                failures += 1;
                wait_before_retry(&reporter, &error, failures);
            }
            result => {
                reporter.finish();
                return Ok(result?);
            }
        }
    }
}

fn wait_before_retry(reporter: &ProgressReporter, error: &Error, failures: u32) {
    let delay = retry_delay(failures - 1, true);
    reporter.println(&format!("{error}; retrying in {} s", delay.as_secs()));
    std::thread::sleep(delay);
}

/// Shows a progress bar on a terminal. Otherwise prints a line per stage and per 10% downloaded.
struct ProgressReporter {
    bar: Option<ProgressBar>,
    last_key: std::cell::RefCell<String>,
}

impl ProgressReporter {
    fn new() -> ProgressReporter {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template(
                "{spinner} {msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}",
            ) {
                bar.set_style(style);
            }
            bar
        });
        ProgressReporter {
            bar,
            last_key: std::cell::RefCell::default(),
        }
    }

    fn update(&self, stage: &Stage) {
        let message = stage.to_string();
        match (&self.bar, stage) {
            (Some(bar), Stage::Downloading(progress)) => {
                bar.set_message(progress.file.clone());
                bar.set_length(progress.total.unwrap_or(progress.done));
                bar.set_position(progress.done);
            }
            (Some(bar), _) => bar.set_message(message),
            (None, Stage::Downloading(progress)) => {
                let tenth = progress.percent().map_or(0, |percent| percent / 10);
                self.print_once(format!("{}{tenth}", progress.file), &message);
            }
            (None, _) => self.print_once(message.clone(), &message),
        }
    }

    fn print_once(&self, key: String, message: &str) {
        if self.last_key.replace(key.clone()) != key {
            eprintln!("{message}");
        }
    }

    fn println(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.println(line),
            None => eprintln!("{line}"),
        }
    }

    fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
