//! The externally visible state of k3s.

/// State of k3s, as shown to the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// This node does not run k3s.
    #[display("off")]
    Off,
    /// There is no k3s to start yet.
    #[display("acquiring")]
    Acquiring,
    /// Waiting for the mesh to confirm the node's addresses.
    #[display("waiting")]
    Waiting,
    /// The sandbox is gone and will be recreated shortly.
    #[display("lost")]
    Lost,
    /// Creating the sandbox and the config files.
    #[display("preparing")]
    Prepare,
    /// Waiting for the mesh; on an agent, for its master.
    #[display("waiting for the mesh")]
    MeshUp,
    /// k3s is being started.
    #[display("starting")]
    Spawn,
    /// k3s runs, but the node is not ready yet.
    #[display("joining")]
    Joining,
    /// The node is ready.
    #[display("ready")]
    Ready,
    /// The node was ready, and k3s still runs, but probes fail.
    #[display("degraded")]
    Degraded,
    /// k3s is being stopped for a restart.
    #[display("restarting")]
    Restarting,
    /// k3s exited and will be restarted after a delay.
    #[display("backing off")]
    Backoff,
    /// k3s and its pods are being stopped, for a pause.
    #[display("pausing")]
    Pausing,
    /// The owner has paused the node: nothing runs.
    #[display("paused")]
    Paused,
    /// k3s and its pods are being stopped.
    #[display("stopping")]
    Stopping,
}
