//! A client connection to a node's init, used by `run`, `stop`, `exec` and `kubectl`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use hepto_base::process::Process;
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use rustix::net::sockopt::{self, Timeout};
use rustix::process::Pid;

use super::cleanup_record::CleanupRecord;
use super::messages::{self, ProgramInfo, Request, Response, VERSION};
use super::{Error, SOCKET, cgroup};

/// init responds from a poll loop that never blocks; if it takes longer, it is stopped or frozen.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a running init, after the `Hello` exchange.
pub struct InitConnection {
    /// A blocking SEQPACKET socket.
    pub(super) socket: OwnedFd,
    /// init's PID on the host.
    pub pid: i32,
    /// A handle to init that is safe against PID reuse.
    pub(super) process: Process,
    /// init's protocol version.
    pub(super) version: u32,
    /// init's programs, including those that have exited.
    pub programs: Vec<ProgramInfo>,
}

impl InitConnection {
    /// Connects to the init of the node with this run directory. `watch` subscribes to its events.
    ///
    /// # Errors
    /// [`Error::Init`] if nothing is listening, [`Error::Silent`] if init does not respond.
    pub(super) fn open(run_directory: &Path, watch: bool) -> Result<InitConnection, Error> {
        let socket = run_directory.join(SOCKET);
        Self::connect(&socket, watch).map_err(|error| match error.kind() {
            // The receive timeout expired (socket(7), SO_RCVTIMEO).
            ErrorKind::WouldBlock => Error::Silent { socket },
            _ => Error::Init {
                socket,
                why: error.to_string(),
            },
        })
    }

    fn connect(path: &Path, watch: bool) -> io::Result<InitConnection> {
        let socket = messages::client(path)?;
        // The peer credentials are the listener's. It responds after the process handle was opened,
        // which proves that the PID had not been reused.
        let pid: Pid = sockopt::socket_peercred(&socket)?.pid;
        let process = Process::open(pid)?;
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
        messages::send_message(
            &socket,
            &Request::Hello {
                version: VERSION,
                watch,
            },
        )?;
        match messages::recv_message(&socket)? {
            Response::Hello { version, programs } => Ok(InitConnection {
                socket,
                pid: pid.as_raw_nonzero().get(),
                process,
                version,
                programs,
            }),
            Response::Event(_) => Err(io::Error::other("it sent a message before the handshake")),
        }
    }

    /// Opens one of init's namespaces by its name in `/proc/PID/ns`.
    pub(super) fn namespace(&self, name: &str) -> io::Result<File> {
        let file = File::open(format!("/proc/{}/ns/{name}", self.pid))?;
        // If init is still running, its PID was not reused and the file is its own.
        if self.process.has_exited()? {
            return Err(Errno::ESRCH.into());
        }
        Ok(file)
    }

    /// Returns the connection if both sides use the same protocol version.
    pub(super) fn check_version(self) -> Result<InitConnection, Error> {
        match self.version {
            VERSION => Ok(self),
            theirs => Err(Error::Version {
                theirs,
                ours: VERSION,
            }),
        }
    }
}

/// Moves the calling process, which must be single-threaded, into the node's cgroups and
/// namespaces. Its children start in the node's PID namespace.
///
/// # Errors
/// Fails if the node has no init, or if a cgroup or namespace cannot be entered.
pub fn enter(run_directory: &Path) -> Result<(), Error> {
    let connection = InitConnection::open(run_directory, false)?;
    // Join the cgroups first, while the host's paths are still visible.
    if let Some(record) = CleanupRecord::read(run_directory) {
        cgroup::entry_cgroups(&record.hierarchies)
            .iter()
            .try_for_each(|cgroup| cgroup::join(cgroup))?;
    }
    join(&connection).map_err(|error| Error::namespace("enter the node's namespaces", error))
}

/// Enters init's namespaces through `/proc`: setns(2) accepts a pidfd only since Linux 5.8.
fn join(connection: &InitConnection) -> io::Result<()> {
    const KINDS: [(&str, CloneFlags); 6] = [
        ("cgroup", CloneFlags::CLONE_NEWCGROUP),
        ("ipc", CloneFlags::CLONE_NEWIPC),
        ("uts", CloneFlags::CLONE_NEWUTS),
        ("net", CloneFlags::CLONE_NEWNET),
        ("pid", CloneFlags::CLONE_NEWPID),
        ("mnt", CloneFlags::CLONE_NEWNS),
    ];
    // Open all files first, while the host's /proc is still visible.
    let open = |(name, kind)| connection.namespace(name).map(|file| (file, kind));
    let files = KINDS
        .into_iter()
        .map(open)
        .collect::<io::Result<Vec<_>>>()?;
    for (file, kind) in files {
        setns(file, kind)?;
    }
    Ok(())
}

/// Checks that this program uses the same protocol version as the node's init, if one is running.
///
/// # Errors
/// [`Error::Version`] if the versions differ.
pub fn check_protocol_version(run_directory: &Path) -> Result<(), Error> {
    match InitConnection::open(run_directory, false) {
        Ok(connection) => connection.check_version().map(drop),
        Err(_) => Ok(()),
    }
}

/// Whether the node's init is running, even if it is unresponsive.
pub fn is_running(run_directory: &Path) -> bool {
    let connection = InitConnection::open(run_directory, false);
    matches!(connection, Ok(_) | Err(Error::Silent { .. }))
}

/// Connects to the node's init to get its PID and its list of programs.
///
/// # Errors
/// Fails if the node has no init.
pub fn programs(run_directory: &Path) -> Result<InitConnection, Error> {
    InitConnection::open(run_directory, false)
}
