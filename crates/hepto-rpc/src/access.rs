//! The table of requests: who may send each, whether it needs the firewall, and its limits.

use std::time::Duration;

use self::Callers::{Masters, Members};
use self::Firewall::{Optional, Required};

/// Who may send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// The nodes in `cluster.masters` of the receiver's config.
    Masters,
    /// Every node of the mesh.
    Members,
}

/// Whether a node with `network.firewall = "none"` serves a request. Only the firewall keeps pods
/// and the LAN from the port, so without it a source address does not identify a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    /// It rejects the request as unsupported.
    Required,
    /// It serves the request, which reveals and changes nothing that matters.
    Optional,
}

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    pub(crate) name: &'static str,
    pub(crate) callers: Callers,
    pub(crate) firewall: Firewall,
    pub(crate) max_bytes: usize,
    /// The time for the response to start. Keepalives do not extend it.
    pub(crate) timeout: Duration,
}

const fn rule(
    name: &'static str,
    callers: Callers,
    firewall: Firewall,
    max_bytes: usize,
    timeout_seconds: u64,
) -> Rule {
    Rule {
        name,
        callers,
        firewall,
        max_bytes,
        timeout: Duration::from_secs(timeout_seconds),
    }
}

/// Fits into the smallest tunnel MTU.
pub const MAX_DATAGRAM_BYTES: usize = 1024;
/// For work that grows with a volume's size. The server sends keepalives meanwhile.
const DAY: u64 = 24 * 3600;

/// Stores or checks a master snapshot. The receiver may first read its copy from a slow disk.
pub const MASTER_SNAPSHOT: Rule = rule("master_snapshot", Masters, Required, 1024, 120);
/// Lists a master's snapshots, and probes that master. Without the firewall, the list is empty.
pub const MASTER_SNAPSHOT_LIST: Rule = rule("list_master_snapshots", Members, Optional, 1024, 20);
/// Reads a master snapshot, which only the operator can decrypt.
pub const MASTER_SNAPSHOT_READ: Rule = rule("read_master_snapshot", Members, Required, 1024, 30);

/// Relays the signed lists of masters.
pub const MASTERS_EXCHANGE: Rule = rule("exchange_masters", Members, Optional, 512 << 10, 10);
/// Returns a node's role, and whether it can change.
pub const MASTERS_QUERY: Rule = rule("query_role", Members, Optional, 1024, 5);
/// Delivers the cluster key to a node whose owner has consented.
pub const MASTERS_GRANT: Rule = rule("grant_master", Masters, Required, 64 << 10, 30);

/// Delivers volume assignments, and returns the node's report.
pub const VOLUME_SYNC: Rule = rule("sync", Masters, Required, 4 << 20, 30);
/// Lists a volume's backups.
pub const VOLUME_HISTORY: Rule = rule("history", Masters, Required, 1024, 30);
/// Deletes backups of a volume, and their data.
pub const VOLUME_ERASE: Rule = rule("erase", Masters, Required, 256 << 10, DAY);
/// Checks a restore before the pods stop.
pub const VOLUME_CHECK_RESTORE: Rule = rule("check_restore", Masters, Required, 64 << 10, DAY);
/// Opens a session on the upload of an import.
pub const VOLUME_IMPORT: Rule = rule("import", Masters, Required, 1024, 120);
/// Renews leases, which only a volume's primary gets. Another request follows soon, so a slow one
/// is not worth waiting for.
pub const VOLUME_RENEW: Rule = rule("renew", Members, Required, 128 << 10, 10);
/// Opens a session on a repository. The volume's assignment restricts the callers further.
pub const VOLUME_REPOSITORY: Rule = rule("repository", Members, Required, 4096, DAY);

/// Lists the exports of an application's objects.
pub const EXPORT_LIST: Rule = rule("list_exports", Masters, Required, 64 << 10, 30);
/// Stores an export, which follows as a stream.
pub const EXPORT_STORE: Rule = rule("store_export", Masters, Required, 64 << 10, 30);
/// Reads an export.
pub const EXPORT_READ: Rule = rule("read_export", Masters, Required, 64 << 10, 30);

/// Returns the digests that image names have on a node.
pub const IMAGE_RESOLVE: Rule = rule("resolve_images", Masters, Required, 64 << 10, 30);
/// Replaces the list of the images that a node keeps.
pub const IMAGE_KEEP: Rule = rule("keep_images", Masters, Required, 4 << 20, 30);
/// Reads a blob of an image. That list restricts the callers further.
pub const IMAGE_READ: Rule = rule("read_image_blob", Members, Required, 1024, 30);

/// Streams the node's log, or that of its k3s.
pub const LOG_READ: Rule = rule("read_log", Masters, Required, 1024, 10);

/// Returns the state of a node's k3s, and may request another release. That needs the owner's
/// opt-in, which has no effect without the firewall.
pub const K3S_UPGRADE: Rule = rule("upgrade_k3s", Masters, Optional, 1024, 20);

/// Delivers or requests a node's summary for the cluster status.
pub const SUMMARY_EXCHANGE: Rule = rule("exchange_summary", Members, Required, 513 << 10, 20);

/// Has an ingress node request sites through its own controller.
pub const SITE_CHECK: Rule = rule("check_sites", Masters, Required, 1 << 20, 120);
/// A datagram with the state of an ingress node. Datagrams are accepted only from the tunnel.
pub const INGRESS_ANNOUNCE: Rule = rule("announce", Members, Optional, MAX_DATAGRAM_BYTES, 0);
/// A datagram that requests a check of a public address.
pub const INGRESS_CHECK: Rule = rule("request", Members, Optional, MAX_DATAGRAM_BYTES, 0);
/// A datagram with the result of a check.
pub const INGRESS_CHECK_RESULT: Rule = rule("response", Members, Optional, MAX_DATAGRAM_BYTES, 0);

/// Merges the administrator list. An agent accepts it only from masters, and a master verifies it.
pub const ADMIN_EXCHANGE: Rule = rule("exchange_administrators", Members, Required, 256 << 10, 10);
/// Forwards an administrator's TLS stream. The grant restricts the callers to its gateways.
pub const ADMIN_FORWARD: Rule = rule("forward_administrator", Members, Required, 1024, 5);

/// Replicates notification targets and alerts. The receiver ignores nodes that are not senders.
pub const NOTIFY_PUSH: Rule = rule("push_notifications", Members, Required, 4 << 20, 30);
/// Sends a test message to a target.
pub const NOTIFY_TEST: Rule = rule("test_notification", Masters, Required, 1024, 70);
