//! The command line: what each command takes, and nothing of what it does.

mod cluster;
mod config;
mod create;
mod diagnose;
mod drain;
mod exec;
mod import;
mod invite;
mod join;
mod k3s;
mod keys;
mod kubeconfig;
mod kubectl;
mod manual;
mod mtu;
mod new_node;
mod node;
mod order;
mod page;
mod pause;
mod ping;
mod preflight;
mod recover;
mod reload;
mod reload_guard;
mod restore;
mod rotate;
mod run;
pub mod schema;
mod show;
mod sign;
mod snapshot;
mod stop;
#[cfg(test)]
mod tests;
mod uninstall;
mod wait;

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::demo::{self, DemoArgs};
use crate::fault::{Exit, Fault};
use crate::target::Target;
#[cfg(test)]
pub use config::Checked;
#[cfg(test)]
pub use ping::Pinged;
#[cfg(test)]
pub use snapshot::Row;

/// One node of a home-hosted Kubernetes cluster: network namespace, WireGuard mesh, supervised k3s.
#[derive(Debug, Parser)]
#[command(name = "hepto-node", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node in the foreground until it is told to stop
    Run(run::RunArgs),
    /// Check, show or write a configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Test what a node needs from this machine and its network, before the first start
    Preflight(preflight::PreflightArgs),
    /// Make the cluster's keys
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Download k3s beforehand
    #[command(subcommand)]
    K3s(k3s::K3sCommand),
    /// Found a cluster: this machine becomes its first node and master
    Create(create::CreateArgs),
    /// Join a cluster with the line that its administrator sent you
    Join(join::JoinArgs),
    /// Write config files and keys from the guide's Ansible inventory
    ImportInventory(import::ImportArgs),
    /// Make a snapshot of the master, or list those on this node
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Make this machine the master, from a snapshot, under the same name
    Restore(restore::RestoreArgs),
    /// Go on with what this master has, when too many other masters are lost
    Recover(recover::RecoverArgs),
    /// Show what this node does, what is wrong, and how to fix it
    Status(show::StatusArgs),
    /// Show a page for a browser: whether this node is well, and what to do if not
    Page(page::PageArgs),
    /// List the other nodes: connected or not, delay, loss, traffic
    Peers(show::PeersArgs),
    /// Ask another node whether it answers through the tunnel
    Ping(ping::PingArgs),
    /// Measure the largest packet that the path to each other node carries
    Mtu(mtu::MtuArgs),
    /// Print the line with which a new machine joins the cluster
    Invite(invite::InviteArgs),
    /// Say who belongs to the cluster: list, shut out, accept or forget nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Sign what a node has printed, on the computer that has the operator's key
    Sign(sign::SignArgs),
    /// Say whether the cluster takes in new nodes that nobody has invited
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Wait until the mesh is up, k3s serves, or the node is ready
    Wait(wait::WaitArgs),
    /// Collect what a helper needs to find out what is wrong, without keys
    Diagnose(diagnose::DiagnoseArgs),
    /// Run a command in the node's namespaces
    Exec(exec::ExecArgs),
    /// Run kubectl against this node's cluster (on the master)
    Kubectl(kubectl::KubectlArgs),
    /// Print a kubeconfig for another computer, such as your laptop (on a master)
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Apply a changed config or a newly installed hepto-node; pods keep running
    Reload(reload::ReloadArgs),
    /// End k3s and its pods until `resume`, also after a restart; the mesh stays up
    Pause(pause::PauseArgs),
    /// Start k3s again after `pause`
    Resume(pause::ResumeArgs),
    /// Move the pods to other nodes, and take no new ones
    Drain(drain::DrainArgs),
    /// Take pods again after `drain`
    Uncordon(drain::UncordonArgs),
    /// Stop the node: k3s, pods, mesh and namespace
    Stop(stop::StopArgs),
    /// Remove the node from this machine
    Uninstall(uninstall::UninstallArgs),
    /// Three homes on this machine, for a first look
    Demo(DemoArgs),
    /// Print the shell's completions
    Completions(manual::CompletionsArgs),
    /// Print the manual page, or write all of them
    Man(manual::ManArgs),
    /// Build the sandbox of a node (used by `run`)
    #[command(hide = true)]
    Sandbox,
    /// PID 1 of a node (used by `sandbox`)
    #[command(hide = true)]
    Init,
    /// Take the node back if the program that a reload executes fails (used by `reload`)
    #[command(hide = true)]
    Guard(reload_guard::GuardArgs),
}

