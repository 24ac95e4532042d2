//! Space accounting, shared between the node's process and its workers.
//!
//! Each repository has a usage file. A writer raises it before it writes and lowers it after it deletes, so a killed
//! process leaves an upper bound. The file is not synced. It carries the boot ID and is recomputed after a reboot.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{FlockOperation, statvfs};

use super::disk::{self, Lock};
use super::error::{Limit, Result, StoreError, failed};
use super::layout::Layout;

const BLOCK_BYTES: u64 = 4096;
/// The directories and small files that every repository has.
const BASE_BYTES: u64 = 32 * BLOCK_BYTES;
/// k3s evicts pods when less than 5% of the file system is free.
const RESERVE_PERCENT: u64 = 6;
/// What a prune may borrow from the disk's reserve.
const MAX_BORROWED_BYTES: u64 = 256 << 20;

pub(crate) static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .unwrap_or_default()
        .trim()
        .to_owned()
});

/// What a file is charged: whole blocks, and one more for its directory and its line in the catalog or checkpoint.
pub(super) fn cost(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES
}

/// The part of an offer that uploads may not use, so that a full store can still be indexed and pruned.
fn working_space(offered: u64) -> u64 {
    (offered / 50).max((offered / 8).min(32 << 20))
}

/// What space is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Data from a primary.
    Upload,
    /// The index of uploaded data. It gets only half of the working space, since a primary controls its size.
    Index,
    /// The files that a prune or a repair writes.
    Prune,
}

/// One repository's part in the division of the offer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Share {
    /// The bytes that it uses.
    pub used: u64,
    /// The capacity of its claim, or zero.
    pub claim: u64,
    /// A limit for this repository alone.
    pub quota: Option<u64>,
}

/// Returns whether a store can take the `added` repositories with room to grow by a tenth, without
/// taking most of that room from the `existing` ones.
pub fn store_has_room(offered: u64, existing: &[Share], added: &[Share]) -> bool {
    let all = [added, existing].concat();
    if all
        .iter()
        .map(|share| share.used)
        .fold(0, u64::saturating_add)
        >= offered
    {
        return false;
    }
    let before = Division::new(offered, existing);
    let after = Division::new(offered, &all);
    let growth =
        |division: &Division, own: &Share| division.allowance(own).0.min(own.used / 10 + 1);
    added.iter().all(|own| growth(&after, own) > own.used / 10)
        && existing
            .iter()
            .all(|own| growth(&after, own) >= growth(&before, own) / 2)
}

/// Returns how many more bytes a volume may upload, and the limit that determines this.
///
/// Other volumes keep room to reach twice their size, up to an equal share of the offer, and to grow by a tenth.
/// Within twice its claim and an equal share, a volume is limited only by the offer. Within twice its claim, it may
/// also use nine tenths of the room that others have only claimed, so that a new claim does not end its backups.
pub(super) fn upload_allowance(offered: u64, own: Share, others: &[Share]) -> (u64, Limit) {
    Division::new(offered, &[others, &[own]].concat()).allowance(&own)
}

/// The sums over all repositories of a store, from which each allowance follows in constant time.
#[derive(Default)]
struct Division {
    usable: u64,
    equal_share: u64,
    used: u64,
    total_reserved: u64,
    total_min_reserved: u64,
}

impl Division {
    fn new(offered: u64, shares: &[Share]) -> Division {
        let usable = offered - working_space(offered);
        let mut division = Division {
            usable,
            equal_share: usable / shares.len().max(1) as u64,
            ..Division::default()
        };
        for share in shares {
            division.used += share.used;
            division.total_reserved += division.reserved(share);
            division.total_min_reserved += division.min_reserved(share);
        }
        division
    }

    fn guaranteed(&self, size: u64) -> u64 {
        size.saturating_mul(2).min(self.equal_share)
    }

    fn min_reserved(&self, share: &Share) -> u64 {
        let for_data = self
            .guaranteed(share.used)
            .max(share.used + share.used / 10);
        for_data.max(self.guaranteed(share.claim) / 10)
    }

    fn reserved(&self, share: &Share) -> u64 {
        self.min_reserved(share).max(self.guaranteed(share.claim))
    }

