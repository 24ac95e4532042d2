//! `hepto-node config check|show|renew|diff|fingerprint|schema|default`.

mod diff;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use hepto_config::{EffectiveConfig, Severity};
use hepto_control::config_file::{print_diagnostics, read};
use hepto_control::state;
use hepto_diagnostic::{Code, Diagnostic, Exit};
use schemars::JsonSchema;
use serde::Serialize;

use super::{import, schema};

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validate a config file and the files that it references
    Check {
        #[command(flatten)]
        file: ConfigFile,
        /// Print JSON
        #[arg(long, conflicts_with = "running")]
        json: bool,
        /// Also check that this binary can take over the node in this run directory (used by a
        /// reload)
        #[arg(long, hide = true, value_name = "DIR")]
        running: Option<PathBuf>,
    },
    /// Print the effective configuration, with secrets hidden
    Show {
        #[command(flatten)]
        file: ConfigFile,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Read a new config from standard input and print it with the owner's settings from FILE
    Renew {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Compare the settings that must be the same on all nodes
    Diff {
        /// The first config file
        file: PathBuf,
        /// Another node's config file or fingerprint; if omitted, compare with the running cluster
        other: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a summary without keys, which other owners can pass to `config diff`
    Fingerprint {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Print the JSON Schema of a config file, for editors
    Schema,
    /// Print a commented config file to start from
    Default,
    /// Generate config files and keys from an Ansible inventory
    ImportInventory(import::ImportArgs),
}

/// A config file, given as a positional argument or, as for other commands, with `--config`.
#[derive(Debug, Args)]
pub struct ConfigFile {
    /// The config file (also accepted as `--config FILE`)
    #[arg(required_unless_present = "config")]
    file: Option<PathBuf>,
    #[arg(long, short, value_name = "FILE", conflicts_with = "file", hide = true)]
    config: Option<PathBuf>,
}

impl ConfigFile {
    fn path(&self) -> &Path {
        let path = self.file.as_deref().or(self.config.as_deref());
        path.expect("clap requires one of the two")
    }
}

/// Runs the subcommand.
pub fn run(command: ConfigCommand) -> anyhow::Result<ExitCode> {
    match command {
        ConfigCommand::Check {
            file,
            json,
            running,
        } => match running {
            None => check(file.path(), json),
            Some(directory) => check_takeover(file.path(), &directory),
        },
        ConfigCommand::Show { file, json } => show(file.path(), json),
        ConfigCommand::Renew { file } => renew(file.path()),
        ConfigCommand::Diff { file, other, json } => diff::diff(&file, other.as_deref(), json),
        ConfigCommand::Fingerprint { file } => diff::fingerprint(file.path()),
        ConfigCommand::ImportInventory(args) => import::run(args),
        ConfigCommand::Schema => print(&(serde_json::to_string_pretty(&schema::config())? + "\n")),
        ConfigCommand::Default => print(&hepto_config::DEFAULT),
    }
}

fn check(file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    if json {
        let report = CheckReport::of(file);
        hepto_control::terminal::print_json(&report)?;
        return Ok(match report.valid {
            true => ExitCode::SUCCESS,
            false => Exit::BadConfig.into(),
        });
    }
    let Ok((config, report)) = read(file) else {
        return Ok(Exit::BadConfig.into());
    };
    let warnings = match report.diagnostics.len() {
        0 => String::new(),
        1 => ", with 1 warning".to_owned(),
        count => format!(", with {count} warnings"),
    };
    print(&format!(
        "{} is a valid config for node {}{warnings}\n",
        file.display(),
        config.node.name
    ))
}

/// The output of `config check --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CheckReport {
    /// The path of the file, as given on the command line.
    file: PathBuf,
    /// Whether the file is valid.
    #[serde(rename = "good")]
    valid: bool,
    /// The node's name; absent if the file is invalid.
    node: Option<String>,
    /// All errors and warnings, in file order.
    findings: Vec<Found>,
}

/// One error or warning.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Found {
    /// `error`, which makes the file invalid, or `warning`.
    severity: Severity,
    /// The stable code.
    code: Code,
    /// A description of the problem.
    what: String,
    /// The setting or command that fixes it.
    fix: Option<String>,
    /// The 1-based line; absent if the problem has no location.
    line: Option<usize>,
    /// The 1-based column, in characters.
    column: Option<usize>,
}

impl CheckReport {
    fn of(file: &Path) -> CheckReport {
        let (node, report) = match hepto_config::read(file) {
            Ok((config, report)) => (Some(config.node.name.to_string()), report),
            Err(report) => (None, report),
        };
        let findings = report.diagnostics.iter().map(|spanned| {
            let position = spanned
                .span
                .as_ref()
                .map(|span| report.source.line_column(span.start));
            Found {
                severity: spanned.severity,
                code: spanned.code(),
                what: spanned.diagnostic.message(),
                fix: spanned.diagnostic.fix(),
                line: position.map(|(line, _)| line),
                column: position.map(|(_, column)| column),
            }
        });
        CheckReport {
            file: file.to_owned(),
            valid: node.is_some(),
            node,
            findings: findings.collect(),
        }
    }
}

/// Prints the result of [`hepto_daemon::successor::can_take_over`]. The running binary parses this output.
fn check_takeover(file: &Path, run_directory: &Path) -> anyhow::Result<ExitCode> {
    let result = hepto_config::read_lenient(file);
    let (Ok((_, report)) | Err(report)) = &result;
    // Tolerate the host problems that the node already runs with, and reject new ones.
    let existing = hepto_config::host_errors(&state::config_copy(run_directory));
    let known: Vec<Diagnostic> = existing.into_iter().map(|error| error.diagnostic).collect();
    let has_new_problem = report
        .host_errors()
        .any(|error| !known.contains(&error.diagnostic));
    match result {
        Ok((config, _)) if !has_new_problem => {
            print(&(hepto_daemon::successor::can_take_over(&config, run_directory)? + "\n"))
        }
        Ok((_, report)) | Err(report) => {
            print_diagnostics(&report);
            Ok(Exit::BadConfig.into())
        }
    }
}

fn show(file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let Ok((config, _)) = read(file) else {
        return Ok(Exit::BadConfig.into());
    };
    let shown = EffectiveConfig::new(&config);
    if json {
        print(&(serde_json::to_string_pretty(&shown)? + "\n"))
    } else {
        print(&shown.to_toml()?)
    }
}

fn renew(file: &Path) -> anyhow::Result<ExitCode> {
    let mut new = String::new();
    io::stdin().read_to_string(&mut new)?;
    match hepto_config::renew(&new, file) {
        Ok(text) => print(&text),
        Err(report) => {
            print_diagnostics(&report);
            Ok(Exit::BadConfig.into())
        }
    }
}

fn print(text: &str) -> anyhow::Result<ExitCode> {
    hepto_control::terminal::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
