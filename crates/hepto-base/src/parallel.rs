//! Runs blocking probes concurrently.

use std::thread;

/// Calls `probe` for each item on its own thread, in the caller's network namespace. The results
/// keep the order of the items.
pub fn map<T: Sync, R: Send>(items: &[T], probe: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let probe = &probe;
        let threads: Vec<_> = items
            .iter()
            .map(|item| scope.spawn(move || probe(item)))
            .collect();
        let results = threads.into_iter().filter_map(|thread| thread.join().ok());
        results.collect()
    })
}
