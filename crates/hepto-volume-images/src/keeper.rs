//! Applies a node's plan to its containerd, and reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, io};

use hepto_base::Backoff;
use hepto_rpc::Route;
use hepto_volume::clock::boot_time;
use hepto_volume::model::image::{Digest, ImageReport, Unavailable};

use crate::blobs::Blobs;
use crate::containerd::{Containerd, Names};
use crate::plan::{Action, Entry, Space, entries, plan};
use crate::requests::KeepImages;
use crate::transfer::Download;

/// Between checks that containerd still has everything. They use no network.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The lists change at each step of each application of a failover, and `ctr` is expensive.
const MAX_LISTING_AGE: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::from_secs(2, 3600);
/// A failure is reported when it has occurred this often in a row.
pub const REPORTED_FAILURES: u32 = 4;
/// A generous ratio of an image's unpacked size to the size of its layers.
const UNPACKED_RATIO: u64 = 5;

/// By application.
pub type Reports = BTreeMap<String, ImageReport>;

/// What a reconciliation needs from the node.
pub struct Context<'a> {
    /// The node's containerd.
    pub containerd: Containerd<'a>,
    /// Holds the blobs of unfinished downloads.
    pub staging: Blobs,
    /// Measures the file system of the images.
    pub space: &'a dyn Fn() -> Space,
    /// Returns the route to another node.
    pub route: &'a dyn Fn(&str) -> Option<Route>,
    /// Puts the state of the images into the node's report.
    pub publish: &'a dyn Fn(Reports),
    /// Whether a download should yield to newer lists.
    pub is_outdated: &'a dyn Fn() -> bool,
}

struct Failure {
    count: u32,
    reason: Unavailable,
    retry_at: Duration,
}

/// containerd's images when they last needed no change.
struct Listing {
    names: Names,
    /// The tags that pods could need then. Any other is looked up again before a pod depends on it.
    active: BTreeSet<String>,
    time: Duration,
}

/// The state between two reconciliations.
#[derive(Default)]
pub struct Keeper {
    /// The failed downloads. One starts over when its image becomes active.
    failures: BTreeMap<(Digest, bool), Failure>,
    listing: Option<Listing>,
}

fn key(entry: &Entry) -> (Digest, bool) {
    (entry.digest.clone(), entry.is_active)
}

/// Returns the reports, with the first reason for each required image.
pub fn reports(lists: &KeepImages, unavailable: &[(&Entry, Unavailable)]) -> Reports {
    let reports = lists.applications.iter().map(|(application, list)| {
        let own = unavailable
            .iter()
            .rev()
            .filter(|(entry, _)| entry.application == application && entry.usage.is_required());
        let unavailable = own
            .map(|(entry, reason)| (entry.name.clone(), reason.clone()))
            .collect();
        (
            application.clone(),
            ImageReport {
                revision: list.revision,
                is_tagged: list.is_target,
                unavailable,
            },
        )
    });
    reports.collect()
}

impl Keeper {
    /// Makes every retry due.
    pub fn reset_backoff(&mut self) {
        self.failures
            .values_mut()
            .for_each(|failure| failure.retry_at = Duration::ZERO);
    }

