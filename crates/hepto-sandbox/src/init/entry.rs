//! init's per-program state.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;

use super::super::log_rotation::LogFile;
use super::super::{Event, Program, Status};
use super::NOTIFY_DIR;

/// A program that was started and may have exited.
pub struct Entry {
    pub program: Program,
    /// Its PID in the sandbox.
    pub pid: i32,
    /// Set once it has been reaped.
    pub exit_status: Option<Status>,
    /// Its NOTIFY_SOCKET, while it is running.
    pub notify: Option<UnixDatagram>,
    /// The last value of each key received on that socket.
    pub notified: BTreeMap<String, String>,
}

/// The read end of a program's output pipe. Stays open while any child of the program holds the
/// write end.
pub struct Output {
    pub pipe: io::PipeReader,
    /// The destination log file.
    pub log: PathBuf,
}

impl Entry {
    /// Whether it has not been reaped yet.
    pub fn is_running(&self) -> bool {
        self.exit_status.is_none()
    }

    /// Returns the events that led to the current state.
    pub fn replay_events(&self) -> Vec<Event> {
        let id = || self.program.id.clone();
        let mut events = vec![Event::Spawned {
            id: id(),
            pid: self.pid,
        }];
        if !self.notified.is_empty() {
            let lines: Vec<_> = self
                .notified
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            events.push(Event::Notify {
                id: id(),
                text: lines.join("\n"),
            });
        }
        events.extend(self.exit_status.map(|status| Event::Exited {
            id: id(),
            pid: self.pid,
            status,
        }));
        events
    }
}

impl Output {
    /// Copies one chunk of output to the log. Returns false once all writers are gone.
    pub fn drain(&mut self, logs: &mut BTreeMap<PathBuf, LogFile>) -> bool {
        let mut buffer = [0; 64 * 1024];
        match self.pipe.read(&mut buffer) {
            Ok(0) => false,
            Ok(length) => {
                let log = logs
                    .entry(self.log.clone())
                    .or_insert_with(|| LogFile::open(&self.log));
                log.write(&buffer[..length]);
                true
            }
            Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        }
    }
}

/// Returns the path of a program's NOTIFY_SOCKET in the sandbox.
pub fn notify_path(id: &str) -> PathBuf {
    Path::new(NOTIFY_DIR).join(id)
}

/// Binds a program's NOTIFY_SOCKET, replacing a stale one.
pub fn notify_socket(id: &str) -> io::Result<UnixDatagram> {
    let path = notify_path(id);
    atomic_file::remove(&path)?;
    let socket = UnixDatagram::bind(&path)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
