//! The command line: argument parsing, and dispatch to one module per command. A command with
//! logic of its own is in the module `cli` of its feature's crate.

mod admin;
mod cluster;
mod cluster_status;
mod compat;
mod config;
mod demo;
mod drain;
mod exec;
mod help;
mod import;
mod ingress;
mod json_error;
mod k3s;
mod kubeconfig;
mod kubectl;
mod manual;
mod master;
mod master_snapshot;
mod node;
mod notify;
mod page;
mod pause;
mod peers;
pub mod schema;
mod status;
#[cfg(test)]
mod tests;
mod upgrade;

use std::ffi::OsString;
use std::process::ExitCode;
use std::{env, io};

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use hepto_access::cli::{AdminCommand, remote};
use hepto_control::node_selection::Target;
use hepto_daemon::cli::{reload, reload_guard, run, stop};
use hepto_diagnostic::{Diagnostic, Exit};
use hepto_membership::cli::{invite, keys};
use hepto_setup::cli::{create, join, wait};
use hepto_troubleshoot::cli::{diagnose, logs};
use hepto_volume_cli as volume;

/// Run a node of a home-hosted Kubernetes cluster: network namespace, WireGuard mesh, supervised
/// k3s.
#[derive(Debug, Parser)]
#[command(name = "hepto-node", version, propagate_version = true)]
struct Cli {
    /// Run the command on a master, with a kubeconfig from `admin add` (or set HEPTO_REMOTE)
    #[arg(long, value_name = "FILE")]
    remote: Option<std::path::PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node in the foreground
    Run(run::RunArgs),
    /// Validate, show or compare config files, or import an Ansible inventory
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Generate, derive or rotate keys, or sign with the operator key
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Download k3s in advance, reset its images, or opt in to upgrades
    #[command(subcommand)]
    K3s(k3s::K3sCommand),
    /// Create a cluster, with this machine as its first node and master
    Create(create::CreateArgs),
    /// Join a cluster with a join token from its administrator
    Join(join::JoinArgs),
    /// Promote, demote, move or snapshot a master; take over, restore or recover after a loss
    #[command(subcommand)]
    Master(master::MasterCommand),
    /// List, import, back up, restore, move or fail over volumes
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Publish websites with HTTPS, and check that visitors reach them
    #[command(subcommand)]
    Ingress(ingress::IngressCommand),
    /// Get a message when a home is offline or a problem lasts
    #[command(subcommand)]
    Notify(notify::NotifyCommand),
    /// Show the node's status, its problems and their fixes
    Status(status::StatusArgs),
    /// Print the URL of the node's status page, and serve the page if necessary
    Page(page::PageArgs),
    /// List the peers and their connections, ping one, or measure the path MTU
    Peers(peers::PeersArgs),
    /// Create a join token for a new node
    Invite(invite::InviteArgs),
    /// List, accept or revoke nodes; preflight, adopt or uninstall one, or move its storage
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Show the whole cluster's status, upgrade k3s, or lock and unlock membership
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Wait until the mesh, k3s or the whole node is ready
    Wait(wait::WaitArgs),
    /// Print the log of a node or of its k3s, with secrets removed (any node, on a master)
    Logs(logs::LogsArgs),
    /// Collect a diagnostic report, with secrets removed
    Diagnose(diagnose::DiagnoseArgs),
    /// Run a command in the node's namespaces
    Exec(exec::ExecArgs),
    /// Give a laptop personal access to the cluster, or revoke it (on a master)
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    /// Run kubectl against the cluster (on a master)
    Kubectl(kubectl::KubectlArgs),
    /// Apply a changed config or a newly installed hepto-node; pods keep running
    Reload(reload::ReloadArgs),
    /// Stop k3s and its pods until `resume`, even across restarts; the mesh stays up
    Pause(pause::PauseArgs),
    /// Start k3s again after `pause`
    Resume(Target),
    /// Move the node's pods to other nodes, and accept no new ones
    Drain(drain::DrainArgs),
    /// Accept pods again after `drain`
    Uncordon(Target),
    /// Stop the node: k3s, pods, mesh and namespace
    Stop(Target),
    /// Simulate three homes on this machine, to try hepto-node out
    Demo(demo::DemoArgs),
    /// Generate shell completions or man pages
    #[command(subcommand)]
    Generate(manual::GenerateCommand),
    /// Build the sandbox of a node (used by `run`)
    #[command(hide = true)]
    Sandbox,
    /// Run as PID 1 of a node (used by `sandbox`)
    #[command(hide = true)]
    Init,
    /// Roll back a reload if the new binary fails (used by `reload`)
    #[command(hide = true)]
    Guard(reload_guard::GuardArgs),
    /// Run a backup job, a fence or a freeze watchdog (used by `run`)
    #[command(hide = true)]
    VolumeWorker,
}

