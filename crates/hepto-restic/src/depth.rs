//! The limit on nested directories, and the resources that it takes.

use std::{io, panic, thread};

use rustix::process::{Resource, getrlimit, setrlimit};

/// The deepest nesting of directories in a snapshot, counting the volume's root.
pub const MAX_DEPTH: usize = 1024;
/// Several times what an unoptimized build needs. Only the pages that are used cost memory.
const STACK_BYTES_PER_LEVEL: usize = 32 << 10;

/// Runs a capture or a restore with enough stack and file descriptors for [`MAX_DEPTH`] levels.
///
/// It raises the process's soft limit on open files to the hard one.
pub fn with_depth_resources<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Only a deep tree needs this, and its error then names the cause.
    let _ = setrlimit(Resource::Nofile, limit);
    thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(MAX_DEPTH * STACK_BYTES_PER_LEVEL);
        let result = builder.spawn_scoped(scope, work)?.join();
        Ok(result.unwrap_or_else(|payload| panic::resume_unwind(payload)))
    })
}
