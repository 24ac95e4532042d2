//! `hepto-node kubectl`.

use std::ffi::{OsStr, OsString};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_sandbox as sandbox;
use hepto_status::{K3sStatus, Role, Status, StatusClient};

use super::exec;

/// The path of a k3s server's kubeconfig, inside the sandbox.
const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// kubectl's discovery cache, relative to the run directory. The default cache in the user's home
/// directory would mix up the nodes, because every API server is at 127.0.0.1.
const CACHE_DIR: &str = "kubectl";
/// Short, because the API server is local: it accepts or refuses a connection immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `kubectl`.
// Leave the short options to kubectl: `-n` selects a namespace.
#[derive(Debug, Args)]
#[command(mut_args(|arg| arg.short(None)))]
pub struct KubectlArgs {
    #[command(flatten)]
    pub target: Target,
    /// Arguments to pass to kubectl
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

/// Replaces this process with the node's `k3s kubectl`. It runs in the node's network namespace,
/// with the caller's files, environment and terminal.
pub fn run(args: KubectlArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve_master(&args.target)?;
    let binary = server(&node)?;
    sandbox::enter_kubectl_view(&node.namespace(), &node.path)
        .map_err(hepto_control::node_selection::sandbox_error)?;
    match std::fs::read_to_string(KUBECONFIG) {
        // Without a kubeconfig, kubectl would connect to localhost:8080.
        Err(_) => return Err(unavailable_error(&node).into()),
        // Only warn: some kubectl commands do not need the API server.
        Ok(text) if api_address(&text).is_some_and(refuses_connections) => {
            eprintln!("warning: {}", unavailable_error(&node))
        }
        Ok(_) => {}
    }
    let mut command = Command::new(&binary);
    command.arg("kubectl").args(args.arguments);
    // The caller's K3S_* variables are meant for another k3s.
    let is_k3s_variable = |name: &OsString| name.as_encoded_bytes().starts_with(b"K3S_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_k3s_variable(name)) {
        command.env_remove(name);
    }
    command
        .env("KUBECONFIG", KUBECONFIG)
        .env("KUBECACHEDIR", node.path.join(CACHE_DIR));
    Err(exec::spawn_error(OsStr::new(&binary), &command.exec()).into())
}

/// Returns the path of the k3s binary. Fails unless the node runs it as a server.
pub(super) fn server(node: &RunDirectory) -> Result<String, Diagnostic> {
    let Ok(sandbox_info) = sandbox::programs(&node.path) else {
        return Err(unavailable_error(node));
    };
    let mut programs = sandbox_info
        .programs
        .into_iter()
        .map(|program| program.argv);
    let role = |argv: &Vec<String>| argv.get(1).cloned().unwrap_or_default();
    match programs.find(|argv| matches!(role(argv).as_str(), "server" | "agent")) {
        Some(argv) if role(&argv) == "agent" => Err(agent_error(node)),
        Some(mut argv) => Ok(argv.swap_remove(0)),
        None => Err(unavailable_error(node)),
    }
}

/// Explains why the API server is not available on this node.
fn unavailable_error(node: &RunDirectory) -> Diagnostic {
    let name = node.name();
    let mut client = match node_selection::connect(node) {
        Ok(client) => client,
        // The node is not running, and its supervisor left no sandbox behind.
        Err(error) if !sandbox::is_running(&node.path) => return error,
        Err(_) => return diagnostic!(E_KUBECTL_NO_K3S::not_started, name),
    };
    match client.status() {
        Ok(status) => error_from_status(node, &status),
        _ => diagnostic!(E_KUBECTL_NO_K3S::no_status, name),
    }
}

fn error_from_status(node: &RunDirectory, status: &Status) -> Diagnostic {
    let name = node.name();
    match &status.k3s {
        _ if status.role == Role::Agent => agent_error(node),
        None => diagnostic!(E_KUBECTL_NO_K3S::disabled, name),
        Some(_) if status.has(Code::W_NODE_PAUSED) => diagnostic!(E_KUBECTL_NO_K3S::paused, name),
        Some(K3sStatus { state, detail, .. }) => {
            let detail = detail.as_ref().map(|detail| format!(" ({detail})"));
            let detail = detail.unwrap_or_default();
            diagnostic!(E_KUBECTL_NO_K3S::not_ready, name, state, detail)
        }
    }
}

fn agent_error(node: &RunDirectory) -> Diagnostic {
    let name = node.name();
    let master = master(node).unwrap_or_else(|| "the master".into());
    diagnostic!(E_KUBECTL_AGENT, name, master, cluster = node.cluster)
}

/// Returns the name of the first master.
fn master(node: &RunDirectory) -> Option<String> {
    let table = hepto_config::read_table(&RunRecord::read(&node.path)?.config).ok()?;
    let masters = hepto_config::master_state::effective_masters(&table);
    masters.first().map(ToString::to_string)
}

/// Extracts the API server's address from a kubeconfig written by k3s.
fn api_address(kubeconfig: &str) -> Option<SocketAddr> {
    let (_, rest) = kubeconfig.split_once("https://")?;
    let end = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '/');
    rest.split(end).next()?.parse().ok()
}

fn refuses_connections(api: SocketAddr) -> bool {
    let connected = TcpStream::connect_timeout(&api, CONNECT_TIMEOUT);
    connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::api_address;
    use crate::cli::{Cli, Command};

    #[test]
    fn short_options_are_passed_to_kubectl() {
        let parse = |line: &str| {
            let words = line.split(' ');
            match Cli::try_parse_from(words).expect("valid arguments").command {
                Command::Kubectl(args) => (args.target.node, args.arguments),
                other => panic!("{other:?}"),
            }
        };
        let (node, arguments) = parse("hepto-node kubectl -n kube-system get pods -c x");
        assert_eq!(node, None);
        assert_eq!(arguments, ["-n", "kube-system", "get", "pods", "-c", "x"]);
        let (node, arguments) = parse("hepto-node kubectl --node grumpy -A get pods");
        assert_eq!(node.as_deref(), Some("grumpy"));
        assert_eq!(arguments, ["-A", "get", "pods"]);
    }

    #[test]
    fn reads_api_address_from_kubeconfig() {
        let parse = |text: &str| api_address(text).map(|address| address.to_string());
        let yaml = "- cluster:\n    server: https://127.0.0.1:6443\n  name: default\n";
        assert_eq!(parse(yaml).as_deref(), Some("127.0.0.1:6443"));
        let json = r#"{"server":"https://[fd00::1]:6443"}"#;
        assert_eq!(parse(json).as_deref(), Some("[fd00::1]:6443"));
        assert_eq!(parse("apiVersion: v1\n"), None);
    }
}
