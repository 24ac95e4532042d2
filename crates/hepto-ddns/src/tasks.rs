//! Short-lived threads for blocking work, so that an idle driver has no thread.

use std::sync::{Arc, Weak};
use std::thread;

/// Passes the result of a thread to its owner.
type Completion<O> = Box<dyn FnOnce(&mut O)>;

/// The running threads of an owner `O`. They start in the caller's network namespace.
pub struct Tasks<O> {
    name: &'static str,
    /// A thread holds the strong reference until it returns or panics.
    running: Vec<(Weak<()>, Completion<O>)>,
}

impl<O> Tasks<O> {
    /// `name` is the name of the threads.
    pub fn new(name: &'static str) -> Self {
        let running = Vec::new();
        Tasks { name, running }
    }

    /// Starts `work`. `finish` gets `None` if the thread did not start, or panicked.
    pub fn spawn<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
        finish: impl FnOnce(&mut O, Option<T>) + 'static,
    ) {
        let guard = Arc::new(());
        let alive = Arc::downgrade(&guard);
        let builder = thread::Builder::new().name(self.name.into());
        let thread = builder.spawn(move || {
            let _guard = guard;
            work()
        });
        let join = || thread.ok()?.join().ok();
        let completion = |owner: &mut O| finish(owner, join());
        self.running.push((alive, Box::new(completion)));
    }

    /// Removes a finished task. The caller applies the result to the owner.
    pub fn pop_finished(&mut self) -> Option<Completion<O>> {
        let mut tasks = self.running.iter();
        let index = tasks.position(|(alive, _)| alive.strong_count() == 0)?;
        Some(self.running.remove(index).1)
    }

    /// Whether all results were taken.
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }
}
