//! Decides when a change needs an interim snapshot, between the scheduled ones.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use hepto_k3s::{datastore, ha};
use hepto_mesh::core::Saved;

use crate::create::Job;

/// A snapshot follows one poll after a change was found, so that it includes what controllers make
/// of the change.
const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The burst and the refill interval of the snapshots that one object causes. An object that changes
/// forever stays far below the total limit, and so does not delay a person's changes.
const OBJECT_LIMIT: Limit = Limit {
    burst: 12,
    refill: Duration::from_secs(1800),
};
const TOTAL_LIMIT: Limit = Limit {
    burst: 60,
    refill: Duration::from_secs(600),
};
/// Further objects are subject only to the total limit.
const MAX_TRACKED_OBJECTS: usize = 512;
/// So many writes between two polls are a bulk change, such as the failover of a whole home. A
/// snapshot would compete with it for the CPU and the uplink, and be outdated at once.
const BULK_WRITES: usize = 40;
/// For how many polls a snapshot waits for the end of a bulk change.
const MAX_BULK_POLLS: u32 = 3;

#[derive(Clone, Copy)]
struct Limit {
    burst: u32,
    refill: Duration,
}

/// A token bucket, as the time at which it is full again.
struct Bucket(Instant);

impl Bucket {
    fn has_token(&self, Limit { burst, refill }: Limit, now: Instant) -> bool {
        self.0 <= now + refill * (burst - 1)
    }

    fn take(&mut self, Limit { burst, refill }: Limit, now: Instant) {
        self.0 = (self.0.max(now) + refill).min(now + refill * burst);
    }
}

/// The changes that no snapshot contains yet. A limit defers them, but never drops them.
pub struct Changes {
    pub next_poll: Instant,
    /// Failed snapshots in a row.
    pub failures: u32,
    total: Bucket,
    /// The objects that changed recently, and whether they have since the last snapshot.
    objects: BTreeMap<String, (Bucket, bool)>,
    has_other_change: bool,
    /// What the last poll has found, without the objects that are beyond their limit.
    writes: usize,
    /// The polls since the last snapshot that have followed a bulk change.
    deferred_polls: u32,
    revision: Option<i64>,
    peer_store_modified: Option<SystemTime>,
    membership: Option<String>,
}

impl Changes {
    /// A start counts as a change: the config may differ, and k3s may have run meanwhile.
    pub fn new(now: Instant) -> Changes {
        Changes {
            next_poll: now,
            failures: 0,
            total: Bucket(now),
            objects: BTreeMap::new(),
            has_other_change: false,
            writes: 0,
            deferred_polls: 0,
            revision: None,
            peer_store_modified: None,
            membership: None,
        }
    }

    /// Reads what was written to the datastore and the peer store since the last poll.
    pub fn poll(&mut self, job: &Job, now: Instant) {
        self.start_poll(now);
        let since = self.revision;
        let has_etcd = ha::has_etcd(&job.directory);
        let report = &mut |key: &str| self.record(key, now);
        match datastore::changes::poll(&job.directory, has_etcd, since, report) {
            Ok(revision) => self.revision = Some(revision),
            Err(error) => tracing::debug!(%error, "cannot read the datastore's changes"),
        }
        let path = job.directory.join("mesh/book");
        let modified = fs::metadata(&path).and_then(|file| file.modified()).ok();
        if modified != self.peer_store_modified
            && let Ok(bytes) = fs::read(path).map(zeroize::Zeroizing::new)
            && let Ok(saved) = Saved::decode(&bytes, &job.cluster)
        {
            let members = saved
                .members
                .iter()
                .map(|peer| &peer.record.content().identity[..]);
            let statements = saved.log.iter().map(|entry| entry.statement.raw());
            let parts = members.chain(statements).collect::<Vec<_>>().concat();
            let membership = crate::store::digest(&mut &parts[..]).ok();
            self.has_other_change |= membership != self.membership;
            self.peer_store_modified = modified;
            self.membership = membership;
        }
    }

    fn start_poll(&mut self, now: Instant) {
        self.next_poll = now + POLL_INTERVAL;
        self.deferred_polls += u32::from(self.writes >= BULK_WRITES);
        self.writes = 0;
    }

    fn record(&mut self, key: &str, now: Instant) {
        tracing::debug!(key, "a change needs a snapshot");
        let known = self.objects.get(key);
        if known.is_none_or(|(bucket, _)| bucket.has_token(OBJECT_LIMIT, now)) {
            self.writes += 1;
        }
        if let Some((_, is_changed)) = self.objects.get_mut(key) {
            *is_changed = true;
        } else if self.objects.len() < MAX_TRACKED_OBJECTS {
            self.objects.insert(key.into(), (Bucket(now), true));
        } else {
            self.has_other_change = true;
        }
    }

    /// Whether there is a change for which the limits allow a snapshot.
    pub fn is_due(&self, now: Instant) -> bool {
        if self.writes >= BULK_WRITES && self.deferred_polls < MAX_BULK_POLLS {
            return false;
        }
        let is_object_due = self
            .objects
            .values()
            .any(|(bucket, is_changed)| *is_changed && bucket.has_token(OBJECT_LIMIT, now));
        (is_object_due || self.has_other_change) && self.total.has_token(TOTAL_LIMIT, now)
    }

    /// Records a snapshot of either kind, which contains the changes up to the last poll.
    pub fn on_snapshot(&mut self, now: Instant) {
        self.total.take(TOTAL_LIMIT, now);
        self.has_other_change = false;
        self.failures = 0;
        self.writes = 0;
        self.deferred_polls = 0;
        self.objects.retain(|_, (bucket, is_changed)| {
            if std::mem::take(is_changed) {
                bucket.take(OBJECT_LIMIT, now);
            }
            bucket.0 > now
        });
    }
}

#[cfg(test)]
mod tests;
