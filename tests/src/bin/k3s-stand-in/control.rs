//! What goes wrong on purpose. `stand-in.control` in the data folder holds one word a line, with a program's digest after
//! it if only that program is meant: the name of the folder from which the node starts it. It is read again ten times a
//! second.
//!
//! | word | effect |
//! |---|---|
//! | `crash` | ends with 1, once: the word is struck out first |
//! | `crash-loop` | ends with 1 at every start |
//! | `old-etcd` | exits at every start like an etcd that is older than its data |
//! | `old-etcd-hangs` | logs the same and hangs, as the real k3s does |
//! | `hang` | answers nothing, and says no READY, while the word stands |
//! | `ignore-term` | does not end at SIGTERM |
//! | `leave-children` | starts a pod under a shim, which outlive k3s |

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::SigSet;

use crate::config::Config;

/// Set while `ignore-term` stands.
static STUBBORN: AtomicBool = AtomicBool::new(false);

/// The misbehaviour that is asked for.
#[derive(Debug, Clone)]
pub struct Control {
    hung: Arc<AtomicBool>,
}

impl Control {
    /// Reads the file, and goes on reading it.
    pub fn watch(config: &Config) -> anyhow::Result<Control> {
        let program = std::env::current_exe().context("the binary's own path")?;
        let digest = program.parent().and_then(Path::file_name);
        let digest = digest.unwrap_or_default().to_string_lossy().into_owned();
        let control = Control {
            hung: Arc::new(AtomicBool::new(false)),
        };
        let (watcher, data) = (control.clone(), config.data.clone());
        let mut children = false;
        watcher.obey(&data, &digest, &mut children)?;
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(Duration::from_millis(100));
                if let Err(error) = watcher.obey(&data, &digest, &mut children) {
                    eprintln!("control: {error:#}");
                }
            }
        });
        Ok(control)
    }

    /// Returns when `hang` does not stand.
    pub fn wait_while_hung(&self) {
        while self.hung.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn obey(&self, data: &Path, digest: &str, children: &mut bool) -> anyhow::Result<()> {
        let file = data.join("stand-in.control");
        let stands = |word: &str| line_of(&file, word, digest).is_some();
        if let Some(line) = line_of(&file, "crash", digest) {
            strike(&file, &line)?;
            die("crash: as told");
        }
        if stands("crash-loop") {
            die("crash-loop: as told");
        }
        if stands("old-etcd") {
            die("invalid downgrade; server version is lower than determined cluster version");
        }
        let is_rejected = stands("old-etcd-hangs");
        if is_rejected {
            eprintln!(
                "panic: invalid downgrade; server version is lower than determined cluster version"
            );
        }
        self.hung
            .store(stands("hang") || is_rejected, Ordering::Relaxed);
        STUBBORN.store(stands("ignore-term"), Ordering::Relaxed);
        if stands("leave-children") && !std::mem::replace(children, true) {
            crate::pod::start(data)?;
        }
        Ok(())
    }
}

/// Ends as k3s does: its last error, then more that is none.
fn die(why: &str) -> ! {
    eprintln!("time=\"2026-12-18T21:15:09Z\" level=fatal msg=\"starting kubernetes: {why}\"");
    eprintln!("I1218 21:15:09.000001       7 server.go:1] \"Shutting down\"");
    std::process::exit(1);
}

/// Ends the process at SIGTERM, unless told to ignore it.
pub fn supervise_signal(terminate: &SigSet) {
    while terminate.wait().is_ok() {
        if STUBBORN.load(Ordering::Relaxed) {
            eprintln!("SIGTERM: ignored, as told");
        } else {
            eprintln!("SIGTERM: ends");
            std::process::exit(0);
        }
    }
}

/// The line of `file` that asks the program of this digest for `word`.
fn line_of(file: &Path, word: &str, digest: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let asks = |line: &&str| {
        let mut words = line.split_whitespace();
        words.next() == Some(word) && words.next().is_none_or(|other| other == digest)
    };
    text.lines().find(asks).map(str::to_owned)
}

fn strike(file: &Path, line: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(file)?;
    let rest: String = text
        .lines()
        .filter(|other| *other != line)
        .flat_map(|other| [other, "\n"])
        .collect();
    std::fs::write(file, rest).with_context(|| format!("strike {line:?} out of {}", file.display()))
}
