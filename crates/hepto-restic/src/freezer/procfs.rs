//! Reads the files of processes that may exit at any time.

use std::fs;
use std::path::PathBuf;

use rustix::io::Errno;

use crate::error::{Error, Result};

/// Returns the text of `/proc/<pid>/<name>`, which is empty once the process has exited.
pub(super) fn read(pid: u32, name: &str) -> Result<String> {
    let path = PathBuf::from(format!("/proc/{pid}/{name}"));
    match fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => match Errno::from_io_error(&error) {
            // Opening a zombie's mountinfo fails with EINVAL.
            Some(Errno::NOENT | Errno::SRCH | Errno::INVAL) => Ok(String::new()),
            _ => Err(Error::io("read", &path)(error)),
        },
    }
}
