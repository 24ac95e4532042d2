//! An API client that writes ten times per second. It uses one `kubectl proxy`, because a process
//! per write would saturate the machine.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Node, ensure};
use serde_json::json;

use crate::check::wait_for;

/// Interval between writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a write. A failed write is not retried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client of one master's API.
pub struct Writer {
    proxy: Child,
    socket: PathBuf,
}

/// The writes that the API acknowledged.
pub struct Writes {
    /// Names of the created ConfigMaps.
    pub names: Vec<String>,
    /// The longest time without an acknowledged write.
    pub longest_gap: Duration,
}

impl Writer {
    /// Starts the proxy and waits until a first write succeeds.
    pub fn new(node: &Node) -> Result<Writer, String> {
        let socket = node.config.with_extension("api");
        let mut command = node.command(&["kubectl", "--config"]);
        command
            .arg(&node.config)
            .args(["proxy", "--unix-socket"])
            .arg(&socket)
            .stdout(Stdio::null())
            // It logs each request that fails.
            .stderr(Stdio::null());
        let proxy = node.home().space().spawn(&mut command);
        let proxy = proxy.map_err(|error| error.to_string())?;
        let writer = Writer { proxy, socket };
        writer.wait_for_write(&format!("first-by-{}-{}", node.name(), writer.proxy.id()))?;
        Ok(writer)
    }

    /// Waits until the API acknowledges a write.
    pub fn wait_for_write(&self, prefix: &str) -> Result<(), String> {
        let mut attempt = 0;
        wait_for(|| {
            // A write that timed out may still have created its object.
            attempt += 1;
            self.write(&format!("{prefix}-{attempt}"))
        })
    }

    /// Keeps writing while `action` runs. The object names start with `prefix`.
    pub fn during<T>(&self, prefix: &str, action: impl FnOnce() -> T) -> (T, Writes) {
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let writing = scope.spawn(|| self.write_until(&stop, prefix));
            // After a panic, the scope would wait for the writer forever.
            let result = catch_unwind(AssertUnwindSafe(action));
            stop.store(true, Ordering::Relaxed);
            let result = result.unwrap_or_else(|panic| resume_unwind(panic));
            (result, writing.join().expect("join the writer thread"))
        })
    }

    fn write_until(&self, stop: &AtomicBool, prefix: &str) -> Writes {
        let mut names = Vec::new();
        let mut longest_gap = Duration::ZERO;
        let mut last = Instant::now();
        let mut counter = 0;
        while !stop.load(Ordering::Relaxed) {
            let start = Instant::now();
            let name = format!("{prefix}-{counter}");
            counter += 1;
            if self.write(&name).is_ok() {
                names.push(name);
                longest_gap = longest_gap.max(last.elapsed());
                last = Instant::now();
            }
            thread::sleep(WRITE_INTERVAL.saturating_sub(start.elapsed()));
        }
        let longest_gap = longest_gap.max(last.elapsed());
        Writes { names, longest_gap }
    }

    /// Creates a ConfigMap. Returns `Ok` once the API acknowledges it.
    fn write(&self, name: &str) -> Result<(), String> {
        let body = json!({ "metadata": { "name": name } }).to_string();
        let request = || -> std::io::Result<String> {
            let mut api = UnixStream::connect(&self.socket)?;
            api.set_read_timeout(Some(WRITE_TIMEOUT))?;
            write!(
                api,
                "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                 Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )?;
            let mut response = [0; 64];
            let length = api.read(&mut response)?;
            Ok(String::from_utf8_lossy(&response[..length]).into_owned())
        };
        let response = request().map_err(|error| error.to_string())?;
        ensure(response.starts_with("HTTP/1.1 201"), response)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.proxy.kill();
        let _ = self.proxy.wait();
    }
}
