//! A connection to the init of a node, made and greeted: what `run`, `stop`, `exec` and `kubectl` start from.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::process::Process;
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use rustix::net::sockopt::{self, Timeout};
use rustix::process::Pid;

use super::cleanup_record::CleanupRecord;
use super::messages::{self, Reply, Request, Running, VERSION};
use super::{Error, SOCKET, cgroup};

/// init answers from a poll loop that never waits; one that takes longer is stopped or frozen.
const PATIENCE: Duration = Duration::from_secs(10);

/// A living init.
pub struct InitConnection {
    /// The connection, greeted.
    pub(super) socket: OwnedFd,
    /// init's pid on the host.
    pub pid: i32,
    /// init itself, whatever becomes of the pid.
    pub(super) process: Process,
    /// The version that it speaks.
    pub(super) version: u32,
    /// Its programs, also those that have ended.
    pub programs: Vec<Running>,
}

impl InitConnection {
    /// Connects to the init of the node that has this run directory; `watch` asks for its events.
    ///
    /// # Errors
    /// [`Error::Init`] when nobody is there, [`Error::Silent`] when somebody is, and does not answer.
    pub(super) fn open(run_directory: &Path, watch: bool) -> Result<InitConnection, Error> {
        let socket = run_directory.join(SOCKET);
        Self::connect(&socket, watch).map_err(|error| match error.kind() {
            // The time limit of the socket (socket(7), SO_RCVTIMEO).
            ErrorKind::WouldBlock => Error::Silent { socket },
            _ => Error::Init {
                socket,
                why: error.to_string(),
            },
        })
    }

    fn connect(path: &Path, watch: bool) -> io::Result<InitConnection> {
        let socket = messages::client(path)?;
        // The credentials are those of whom listens. It answers after its descriptor was opened, so the
        // pid had not been given to another by then.
        let pid: Pid = sockopt::socket_peercred(&socket)?.pid;
        let process = Process::open(pid)?;
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(PATIENCE))?;
        messages::put(
            &socket,
            &Request::Hello {
                version: VERSION,
                watch,
            },
        )?;
        match messages::get(&socket)? {
            Reply::Hello { version, programs } => Ok(InitConnection {
                socket,
                pid: pid.as_raw_nonzero().get(),
                process,
                version,
                programs,
            }),
            Reply::Event(_) => Err(io::Error::other("it speaks before it greets")),
        }
    }

    /// Whether init has not ended.
    pub(super) fn lives(&self) -> io::Result<bool> {
        Ok(!self.process.has_ended()?)
    }

    /// The same, when both sides speak the same version.
    pub(super) fn agreed(self) -> Result<InitConnection, Error> {
        match self.version {
            VERSION => Ok(self),
            theirs => Err(Error::Version {
                theirs,
                ours: VERSION,
            }),
        }
    }
}

/// Moves the calling process, which must have one thread, into the node: cgroups and all namespaces. Its children
/// are born in the node's pid namespace.
///
/// # Errors
/// When the node has no init, or the kernel refuses.
pub fn enter(run_directory: &Path) -> Result<(), Error> {
    let connection = InitConnection::open(run_directory, false)?;
    // While the host's paths are seen.
    if let Some(state) = CleanupRecord::read(run_directory) {
        cgroup::entry_cgroups(&state.hierarchies)
            .iter()
            .try_for_each(|cgroup| cgroup::join(cgroup))?;
    }
    join(&connection).map_err(|error| Error::namespace("enter the node's namespaces", error))
}

/// Enters init's namespaces by their files in `/proc`: setns(2) takes a pidfd only since Linux 5.8.
fn join(connection: &InitConnection) -> io::Result<()> {
    const KINDS: [(&str, CloneFlags); 6] = [
        ("cgroup", CloneFlags::CLONE_NEWCGROUP),
        ("ipc", CloneFlags::CLONE_NEWIPC),
        ("uts", CloneFlags::CLONE_NEWUTS),
        ("net", CloneFlags::CLONE_NEWNET),
        ("pid", CloneFlags::CLONE_NEWPID),
        ("mnt", CloneFlags::CLONE_NEWNS),
    ];
    // All are opened first, while the host's /proc is seen.
    let directory = PathBuf::from(format!("/proc/{}/ns", connection.pid));
    let open = |(name, kind)| File::open(directory.join(name)).map(|file| (file, kind));
    let files = KINDS
        .into_iter()
        .map(open)
        .collect::<io::Result<Vec<_>>>()?;
    // They are init's, and not another's that was given its pid, while init lives.
    if !connection.lives()? {
        return Err(Errno::ESRCH.into());
    }
    for (file, kind) in files {
        setns(file, kind)?;
    }
    Ok(())
}

/// Whether this program speaks the language of the init of a node, if one lives.
///
/// # Errors
/// [`Error::Version`] when not.
pub fn understands(run_directory: &Path) -> Result<(), Error> {
    match InitConnection::open(run_directory, false) {
        Ok(connection) => connection.agreed().map(drop),
        Err(_) => Ok(()),
    }
}

/// Whether the init of a node lives, be it that it does not answer.
pub fn lives(run_directory: &Path) -> bool {
    let connection = InitConnection::open(run_directory, false);
    matches!(connection, Ok(_) | Err(Error::Silent { .. }))
}

/// The programs of a node, as its init knows them.
///
/// # Errors
/// When the node has no init.
pub fn programs(run_directory: &Path) -> Result<InitConnection, Error> {
    InitConnection::open(run_directory, false)
}
