//! Reads the files of processes that may exit at any time.

use std::path::Path;
use std::{fs, io};

use rustix::io::Errno;

use crate::error::{Error, Result};

/// Returns the text of `/proc/<pid>/<name>`, which is empty once the process has exited.
pub(super) fn read(pid: u32, name: &str) -> Result<String> {
    let path = format!("/proc/{pid}/{name}");
    let bytes = unless_exited(&path, fs::read(&path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the numeric names in a directory.
pub(super) fn numbers(path: &str) -> Result<Vec<u32>> {
    let list = || {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(path)? {
            numbers.extend(entry?.file_name().to_string_lossy().parse::<u32>());
        }
        Ok(numbers)
    };
    unless_exited(path, list())
}

/// Returns a thread that shows the process's descriptors and mappings. A main thread that has exited shows none, and neither
/// does a kernel thread.
pub(super) fn live_thread(pid: u32) -> Result<Option<u32>> {
    let is_live = |thread: &u32| {
        let program = fs::read_link(format!("/proc/{thread}/exe"));
        !program.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    if is_live(&pid) {
        return Ok(Some(pid));
    }
    let threads = numbers(&format!("/proc/{pid}/task"))?;
    Ok(threads
        .into_iter()
        .find(|thread| *thread != pid && is_live(thread)))
}

fn unless_exited<T: Default>(path: &str, result: io::Result<T>) -> Result<T> {
    result.or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOENT | Errno::SRCH | Errno::INVAL) => Ok(T::default()),
        _ => Err(Error::io("read", Path::new(path))(error)),
    })
}
