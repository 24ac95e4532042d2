//! Serves the requests for images, and runs the thread that keeps them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::StateFile;
use hepto_base::sync::lock;
use hepto_rpc::{Call, Reason, Rejection};
use hepto_volume::clock::boot_time;
use hepto_volume::model::image::{Resolved, Unavailable};
use hepto_volume::quantity::available_before_eviction;
use hepto_volume::sandbox::Sandbox;
use hepto_volume_images::blobs::{Blobs, architecture};
use hepto_volume_images::containerd::{Containerd, ROOT, blobs};
use hepto_volume_images::keeper::{Context, Keeper, REPORTED_FAILURES, Reports, reports};
use hepto_volume_images::plan::{Space, entries};
use hepto_volume_images::requests::{KeepImages, ReadBlob, Resolution, ResolveImages};
use hepto_volume_images::transfer;

use super::shared::Shared;

/// Between checks of the free space, and between retries while containerd is unavailable. The
/// kubelet checks its eviction thresholds as often.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Loads the stored lists, and starts the thread.
pub fn start(shared: &Arc<Shared>) -> io::Result<()> {
    let file = StateFile::<KeepImages>::new(shared.settings.state_directory().join("images.json"));
    let stored = file.load_or_default();
    lock(&shared.images).clone_from(&stored);
    shared.spawn(move |shared| run(shared, &file, stored))
}

fn sandbox(shared: &Shared) -> Option<Sandbox> {
    let known = shared.state().sandbox.clone();
    Sandbox::find(&shared.settings.run_directory, known)
}

pub fn keep(shared: &Shared, _: &mut Call, lists: KeepImages) -> Result<(), Rejection> {
    lock(&shared.images).replace(lists);
    shared.images_changed.wake();
    Ok(())
}

pub fn resolve(
    shared: &Shared,
    call: &mut Call,
    ResolveImages(wanted): ResolveImages,
) -> Result<Resolution, Rejection> {
    let is_cancelled = || call.cancel.is_cancelled();
    let find = |sandbox| Containerd::find(&shared.settings.run_directory, &sandbox, &is_cancelled);
    let Some(containerd) = sandbox(shared).and_then(find) else {
        return Ok(Resolution::default());
    };
    let names = containerd
        .names()
        .map_err(|error| Reason::Failed.with(error))?;
    let images = wanted
        .into_iter()
        .chain(containerd.pause.clone())
        .filter_map(|name| {
            let digest = names.get(&name)?.digest.clone();
            let architecture = architecture().into();
            Some((
                name,
                Resolved {
                    digest,
                    architecture,
                },
            ))
        });
    Ok(Resolution {
        images: images.collect(),
        pause: containerd.pause,
    })
}

pub fn read(shared: &Shared, call: &mut Call, request: ReadBlob) -> Result<(), hepto_rpc::Error> {
    if !lock(&shared.images).may_read(&call.peer, &request.image) {
        return Err(Reason::Denied
            .with("it does not keep that image for this node")
            .into());
    }
    let sandbox = sandbox(shared).ok_or_else(|| Reason::Failed.with("k3s is not running"))?;
    transfer::send(&blobs(&sandbox), &request, &mut call.connection)
}

fn space(shared: &Shared, sandbox: &Sandbox) -> io::Result<Space> {
    let disk = rustix::fs::statvfs(sandbox.host_path(ROOT.as_ref()))?;
    let [size, free] =
        [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let available = available_before_eviction(&shared.settings.eviction_thresholds, size, free);
    Ok(Space { size, available })
}

/// Drops the lists that no master sends any more, unless the node still has backups for them.
fn current_lists(shared: &Shared) -> KeepImages {
    let view = shared.view();
    let mut lists = lock(&shared.images);
    lists.applications.retain(|application, list| {
        let mut stored = view
            .report
            .volumes
            .values()
            .filter(|volume| volume.facts.repository.is_some());
        !list.nodes.is_empty()
            || stored.any(|volume| volume.assignment.volume.application() == *application)
    });
    lists.clone()
}

fn publish(shared: &Shared, reports: Reports) {
    shared.update(|state| state.node.facts.images = reports);
}

fn run(shared: &Shared, file: &StateFile<KeepImages>, mut stored: KeepImages) {
    let mut keeper = Keeper::default();
    let mut inputs = None;
    let mut due = Duration::ZERO;
    let mut failures = 0;
    // Set until the last pin has been removed.
    let mut is_in_use = file.path().exists();
    while !shared.is_stopping() {
        let lists = current_lists(shared);
        is_in_use |= !lists.applications.is_empty();
        if !is_in_use {
            shared.images_changed.wait(&[], None);
            continue;
        }
        // A failure is harmless: the leader sends the lists again after a restart.
        if lists != stored && file.save(&lists).is_ok() {
            stored.clone_from(&lists);
        }
        let sandbox = sandbox(shared);
        let level = sandbox
            .as_ref()
            .and_then(|sandbox| space(shared, sandbox).ok())
            .map(Space::level);
        let current = Some((lists.clone(), level));
        if inputs != current {
            inputs = current;
            due = Duration::ZERO;
            keeper.reset_backoff();
        }
        if boot_time() >= due {
            let result = reconcile(shared, sandbox, &mut keeper, &lists);
            failures = if result.is_ok() { 0 } else { failures + 1 };
            due = boot_time() + *result.as_ref().unwrap_or(&POLL_INTERVAL);
            match result {
                Ok(_) if lists.applications.is_empty() => is_in_use = file.remove().is_err(),
                Err(error) if failures >= REPORTED_FAILURES => {
                    let entries = entries(&lists, None);
                    let reason = Unavailable::from(error);
                    let unavailable: Vec<_> = entries
                        .iter()
                        .map(|entry| (entry, reason.clone()))
                        .collect();
                    publish(shared, reports(&lists, &unavailable));
                }
                _ => {}
            }
        }
        shared.images_changed.wait(
            &[],
            Some(due.saturating_sub(boot_time()).min(POLL_INTERVAL)),
        );
    }
}

fn reconcile(
    shared: &Shared,
    sandbox: Option<Sandbox>,
    keeper: &mut Keeper,
    lists: &KeepImages,
) -> io::Result<Duration> {
    let settings = &shared.settings;
    let is_stopping = || shared.is_stopping();
    let not_running = || io::Error::other("k3s's containerd is not running");
    let sandbox = sandbox.ok_or_else(not_running)?;
    let containerd = Containerd::find(&settings.run_directory, &sandbox, &is_stopping)
        .ok_or_else(not_running)?;
    let initial = space(shared, &sandbox)?;
    let context = Context {
        containerd,
        staging: Blobs(settings.work_directory(&sandbox, "images")),
        space: &|| space(shared, &sandbox).unwrap_or(initial),
        route: &|node| {
            shared
                .requests
                .members()
                .route(node)
                .ok()
                .filter(|route| route.source != route.target)
        },
        publish: &|reports| publish(shared, reports),
        is_outdated: &|| is_stopping() || *lock(&shared.images) != *lists,
    };
    keeper.reconcile(&context, lists)
}
