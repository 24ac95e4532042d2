//! `hepto-node keys generate|fingerprint|derive-agent|rotate|sign`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use anyhow::anyhow;
use clap::{Subcommand, ValueEnum};
use hepto_age::Identity;
use hepto_base::name::{ClusterName, NameError};
use hepto_config::secret_file::{self, SystemRandom};
use hepto_control::terminal::print;
use hepto_diagnostic::Diagnostic;
use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};

use super::rotate::{self, RotateArgs};
use super::sign::{self, SignArgs};
use crate::operator;

/// Subcommands of `keys`.
#[derive(Debug, Subcommand)]
pub enum KeysCommand {
    /// Generate a key: 32 letters and digits for overlay and cluster keys, an age key pair for the
    /// operator key
    Generate {
        /// The kind of key
        kind: KeyKind,
        /// Write the key to this file (mode 0600) instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Print the fingerprint of an operator key, for `cluster.operator`
    Fingerprint {
        /// The operator key file
        file: PathBuf,
    },
    /// Derive the agent key from the cluster key, so that agents do not need the cluster key
    DeriveAgent {
        /// The cluster's name; the agent key differs for each cluster
        #[arg(long, value_name = "NAME")]
        #[arg(value_parser = name::<ClusterName>)]
        cluster: ClusterName,
        /// The cluster key file
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// Write the key to this file (mode 0600) instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Replace the overlay key; all nodes except revoked ones receive the new key automatically
    Rotate(RotateArgs),
    /// Sign a node's signing request, on the computer that holds the operator key
    Sign(SignArgs),
}

/// The kinds of key that `keys generate` creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyKind {
    /// Secures the mesh; every node holds it
    Overlay,
    /// The k3s server token, which gives full control; masters hold it
    Cluster,
    /// Decrypts snapshots, and can sign membership decisions; do not store it on a node
    Operator,
}

/// Runs the subcommand.
pub fn run(command: KeysCommand) -> anyhow::Result<ExitCode> {
    match command {
        KeysCommand::Generate { kind, out } => match kind {
            KeyKind::Overlay => write_key(&OverlayKey::generate(&mut SystemRandom), out),
            KeyKind::Cluster => write_key(&ClusterKey::generate(&mut SystemRandom), out),
            KeyKind::Operator => generate_operator_key(out),
        },
        KeysCommand::Fingerprint { file } => {
            for identity in operator::key::read(&file)? {
                print(format!("operator = \"{}\"\n", identity.fingerprint()).as_bytes())?;
            }
            Ok(ExitCode::SUCCESS)
        }
        KeysCommand::Sign(args) => sign::run(args),
        KeysCommand::Rotate(args) => rotate::run(&args),
        KeysCommand::DeriveAgent { cluster, from, out } => {
            let key = secret_file::read(&from).map_err(Diagnostic::from)?;
            let key: ClusterKey = key.parse().map_err(Diagnostic::from)?;
            write_key(key.agent(&cluster).expose(), out)
        }
    }
}

/// Parses a cluster or node name for clap. The error includes the fix.
pub fn name<T: FromStr<Err = NameError>>(text: &str) -> anyhow::Result<T> {
    let name = text.parse();
    name.map_err(|error: NameError| anyhow!("{error}; {}", error.diagnostic().fix_or_default()))
}

/// Writes the private key to `out`, or to stdout. The public key is printed for the master's
/// config.
fn generate_operator_key(out: Option<PathBuf>) -> anyhow::Result<ExitCode> {
    let key = Identity::generate(&mut SystemRandom);
    let public = key.recipient();
    let text = operator::key::file_text(&key);
    let has_file = out.is_some();
    write_key(&text, out)?;
    if has_file {
        writeln!(io::stdout(), "recipient = \"{public}\"")?;
        // Only the line above goes to stdout, so that it can be pasted below [snapshot] unchanged.
        let fingerprint = operator::key::identity(&key).fingerprint();
        eprintln!(
            "to have this key decide who belongs to the cluster, write below [cluster] on all nodes: operator = \"{fingerprint}\""
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn write_key(key: &str, out: Option<PathBuf>) -> anyhow::Result<ExitCode> {
    match out {
        Some(path) => secret_file::write_new(&path, key).map_err(Diagnostic::from)?,
        None => writeln!(io::stdout(), "{key}")?,
    }
    Ok(ExitCode::SUCCESS)
}
