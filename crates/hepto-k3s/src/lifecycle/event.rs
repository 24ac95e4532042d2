//! Inputs and outputs of the lifecycle state machine.

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;

use super::cluster::Cluster;
use crate::acquire::BinaryInfo;
use crate::readiness_probe::NotReady;
use crate::upgrade::Plan;

/// An input to the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// k3s should run from now on: the node is starting or resuming from a pause.
    Begin,
    /// Current connectivity of the mesh.
    Mesh {
        /// A session with at least one master exists.
        master_live: bool,
        /// Another node is reachable, so pods could move there.
        has_peers: bool,
    },
    /// State of the HA cluster, as reported by the other nodes. Sent every second.
    Cluster(Cluster),
    /// Reset time of the cluster that a master currently serves. Sent every second.
    ServedResetTime {
        /// The epoch for never. See [`cluster_reset`](crate::cluster_reset).
        reset_at: Timestamp,
    },
    /// The owner has requested a cluster reset.
    ResetRequested,
    /// k3s has completed the cluster reset and exited.
    ResetCompleted {
        /// Time of the reset request.
        timestamp: Timestamp,
    },
    /// The disk work has converted SQLite to a snapshot for the next start, or has failed to. It
    /// precedes [`Event::DiskDone`].
    MigrationPrepared(Result<(), Diagnostic>),
    /// etcd has removed this master, which is still listed. Its k3s keeps running without a
    /// datastore, and joins again only at its next start.
    Removed,
    /// k3s's data on disk now makes it a member of the HA cluster.
    Joined,
    /// k3s has to be restarted, for this reason.
    Restart(String),
    /// This node may now stop its k3s.
    RestartLockAcquired,
    /// This node is no longer a master. Its k3s is restarted as an agent.
    Left,
    /// The configured k3s is available.
    Acquired(BinaryInfo),
    /// The configured k3s is currently unavailable.
    Unavailable {
        /// The last k3s that was ready, if it is stored and intact.
        fallback: Option<BinaryInfo>,
    },
    /// The sandbox and the config files exist.
    Prepared {
        /// A digest of the settings with which k3s is started.
        settings: String,
        /// The running or last started k3s has different settings.
        changed: bool,
    },
    /// [`Action::Disk`] has finished.
    DiskDone {
        /// The plan from the action.
        plan: Plan,
        /// The outcome of the disk work.
        result: Result<(), Diagnostic>,
    },
    /// The rollback of [`Action::Disk`] is impossible, for this reason: the previous k3s cannot
    /// open the datastore.
    RollbackRefused(String),
    /// k3s has logged that its etcd is older than the data. It has exited, or it hangs.
    DataTooNew,
    /// The files for a start could not be written. This does not count against the k3s version.
    PrepareFailed(String),
    /// k3s is running: either newly started, or adopted from a previous supervisor. Both cases use
    /// this event, because a sandbox replays the history of its programs before new events.
    Spawned {
        /// PID in the sandbox's namespace.
        pid: i32,
    },
    /// k3s could not be started.
    SpawnFailed(String),
    /// k3s sent `READY=1`.
    Notified,
    /// [`Action::Probe`] has finished.
    Probed {
        /// PID of the probed k3s, for discarding stale results.
        pid: i32,
        /// `Ok` if the node is ready.
        result: Result<(), NotReady>,
    },
    /// k3s exited. Holds the reason, usually the last error in its log.
    Exited(String),
    /// The deadline from [`Lifecycle::upgrade_deadline`](super::Lifecycle::upgrade_deadline) has
    /// passed.
    UpgradeTimeout {
        /// The last error in k3s's log.
        logged_error: Option<String>,
    },
    /// The sandbox cannot be created, or its init process has exited along with all its children.
    SandboxGone,
    /// The owner pauses the node, which stops all processes.
    Pause,
    /// All processes have stopped for a pause.
    Stopped,
    /// The node is shutting down.
    Stop,
}

/// An output of the state machine, for the driver to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Let this k3s unpack itself now, while its first start is still waiting. No event follows.
    Unpack(BinaryInfo),
    /// Create or adopt the sandbox, then send [`Event::Prepared`] or [`Event::SandboxGone`].
    Prepare,
    /// Do the disk work that precedes a start, then send [`Event::DiskDone`].
    Disk(Plan),
    /// Start this k3s.
    Spawn(BinaryInfo),
    /// Probe the node's readiness, then send [`Event::Probed`] with this PID.
    Probe {
        /// PID of the probed k3s, for discarding stale results.
        pid: i32,
    },
    /// Stop k3s with a signal.
    Terminate {
        /// Send SIGKILL, because SIGTERM had no effect.
        kill: bool,
    },
    /// Warn the operator that joining is slow.
    Stalled,
}