    /// Does all local work and at most one download. Returns the delay until the next call.
    pub fn reconcile(&mut self, context: &Context, lists: &KeepImages) -> io::Result<Duration> {
        let containerd = &context.containerd;
        let space = (context.space)();
        let size = |entry: &Entry| containerd.blobs.size(&entry.digest, entry.is_foreign);
        let entries = || entries(lists, containerd.pause.as_ref());
        let is_complete = |entry: &Entry| size(entry).is_some();
        let is_same = |one: &Digest, other: &Digest| {
            let config = containerd.blobs.config(one);
            config.is_some() && config == containerd.blobs.config(other)
        };
        let plan_for =
            |names: &Names| plan(entries(), names.clone(), space, &is_complete, &is_same);
        let active = entries().into_iter().filter(|entry| entry.is_active);
        let active: BTreeSet<_> = active.map(|entry| entry.tag.clone()).collect();
        let time = boot_time();
        if let Some(listing) = &self.listing
            && time < listing.time + MAX_LISTING_AGE
            && active.is_subset(&listing.active)
            && plan_for(&listing.names).is_empty()
        {
            (context.publish)(reports(lists, &[]));
            return Ok(listing.time + MAX_LISTING_AGE - time);
        }
        self.listing = None;
        let names = containerd.names()?;
        let plan = plan_for(&names);
        self.listing = plan.is_empty().then_some(Listing {
            names,
            active,
            time,
        });
        plan.stale_tags
            .iter()
            .try_for_each(|name| containerd.remove(name))?;
        let mut unavailable = Vec::new();
        let mut downloads = Vec::new();
        let mut tagged = Vec::new();
        for (entry, actions) in &plan.entries {
            for action in actions {
                let result = match action {
                    Action::Pin => containerd
                        .pin(&entry.digest, &[])
                        .map_err(Unavailable::from),
                    Action::Tag => {
                        if entry.usage.is_required() {
                            tagged.push(entry);
                        }
                        containerd
                            .tag(&entry.digest, entry.tag, !entry.is_system())
                            .map_err(Unavailable::from)
                    }
                    Action::Download => {
                        downloads.push(entry);
                        Err(self
                            .failures
                            .get(&key(entry))
                            .map_or(Unavailable::Copying, |failure| failure.reason.clone()))
                    }
                    Action::Report(reason) => Err(reason.clone()),
                };
                unavailable.extend(result.err().map(|reason| (entry, reason)));
            }
        }
        (context.publish)(reports(lists, &unavailable));
        // The next version of a tag usually shares layers with the one that it replaces.
        let has = |wanted| unavailable.iter().any(|(_, reason)| *reason == wanted);
        if !has(Unavailable::Copying) || has(Unavailable::NoSpace) {
            plan.unused_pins
                .iter()
                .try_for_each(|name| containerd.remove(name))?;
        }
        if downloads.is_empty() {
            let _ = fs::remove_dir_all(&context.staging.0);
        }
        let interruptible = Containerd {
            is_cancelled: context.is_outdated,
            ..containerd.clone()
        };
        for entry in tagged {
            if size(entry).is_some_and(|size| context.has_room(entry, size * UNPACKED_RATIO)) {
                // This only saves time: containerd also unpacks when it creates a container.
                let _ = interruptible.unpack(&entry.digest);
            }
        }
        self.failures
            .retain(|failed, _| downloads.iter().any(|entry| key(entry) == *failed));
        let now = boot_time();
        let delay = |entry: &Entry| {
            self.failures
                .get(&key(entry))
                .map_or(now, |failure| failure.retry_at)
                .saturating_sub(now)
        };
        let Some(next) = downloads.into_iter().min_by_key(|entry| delay(entry)) else {
            return Ok(CHECK_INTERVAL);
        };
        let delay = delay(next);
        if delay.is_zero() {
            self.download(context, &interruptible, next);
        }
        Ok(delay.min(CHECK_INTERVAL))
    }

    fn download(&mut self, context: &Context, containerd: &Containerd, entry: &Entry) {
        let count = self
            .failures
            .get(&key(entry))
            .map_or(0, |failure| failure.count);
        let sources = entry
            .nodes
            .iter()
            .filter_map(|node| Some((node, (context.route)(node)?)));
        let mut download = Download {
            containerd,
            staging: &context.staging,
            name: entry.name,
            image: &entry.digest,
            is_foreign: entry.is_foreign,
            sources: sources.collect(),
            // At first, the other nodes may not have their lists yet.
            uses_registry: count > 0,
            has_room: &|bytes| context.has_room(entry, bytes),
        };
        let application = entry.application;
        let image = entry.name;
        let reason = match download.run() {
            Ok(()) => return tracing::info!(application, image, "copied an image"),
            Err(_) if (context.is_outdated)() => return,
            Err(Unavailable::Failed(_)) if count + 1 < REPORTED_FAILURES => Unavailable::Copying,
            Err(reason) => reason,
        };
        let retry_at = boot_time() + RETRY.delay(count);
        self.failures.insert(
            key(entry),
            Failure {
                count: count + 1,
                reason,
                retry_at,
            },
        );
    }
}

impl Context<'_> {
    fn has_room(&self, entry: &Entry, bytes: u64) -> bool {
        let space = (self.space)();
        space.available >= entry.reserve(space).saturating_add(bytes)
    }
}
