//! Shrinks a master's datastore after compaction has freed most of it.

use std::io;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use hepto_k3s::defragmentation;
use hepto_net::Netns;
use hepto_service::{Context, Service, View};

const INTERVAL: Duration = Duration::from_secs(60);
/// A failed attempt may have written as much as the live data.
const RETRY_DELAY: Duration = Duration::from_secs(3600);

/// The service.
pub struct Defragmenter {
    directory: PathBuf,
    netns: Netns,
    running: Option<JoinHandle<io::Result<()>>>,
    not_before: Instant,
}

impl Defragmenter {
    /// Returns `None` on an agent.
    pub fn new(context: &Context) -> Option<Self> {
        context.config.is_master().then(|| Defragmenter {
            directory: context.config.node_directory(),
            netns: context.netns.clone(),
            running: None,
            not_before: Instant::now(),
        })
    }

    fn start(&mut self) -> io::Result<()> {
        let directory = self.directory.clone();
        let netns = self.netns.clone();
        let work = move || {
            netns.enter()?;
            if let Some(before) = defragmentation::run(&directory)? {
                tracing::info!(
                    before.total_bytes,
                    before.live_bytes,
                    "defragmented the datastore"
                );
            }
            Ok(())
        };
        let thread = thread::Builder::new().name("hepto-defrag".into());
        self.running = Some(thread.spawn(work)?);
        Ok(())
    }

    fn poll(&mut self, is_k3s_ready: bool) -> io::Result<()> {
        if let Some(thread) = self.running.take_if(|thread| thread.is_finished()) {
            let result = thread.join();
            result.map_err(|_| io::Error::other("the thread has panicked"))??;
        }
        if is_k3s_ready && self.running.is_none() && Instant::now() >= self.not_before {
            self.start()?;
        }
        Ok(())
    }
}

impl Service for Defragmenter {
    fn name(&self) -> &'static str {
        "defragmenter"
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }

    fn tick(&mut self, view: &View) {
        if let Err(error) = self.poll(view.is_k3s_ready) {
            // The datastore only keeps its size, and k3s shrinks it at its next start.
            tracing::info!(%error, "cannot defragment the datastore; retrying in an hour");
            self.not_before = Instant::now() + RETRY_DELAY;
        }
    }
}
