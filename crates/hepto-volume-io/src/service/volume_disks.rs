//! Observes the health and the free space of the disks that hold this node's claims.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Code, Diagnostic, Role};
use hepto_sandbox::disk::{BulkMount, VolumeMounts, is_placeholder};
use hepto_volume::model::{DiskFailure, Facts, Space};
use hepto_volume::quantity::available_before_eviction;
use hepto_volume::sandbox::Sandbox;

use super::disk_health::{HOST, Mounts, resolve, write_error};
use super::settings::Settings;

/// Updates the facts. Without a sandbox, what only it can show stays as it was.
pub fn observe(settings: &Settings, sandbox: Option<&Sandbox>, facts: &mut Facts) {
    let state_failure = host_failure(&settings.node_directory).map(|failure| DiskFailure {
        holds_state: true,
        holds_only_datastore: settings.masters == std::slice::from_ref(&settings.name),
        ..failure
    });
    let failures = &mut facts.disk_failures;
    let Some(sandbox) = sandbox else {
        failures.main = state_failure.or(failures.main.take().filter(|main| !main.holds_state));
        return;
    };
    let mounts = VolumeMounts::of(&settings.run_directory);
    let main = Mounted {
        sandbox,
        directory: settings.volumes.clone(),
        image: mounts.image,
    };
    let bulk = Mounted {
        sandbox,
        directory: settings.bulk_volumes(),
        image: match mounts.bulk {
            Some(BulkMount::Image(image)) => Some(image),
            _ => None,
        },
    };
    failures.main = state_failure.or_else(|| main.failure(&settings.node_directory));
    failures.bulk = match &settings.bulk_storage {
        storage if failures.main.is_some() => storage.as_deref().and_then(host_failure),
        storage if is_placeholder(&bulk.path()) => Some(DiskFailure {
            disk: storage
                .as_ref()
                .unwrap_or(&bulk.directory)
                .display()
                .to_string(),
            ..DiskFailure::default()
        }),
        // An image would fail only at its next write.
        Some(storage) => host_failure(storage).or_else(|| bulk.failure(storage)),
        None => None,
    };
    facts.space = main.space(settings.disk_limit).map(
        |Space {
             available,
             capacity,
         }| Space {
            available: available_before_eviction(
                &settings.eviction_thresholds,
                capacity,
                available,
            ),
            capacity,
        },
    );
    // The kubelet does not watch the bulk disk.
    let is_separate = bulk.device().is_some() && bulk.device() != main.device();
    facts.bulk_space = if is_separate { bulk.space(None) } else { None };
}

fn host_failure(directory: &Path) -> Option<DiskFailure> {
    let directory = resolve(directory);
    Some(DiskFailure {
        error: Some(write_error(Path::new(HOST), &directory)?.to_string()),
        disk: Mounts::of_host().describe(&directory),
        ..DiskFailure::default()
    })
}

/// A directory with volumes, as the pods see it.
struct Mounted<'a> {
    sandbox: &'a Sandbox,
    directory: PathBuf,
    /// The image that is mounted there.
    image: Option<PathBuf>,
}

impl Mounted<'_> {
    fn path(&self) -> PathBuf {
        self.sandbox.host_path(&self.directory)
    }

    fn device(&self) -> Option<u64> {
        Some(self.path().metadata().ok()?.dev())
    }

    /// `storage` is the directory on the host that has the volumes.
    fn failure(&self, storage: &Path) -> Option<DiskFailure> {
        let error = write_error(&self.sandbox.init, &self.directory)?;
        Some(DiskFailure {
            disk: self
                .image
                .as_deref()
                .unwrap_or(storage)
                .display()
                .to_string(),
            is_image: self.image.is_some(),
            error: Some(error.to_string()),
            ..DiskFailure::default()
        })
    }

    fn space(&self, limit: Option<u64>) -> Option<Space> {
        // local-path creates its directory with the first volume.
        let mut space = self.path().ancestors().take(2).find_map(measure)?;
        // An image never shrinks, and reserves are percentages of the capacity.
        let host = self
            .image
            .as_deref()
            .and_then(measure)
            .map(|host| host.capacity);
        space.capacity = host.into_iter().chain(limit).fold(space.capacity, u64::min);
        Some(space)
    }
}

fn measure(path: &Path) -> Option<Space> {
    let disk = rustix::fs::statvfs(path).ok()?;
    Some(Space {
        available: disk.f_bavail.saturating_mul(disk.f_frsize),
        capacity: disk.f_blocks.saturating_mul(disk.f_frsize),
    })
}

/// Removes the failed writes from a node's problems, if one of them reports its failed disk.
pub fn drop_errors_of_failed_disk(node: &str, problems: &mut Vec<Diagnostic>) {
    let is_cause = |problem: &Diagnostic| problem.code() == Code::E_VOLUME_DISK;
    // A master also lists the disks of other nodes.
    let is_own = |problem: &Diagnostic| {
        let details = problem.details();
        details.name(Role::Node) == Some(node) && !details.is_variant("unmounted")
    };
    if problems
        .iter()
        .any(|problem| is_cause(problem) && is_own(problem))
    {
        // The backup disk may be another one.
        problems.retain(|problem| {
            is_cause(problem) || problem.code() == Code::W_BACKUP_DISK || !problem.has_disk_error()
        });
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::diagnostic;
    use hepto_volume::core::disk_failure;
    use hepto_volume::model::Report;
    use rustix::io::Errno;

    use super::*;

    fn write_error(error: Errno) -> Diagnostic {
        diagnostic!(E_BACKUP_STATE::write, path = "state.json", error)
    }

    #[test]
    fn only_a_full_disk_gets_the_advice_to_free_space() {
        let advises = |error| write_error(error).fix_or_default().contains("space");
        assert_eq!(
            [Errno::NOSPC, Errno::ROFS, Errno::IO].map(advises),
            [true, false, false]
        );
    }

    #[test]
    fn failed_disk_hides_only_the_write_errors_of_its_own_node() {
        let mut report = Report::default();
        report.disk_failures.main.get_or_insert_default().error = Some(Errno::IO.to_string());
        let mut problems = disk_failure::problems("venus", &report);
        problems.extend([Errno::NOSPC, Errno::ROFS].map(write_error));
        let all = problems.clone();
        drop_errors_of_failed_disk("mars", &mut problems);
        assert_eq!(problems, all);
        drop_errors_of_failed_disk("venus", &mut problems);
        assert_eq!(problems, all[..2]);
    }
}
