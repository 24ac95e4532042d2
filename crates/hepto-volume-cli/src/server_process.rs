//! Starts the master's side of `volume pull` and `volume import`.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};

use hepto_access::cli::remote;
use hepto_base::helper_process::{self, SELF_EXE};
use hepto_control::node_selection::Target;

/// Returns the child, and the socket that is its input and output. On a computer that is not a node,
/// the child forwards its command to a master, like any other.
pub fn start(subcommand: &str, target: &Target, stderr: Stdio) -> io::Result<(Child, UnixStream)> {
    let (socket, peer) = UnixStream::pair()?;
    let peer = OwnedFd::from(peer);
    let mut command = helper_process::command(SELF_EXE);
    command.envs(remote::kubeconfig().map(|path| ("HEPTO_REMOTE", path)));
    command.args(["volume", subcommand]);
    if let Some(node) = &target.node {
        command.arg("--node").arg(node);
    }
    if let Some(path) = &target.config {
        command.arg("--config").arg(path);
    }
    command.stdin(peer.try_clone()?).stdout(peer).stderr(stderr);
    Ok((command.spawn()?, socket))
}