/// The sections of `--help`. A test fails if a command is in none.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Inspect and troubleshoot",
        &[
            "status", "page", "notify", "logs", "peers", "wait", "exec", "diagnose",
        ],
    ),
    (
        "Manage and recover the cluster",
        &["cluster", "master", "node", "invite", "keys", "admin"],
    ),
    ("Manage applications", &["volume", "ingress", "kubectl"]),
    (
        "Run a node",
        &[
            "run", "reload", "pause", "resume", "drain", "uncordon", "stop",
        ],
    ),
    (
        "Set up a node",
        &["demo", "create", "join", "config", "k3s"],
    ),
    ("Shell integration", &["generate"]),
];

/// Parses a command line in the current or an old spelling.
fn parse_arguments(arguments: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let mut root = help::with_grouped_commands(compat::with_old_spellings(Cli::command()));
    // First as it was typed, so that help and usage errors show that spelling.
    root.try_get_matches_from_mut(&arguments)?;
    root.try_get_matches_from(compat::current_spelling(arguments))
}

/// Parses the command line, runs the command, prints any error and returns the exit code.
pub fn main() -> ExitCode {
    // Building the parser takes longer than many a worker's task.
    if env::args_os().skip(1).eq(["volume-worker"]) {
        return hepto_volume_io::worker_main();
    }
    let matches = parse_arguments(env::args_os().collect()).unwrap_or_else(|error| error.exit());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match (remote::Remote::select(&matches), cli.command) {
        (Ok(None), command) => run_locally(command).map_err(remote::explain_missing_node),
        (
            Ok(Some(remote)),
            Command::Admin(admin::AdminCommand::Personal(AdminCommand::Add(args))),
        ) => hepto_access::cli::add(&args, Some(&remote)),
        (Ok(Some(remote)), Command::Volume(volume::VolumeCommand::Export(args))) => {
            volume::export(&args, Some(&remote))
        }
        (Ok(Some(remote)), _) => remote.run(&mut io::stdout()),
        (Err(error), _) => Err(error),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            if let Some(remote::Failed(code)) = error.downcast_ref() {
                return (*code).into();
            }
            eprintln!("error: {error:#}");
            let Some(diagnostic) = error.downcast_ref::<Diagnostic>() else {
                return Exit::Failed.into();
            };
            json_error::print(&matches, diagnostic);
            diagnostic.exit().into()
        }
    }
}

fn run_locally(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(args) => run::run(args, crate::services::FEATURES),
        Command::Config(command) => config::run(command),
        Command::Keys(command) => keys::run(command),
        Command::K3s(command) => k3s::run(command),
        Command::Create(args) => create::run(args),
        Command::Join(args) => join::run(args),
        Command::Master(command) => master::run(command),
        Command::Volume(command) => volume::run(command),
        Command::Notify(command) => notify::run(command),
        Command::Ingress(command) => ingress::run(command),
        Command::Status(args) => status::status(args),
        Command::Page(args) => page::run(args),
        Command::Peers(args) => peers::run(args),
        Command::Invite(args) => invite::run(args),
        Command::Node(command) => node::run(command),
        Command::Cluster(command) => cluster::run(command),
        Command::Diagnose(args) => diagnose::run(args),
        Command::Logs(args) => logs::run(args),
        Command::Exec(args) => exec::run(args),
        Command::Admin(command) => admin::run(command),
        Command::Kubectl(args) => kubectl::run(args),
        Command::Reload(args) => reload::run(args),
        Command::Pause(args) => pause::pause(args),
        Command::Resume(args) => pause::resume(args),
        Command::Drain(args) => drain::drain(args),
        Command::Uncordon(args) => drain::uncordon(args),
        Command::Stop(args) => stop::run(args),
        Command::Demo(args) => demo::run(args),
        Command::Wait(args) => wait::run(args),
        Command::Generate(command) => manual::run(Cli::command(), command),
        Command::Sandbox => exec::sandbox(),
        Command::Init => exec::init(),
        Command::Guard(args) => reload_guard::run(args),
        Command::VolumeWorker => Ok(hepto_volume_io::worker_main()),
    }
}