/// Prints to standard output. Whoever reads no further, as `head` does, has what he wanted.
fn print(text: &[u8]) -> io::Result<()> {
    match io::stdout().write_all(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Refuses others than root at once: to them, files that root alone reads would look like mistakes of the config.
fn expect_root(code: &'static str, what: &str) -> Result<(), Fault> {
    match rustix::process::geteuid().is_root() {
        true => Ok(()),
        false => Err(Fault::new(code, what)
            .fix("run it as root")
            .exit(Exit::NoPermission)),
    }
}

/// Whether the person at the terminal types the node's name; `unasked` without one.
fn confirmed(node: &str, question: &str, unasked: impl Fn() -> Fault) -> anyhow::Result<bool> {
    let input = io::stdin();
    if !input.is_terminal() {
        return Err(unasked().into());
    }
    eprint!("{question}");
    io::stderr().flush()?;
    let mut line = String::new();
    input.lock().read_line(&mut line)?;
    Ok(line.trim() == node)
}

/// Prints a warning about volumes; returns whether to continue. Only an interactive user is prompted, so scripts keep working.
fn accepts_outage(warning: &str, node: &str, yes: bool) -> anyhow::Result<bool> {
    eprint!("{warning}");
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if warning.is_empty() || yes || !is_interactive {
        return Ok(true);
    }
    eprint!("Continue with {node}? [y/N] ");
    let mut reply = String::new();
    io::stdin().lock().read_line(&mut reply)?;
    let accepted = matches!(reply.trim().to_lowercase().as_str(), "y" | "yes");
    if !accepted {
        eprintln!("nothing was changed");
    }
    Ok(accepted)
}

/// Parses the command line, does the command, reports its error, gives its exit code.
pub fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Run(args) => run::run(args),
        Command::Config(command) => config::run(command),
        Command::Keys(command) => keys::run(command),
        Command::K3s(command) => k3s::run(command),
        Command::Create(args) => create::run(args),
        Command::Join(args) => join::run(args),
        Command::ImportInventory(args) => import::run(args),
        Command::Snapshot(command) => snapshot::run(command),
        Command::Restore(args) => restore::run(args),
        Command::Recover(args) => recover::run(args),
        Command::Status(args) => show::status(args),
        Command::Page(args) => page::run(args),
        Command::Peers(args) => show::peers(args),
        Command::Ping(args) => ping::run(args),
        Command::Mtu(args) => mtu::run(args),
        Command::Invite(args) => invite::run(args),
        Command::Node(command) => node::run(command),
        Command::Sign(args) => sign::run(args),
        Command::Cluster(command) => cluster::run(command),
        Command::Diagnose(args) => diagnose::run(args),
        Command::Exec(args) => exec::run(args),
        Command::Kubectl(args) => kubectl::run(args),
        Command::Kubeconfig(args) => kubeconfig::run(&args),
        Command::Reload(args) => reload::run(args),
        Command::Pause(args) => pause::pause(args),
        Command::Resume(args) => pause::resume(args),
        Command::Drain(args) => drain::drain(args),
        Command::Uncordon(args) => drain::uncordon(args),
        Command::Stop(args) => stop::run(args),
        Command::Uninstall(args) => uninstall::run(args),
        Command::Demo(args) => demo::run(&args),
        Command::Preflight(args) => preflight::run(args),
        Command::Wait(args) => wait::run(args),
        Command::Completions(args) => manual::completions(Cli::command(), &args),
        Command::Man(args) => manual::man(Cli::command(), args),
        Command::Sandbox => exec::sandbox(),
        Command::Init => exec::init(),
        Command::Guard(args) => reload_guard::run(args),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            // A closed pipe on the other side of our output is not worth a second error.
            eprintln!("error: {error:#}");
            error
                .downcast_ref::<Fault>()
                .map_or(Exit::Failed, |fault| fault.exit)
                .into()
        }
    }
}