    /// `own` must be one of the division's shares.
    fn allowance(&self, own: &Share) -> (u64, Limit) {
        let within_claim = self
            .usable
            .saturating_sub(self.total_min_reserved - self.min_reserved(own))
            .min(own.claim.saturating_mul(2));
        let free = self.usable.saturating_sub(self.used);
        let ceiling = self
            .usable
            .saturating_sub(self.total_reserved - self.reserved(own))
            .max(self.guaranteed(own.claim))
            .max(within_claim);
        let share = ceiling
            .min(own.quota.unwrap_or(u64::MAX))
            .saturating_sub(own.used);
        if share < free {
            (share, Limit::Share)
        } else {
            (free, Limit::Offer)
        }
    }
}

/// The store's directory and its limits.
#[derive(Debug, Clone)]
pub(super) struct Space {
    pub directory: PathBuf,
    pub offered: u64,
    /// Free bytes that the file system keeps, if not `RESERVE_PERCENT`.
    pub reserve: Option<u64>,
    /// By how much a prune may exceed an offer that was lowered.
    pub overdraft: u64,
}

impl Space {
    pub(super) fn lock(&self) -> Result<Lock> {
        Lock::acquire(&self.directory, FlockOperation::LockExclusive)
    }

    /// Returns the limits for one maintenance. An offer that was lowered to about the usage leaves no working space.
    pub(super) fn for_maintenance(&self) -> Result<Self> {
        let _lock = self.lock()?;
        let used = self.total()?;
        let mut space = self.clone();
        if used <= self.index_ceiling() {
            return Ok(space);
        }
        for layout in self.repositories()? {
            // Another prune is using the working space, and will return it.
            if disk::exists(&layout.path("trash"))? || !disk::list(&layout.path("tmp"))?.is_empty()
            {
                return Ok(space);
            }
        }
        space.overdraft = (used + working_space(used)).saturating_sub(self.offered);
        Ok(space)
    }

    /// Accounts for a file of `bytes` before it is written.
    pub(super) fn charge(&self, layout: &Layout, bytes: u64, purpose: Purpose) -> Result<()> {
        let _lock = self.lock()?;
        // The claims of the others matter only near the limit, and are expensive to read.
        if purpose != Purpose::Upload || cost(bytes) > self.min_upload_allowance(layout)? {
            let (available, limit) = self.allowance(layout, purpose)?;
            if cost(bytes) > available {
                return Err(StoreError::Full(limit));
            }
        }
        record(layout, usage(layout)? + cost(bytes))
    }

    /// Accounts for a file of `bytes` that was deleted or never written.
    pub(super) fn release(&self, layout: &Layout, bytes: u64) -> Result<()> {
        let _lock = self.lock()?;
        recorded(layout).map_or(Ok(()), |used| {
            record(layout, used.saturating_sub(cost(bytes)))
        })
    }

    /// Recomputes a repository's usage from its files. The caller holds the write lock.
    pub(super) fn recount(&self, layout: &Layout) -> Result<u64> {
        let used = BASE_BYTES + measure(layout.root())?;
        let _lock = self.lock()?;
        record(layout, used).map(|()| used)
    }

    pub(super) fn available(&self, layout: &Layout, purpose: Purpose) -> Result<u64> {
        let _lock = self.lock()?;
        Ok(self.allowance(layout, purpose)?.0)
    }

    pub(super) fn used_by(&self, layout: &Layout) -> Result<u64> {
        let _lock = self.lock()?;
        usage(layout)
    }

    pub(super) fn used(&self) -> Result<u64> {
        let _lock = self.lock()?;
        self.total()
    }

    /// Checks that the offer has room for one more empty repository.
    pub(super) fn admit(&self, _lock: &Lock) -> Result<()> {
        let usable = self.offered - working_space(self.offered);
        if self.total()? + 2 * BASE_BYTES > usable {
            Err(StoreError::Full(Limit::Offer))
        } else {
            Ok(())
        }
    }

