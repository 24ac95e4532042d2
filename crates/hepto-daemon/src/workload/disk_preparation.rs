//! Prepares the disk space for pods before the sandbox starts. Moving a lot of data takes long, so
//! it runs in the background while the mesh and the control socket keep working.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_config::Config;
use hepto_sandbox as sandbox;
use hepto_sandbox::Error;
use hepto_sandbox::disk::{self, DiskSettings, Progress, VolumeMounts};
use hepto_status::format::bytes;
use tokio::sync::oneshot;

/// Delay before a retry. Each attempt has to measure all of the pods' data.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Progress of the preparation.
enum Stage {
    /// A sandbox can start or is running.
    Ready,
    Busy(Work),
    Failed(Error, Instant),
}

/// A detached thread that creates, checks or moves files. It can be interrupted at any point.
struct Work {
    progress: Arc<Progress>,
    done: oneshot::Receiver<Result<VolumeMounts, Error>>,
}

impl Drop for Work {
    fn drop(&mut self) {
        self.progress.cancel();
    }
}

/// The disk space for one node's pods.
pub struct Disk {
    settings: DiskSettings,
    run_directory: PathBuf,
    mounts: VolumeMounts,
    stage: Stage,
}

impl Disk {
    /// Creates the state without starting any work.
    pub fn new(config: &Config, run_directory: &Path) -> Self {
        Disk {
            settings: DiskSettings {
                directory: config.node_directory(),
                limit: config.limits.disk,
                volume_image: config.node.volume_image,
                bulk: config.bulk_directory(),
            },
            run_directory: run_directory.to_owned(),
            mounts: VolumeMounts::default(),
            stage: Stage::Ready,
        }
    }

    /// Starts preparing the disk for the next sandbox. A running sandbox keeps the disk that it was
    /// started with.
    pub fn prepare(&mut self) {
        let in_backoff =
            matches!(&self.stage, Stage::Failed(_, at) if at.elapsed() < RETRY_INTERVAL);
        if self.is_busy() || in_backoff {
            return;
        }
        if !self.settings.needs_preparation() {
            self.stage = Stage::Ready;
            return;
        }
        if sandbox::is_running(&self.run_directory) {
            self.mounts = VolumeMounts::of(&self.run_directory);
            self.stage = Stage::Ready;
            return;
        }
        let progress = Arc::new(Progress::default());
        let (sender, done) = oneshot::channel();
        let settings = self.settings.clone();
        let thread_progress = Arc::clone(&progress);
        let work = move || {
            // The receiver may have been dropped.
            let _ = sender.send(disk::prepare(&settings, &thread_progress));
        };
        let thread = std::thread::Builder::new()
            .name("hepto-disk".into())
            .spawn(work);
        self.stage = match thread {
            Ok(_) => Stage::Busy(Work { progress, done }),
            Err(error) => {
                let why = error.to_string();
                let what = "a thread".into();
                Stage::Failed(Error::Start { what, why }, Instant::now())
            }
        };
    }

    /// What the next sandbox mounts for the volumes.
    pub fn mounts(&self) -> &VolumeMounts {
        &self.mounts
    }

    /// Whether the preparation is in progress.
    pub fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Busy(_))
    }

    /// Waits for the preparation to finish, or forever if none is in progress. Cancel-safe.
    pub async fn done(&mut self) {
        let Stage::Busy(work) = &mut self.stage else {
            return std::future::pending().await;
        };
        let done = (&mut work.done).await.unwrap_or_else(|_| {
            Err(Error::Start {
                what: "the thread that prepares the pods' storage".into(),
                why: "it panicked".into(),
            })
        });
        self.stage = match done {
            Ok(mounts) => {
                self.mounts = mounts;
                Stage::Ready
            }
            Err(error) => Stage::Failed(error, Instant::now()),
        };
    }

    /// Checks that the preparation has not failed.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn check_ready(&self) -> Result<(), Error> {
        match &self.stage {
            Stage::Failed(error, _) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Describes the work in progress, for `status`.
    pub fn progress_text(&self) -> Option<String> {
        let Stage::Busy(work) = &self.stage else {
            return None;
        };
        let progress_text = match work.progress.bytes() {
            Some((done, all)) => format!(
                "moving pod data because the storage settings changed: {} of {}",
                bytes(done),
                bytes(all)
            ),
            None => "preparing the pods' storage".into(),
        };
        Some(progress_text)
    }
}
