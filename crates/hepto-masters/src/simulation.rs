//! Changes of masters on simulated machines, with a fault at every step.
//!
//! The decisions are the product's: k3s's lifecycle, the cluster state from the mesh's records, the
//! reconciler, the quorum and the plans. etcd, k3s, the disks and the spread of lists are models.
//! One tick is a second. An [`operator`] runs the commands, and then follows only printed fixes.

mod etcd;
mod k3s;
mod machine;
mod operator;
mod scenarios;
mod world;

/// The behaviour of earlier releases, which a test can reintroduce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// A demoted master that responds must leave by itself.
    OnlineMembersStay,
    /// So must one without data, and completion does not consult etcd.
    DoneIgnoresEtcd,
    /// The quorum is counted from the listed masters that the mesh reaches.
    QuorumFromMesh,
    /// k3s migrates, and starts the revisions again.
    RevisionsRestart,
    /// A failed migration is repeated for ever.
    MigrationRepeats,
    /// Any record that claims etcd data stops a master with SQLite.
    OldRecordsCount,
}

/// A broken invariant.
type Violation = String;