    /// The free bytes of the file system above its reserve. Half of the reserve is working space.
    pub(super) fn disk_allowance(&self, purpose: Purpose) -> Result<u64> {
        let disk = statvfs(&self.directory).map_err(failed("inspect", &self.directory))?;
        let reserve = self
            .reserve
            .unwrap_or(disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * RESERVE_PERCENT);
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(match purpose {
            Purpose::Upload => free.saturating_sub(reserve),
            Purpose::Index => free.saturating_sub(reserve / 2),
            // Other programs may have used the reserve, and a prune must write before it can free anything.
            Purpose::Prune => free
                .saturating_sub(reserve / 2)
                .max((free / 2).min(MAX_BORROWED_BYTES)),
        })
    }

    /// Only a running prune takes the usage above this.
    fn index_ceiling(&self) -> u64 {
        self.offered - working_space(self.offered) / 2
    }

    fn total(&self) -> Result<u64> {
        self.repositories()?.iter().map(usage).sum()
    }

    /// Includes repositories that are being removed.
    fn repositories(&self) -> Result<Vec<Layout>> {
        Ok(disk::list(&self.directory)?
            .into_iter()
            .map(Layout::new)
            .filter(|layout| layout.path("version").exists())
            .collect())
    }

    /// Returns what a repository could upload if all others had unlimited claims.
    fn min_upload_allowance(&self, layout: &Layout) -> Result<u64> {
        let mut others = Vec::new();
        for other in self.repositories()? {
            if other.root() != layout.root() {
                others.push(Share {
                    used: usage(&other)?,
                    claim: u64::MAX,
                    quota: None,
                });
            }
        }
        let (allowance, _) = upload_allowance(self.offered, share(layout)?, &others);
        Ok(allowance.min(self.disk_allowance(Purpose::Upload)?))
    }

    fn allowance(&self, layout: &Layout, purpose: Purpose) -> Result<(u64, Limit)> {
        let offer = match purpose {
            Purpose::Upload => {
                let others = self.repositories()?;
                let others = others
                    .iter()
                    .filter(|other| other.root() != layout.root())
                    .map(share)
                    .collect::<Result<Vec<_>>>()?;
                upload_allowance(self.offered, share(layout)?, &others)
            }
            Purpose::Index => (
                self.index_ceiling().saturating_sub(self.total()?),
                Limit::Offer,
            ),
            Purpose::Prune => {
                let used = self.total()?;
                // If the owner lowered the offer below the usage, pruning is the only way to get under it.
                (
                    (self.offered + self.overdraft)
                        .checked_sub(used)
                        .unwrap_or(working_space(used)),
                    Limit::Offer,
                )
            }
        };
        let disk = self.disk_allowance(purpose)?;
        Ok(if disk < offer.0 {
            (disk, Limit::Disk)
        } else {
            offer
        })
    }
}

fn share(layout: &Layout) -> Result<Share> {
    // One repository's damaged metadata must not stop the others' backups.
    let metadata = layout.metadata().unwrap_or_default();
    Ok(Share {
        used: usage(layout)?,
        claim: metadata.size,
        quota: metadata.quota,
    })
}

fn usage(layout: &Layout) -> Result<u64> {
    if let Some(used) = recorded(layout) {
        return Ok(used);
    }
    let used = BASE_BYTES + measure(layout.root())?;
    // On a read-only disk, measuring again is only slower.
    let _ = record(layout, used);
    Ok(used)
}

fn recorded(layout: &Layout) -> Option<u64> {
    let text = fs::read_to_string(layout.path("usage")).ok()?;
    let (used, boot_id) = text.split_once(' ')?;
    if boot_id.trim() != *BOOT_ID {
        return None;
    }
    used.parse().ok()
}

/// Overwrites in place and at a fixed width, which needs no free block on most file systems.
fn record(layout: &Layout, used: u64) -> Result<()> {
    let path = layout.path("usage");
    (File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path))
    .and_then(|file| file.write_all_at(format!("{used:020} {}\n", *BOOT_ID).as_bytes(), 0))
    .map_err(failed("write", &path))
}

/// The cost of all files under a directory, except the small files in `hepto/` itself.
fn measure(directory: &Path) -> Result<u64> {
    let mut total = 0;
    for path in disk::list(directory)? {
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => total += measure(&path)?,
            Ok(metadata) if !directory.ends_with("hepto") => total += cost(metadata.len()),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(failed("inspect", &path)(error));
            }
            _ => {}
        }
    }
    Ok(total)
}
