//! `hepto-node create`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use hepto_age::Recipient;
use hepto_base::name::{ClusterName, NodeName};
use hepto_config::secret_file::SystemRandom;
use hepto_control::terminal::{expect_root, print};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_membership::cli::keys;
use hepto_membership::join_token::InheritedSettings;
use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};
use rustix::system::uname;

use super::new_node::{NewNode, Request, SetupArgs, pods};
use crate::cli::wait::Goal;

/// Time for k3s to become ready, including its download.
const K3S_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time for a node without k3s to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The arguments of `create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The cluster's name, at most 15 characters
    #[arg(value_parser = keys::name::<ClusterName>)]
    pub cluster: ClusterName,
    /// The name of this first node; without it, the machine's
    #[arg(long, value_parser = keys::name::<NodeName>)]
    pub name: Option<NodeName>,
    /// Where the others find this home: its address on the Internet, or a name that follows it
    #[arg(long, value_name = "ADDRESS")]
    pub anchor: Vec<String>,
    /// The release of k3s, or the path of a k3s on this machine
    #[arg(long, value_name = "VERSION|PATH")]
    pub k3s: Option<String>,
    /// Connect the nodes, without Kubernetes
    #[arg(long, conflicts_with = "k3s")]
    pub no_k3s: bool,
    /// The operator's public key, age1..., to which snapshots are encrypted; without it, the dialog creates a key, and --yes takes none
    #[arg(long, value_name = "KEY", conflicts_with = "no_k3s")]
    pub snapshot_recipient: Option<String>,
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
}

/// Creates a cluster with this machine as its master.
pub fn run(args: CreateArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_CREATE_ROOT))?;
    let node = args.name.map_or_else(host_name, Ok)?;
    args.snapshot_recipient
        .as_deref()
        .map_or(Ok(()), check_recipient)?;
    let mut settings = InheritedSettings::default();
    settings.set("cluster.master", node.as_str());
    if args.no_k3s || args.k3s.is_some() {
        settings.set("k3s.enabled", !args.no_k3s);
    }
    let (k3s_binary, version) = match args.k3s {
        Some(path) if path.starts_with('/') => (Some(PathBuf::from(path)), None),
        version => (None, version),
    };
    if let Some(version) = version {
        settings.set("k3s.version", version);
    }
    let request = Request {
        cluster: args.cluster,
        node,
        is_master: true,
        taken_over: None,
        settings,
        anchors: args.anchor,
        k3s_binary,
        snapshot_recipient: args.snapshot_recipient,
        needs_ipv6: false,
    };
    let mut new = NewNode::new(request, args.setup)?;
    let cluster = new.files.cluster.as_str();
    if let Some(member) = new.local_nodes.member_of(cluster) {
        bail!(diagnostic!(E_CREATE_EXISTS, node = member, cluster).with_exit(Exit::BadConfig));
    }
    if new.is_running() {
        new.warn_about_ignored_options();
    } else {
        new.files.add_k3s_key();
        if !new.choose()? {
            print(b"nothing was changed\n")?;
            return Ok(Exit::Failed.into());
        }
        generate_keys(&new)?;
        new.check(async |_, _| Ok(()))?;
        if !new.start()? {
            new.print_protection()?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let timeout = match new.settings.is_k3s_enabled() {
        true => K3S_TIMEOUT,
        false => START_TIMEOUT,
    };
    new.wait(Goal::Ready, timeout)?;
    let warning = new.wait_for_pods();
    print(conclusion(&new, warning.as_ref()).as_bytes())?;
    pods::print_warning(warning);
    new.print_protection()?;
    Ok(ExitCode::SUCCESS)
}

/// Not a value parser, because clap would print the value, which may be the secret key by mistake.
fn check_recipient(text: &str) -> Result<(), Diagnostic> {
    let error = match text.parse::<Recipient>() {
        Ok(_) => return Ok(()),
        Err(_) if text.to_ascii_uppercase().contains("AGE-SECRET-KEY-") => {
            diagnostic!(E_SNAPSHOT_KEY::malformed, value = "AGE-SECRET-KEY-...")
        }
        Err(hepto_age::Error::Kind(kind)) => diagnostic!(E_SNAPSHOT_KEY::unsupported, kind),
        Err(_) => diagnostic!(E_SNAPSHOT_KEY::malformed, value = text),
    };
    Err(error.with_exit(Exit::Usage))
}

/// The machine's host name, if it is a valid node name.
fn host_name() -> Result<NodeName, Diagnostic> {
    let uname = uname();
    let name = uname.nodename().to_string_lossy().to_lowercase();
    let name = name.split('.').next().unwrap_or_default();
    name.parse()
        .map_err(|error| diagnostic!(E_CREATE_NAME, error).with_exit(Exit::Usage))
}

/// Generates the cluster's keys, unless an earlier run did.
fn generate_keys(new: &NewNode) -> Result<(), Diagnostic> {
    let files = &new.files;
    if !files.has_key(&files.overlay) {
        files.write_key(&files.overlay, &OverlayKey::generate(&mut SystemRandom))?;
    }
    match &files.k3s {
        Some(path) if !files.has_key(path) => {
            files.write_key(path, &ClusterKey::generate(&mut SystemRandom))
        }
        _ => Ok(()),
    }
}

/// Describes how other homes find the cluster, and the next step.
fn conclusion(new: &NewNode, warning: Option<&Diagnostic>) -> String {
    let cluster = &new.files.cluster;
    let node = &new.files.node;
    let config = new.files.config.display();
    let port = new.plan.port;
    let end = pods::qualification(warning);
    let mut text = format!("\n{cluster} is created, and {node} is its master{end}\n");
    let anchors = new.plan.anchors.as_deref().unwrap_or_default();
    if !anchors.is_empty() {
        text += &format!(
            "The others find this home at {}. If your provider may change that, use a dynamic DNS name:\n\
             write it into {config}, as anchors, and fill in [ddns] to keep it current.\n",
            anchors.join(" and ")
        );
    }
    if new.plan.lacks_ipv4_anchor() {
        text += match anchors {
            [] => "Nobody finds this home yet",
            _ => "Homes with IPv4 only do not find it yet",
        };
        text += &format!(
            ". Forward UDP port {port} to the node in your router. Then, in {config},\n\
             add \"PUBLIC-IPV4:{port}\" to anchors below [cluster] and to endpoints below [mesh], and run: hepto-node reload\n"
        );
    }
    text + "\nFor each new home, make a join token: hepto-node invite NAME\n"
}

#[cfg(test)]
mod tests {
    use hepto_age::Identity;

    use super::*;

    #[test]
    fn secret_key_as_recipient_is_rejected_and_not_printed() {
        let key = Identity::generate(&mut SystemRandom);
        assert_eq!(check_recipient(&key.recipient().to_string()), Ok(()));
        let secret = key.expose();
        let error = check_recipient(secret.trim()).unwrap_err();
        assert!(!error.to_string().contains(secret.trim()), "{error}");
        assert!(check_recipient("age1").is_err());
    }
}
