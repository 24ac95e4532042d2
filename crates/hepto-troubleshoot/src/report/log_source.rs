//! Reads a local node's log from the journal or from rotated files.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hepto_config::paths::RunDirectory;
use hepto_control::state::RunRecord;
use hepto_daemon::services::logs::ReadLog;
use hepto_sandbox::LogFile;
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::log_lines::Lines;
use super::redact::{SecretLocations, Secrets};

/// Number of lines to include from the end of a log.
pub(super) const LOG_TAIL_LINES: u32 = 200;
/// Relative to the node's directory.
pub(super) const K3S_LOG: &str = "log/k3s.log";
const FOLLOW_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};
/// Keys may be created or rotated while a log is followed.
const SECRETS_MAX_AGE: Duration = Duration::from_secs(1);

/// Passes the requested lines to `output`, redacted. Following stops when stdout is closed.
pub fn read_log(
    node: &RunDirectory,
    request: &ReadLog,
    output: fn(&str) -> io::Result<()>,
) -> io::Result<()> {
    let record =
        RunRecord::read(&node.path).ok_or_else(|| io::Error::other("the node is not running"))?;
    let locations = SecretLocations::of(node, Some(&record.config));
    let mut secrets = Secrets::of(&locations);
    let mut loaded_at = Instant::now();
    let mut redact = |line: &str| {
        if loaded_at.elapsed() > SECRETS_MAX_AGE {
            secrets = Secrets::of(&locations);
            loaded_at = Instant::now();
        }
        output(&secrets.redact(line))
    };
    let mut lines = Lines::new(&mut redact);
    let count = request
        .lines
        .or(request.since.is_none().then_some(LOG_TAIL_LINES));
    let path = if request.k3s {
        record.directory.join(K3S_LOG)
    } else {
        hepto_daemon::log::copy::path(&node.path)
    };
    if request.k3s || path.exists() {
        lines.select(jiff::Timestamp::now(), request.since, count);
        return read_files(&path, request.follow, &mut lines);
    }
    let now = hepto_base::Timestamp::now().0;
    let mut journal = Command::new("journalctl");
    journal
        .args([
            "--no-pager",
            "--quiet",
            "--all",
            "--no-hostname",
            "--utc",
            "--output=short-iso",
        ])
        .arg(count.map_or("--lines=all".to_owned(), |count| format!("--lines={count}")))
        .args(
            request
                .since
                .map(|age| format!("--since=@{}", now.saturating_sub(age.as_secs()))),
        )
        .args(request.follow.then_some("--follow"))
        .args(journal_matches(node, Some(&record.config)));
    read_command(journal, &mut lines)
}

/// Returns journalctl matches for the node's own entries and for its unit's, which cover early
/// startup and exit. The unit is named after the config file. Matches in a group are ANDed, and `+`
/// ORs the groups (journalctl(1)).
pub(super) fn journal_matches(node: &RunDirectory, config: Option<&Path>) -> Vec<String> {
    let mut matches = vec![
        format!("CLUSTER={}", node.cluster),
        format!("NODE={}", node.node),
    ];
    if let Some(name) = config.and_then(Path::file_stem) {
        let unit = format!("hepto-node@{}.service", name.display());
        let own = format!("_SYSTEMD_UNIT={unit}");
        matches.extend(["+".to_owned(), own, "+".to_owned(), format!("UNIT={unit}")]);
    }
    matches
}

/// Returns the last lines of a rotated file, not yet redacted.
pub(super) fn tail(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    let mut append = |line: &str| {
        text.extend([line, "\n"]);
        Ok(())
    };
    let mut lines = Lines::new(&mut append);
    lines.select(jiff::Timestamp::now(), None, Some(LOG_TAIL_LINES));
    read_files(path, false, &mut lines)?;
    Ok(text)
}

/// journalctl exits by itself when its output is closed.
fn read_command(mut journal: Command, lines: &mut Lines) -> io::Result<()> {
    let spawned = journal.stdout(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| io::Error::other(format!("journalctl: {error}")))?;
    let copied = io::copy(&mut child.stdout.take().expect("it is piped"), lines);
    let status = child.wait()?;
    copied?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("journalctl: {status}")))
    }
}

fn read_files(path: &Path, follow: bool, lines: &mut Lines) -> io::Result<()> {
    // Open all first: the log may be rotated while they are read.
    let mut files = Vec::new();
    for path in LogFile::paths(path) {
        files.extend(open(&path)?);
    }
    for file in &mut files {
        io::copy(file, lines)?;
    }
    let mut current = files.into_iter().next_back().ok_or(ErrorKind::NotFound)?;
    lines.flush()?;
    let stdout = io::stdout();
    while follow
        && poll(
            &mut [PollFd::new(&stdout, PollFlags::empty())],
            Some(&FOLLOW_INTERVAL),
        )? == 0
    {
        let newest = open(path)?;
        io::copy(&mut current, lines)?;
        if let Some(newest) = newest
            && newest.metadata()?.ino() != current.metadata()?.ino()
        {
            current = newest;
        }
    }
    Ok(())
}

/// Opens a regular file. A pod with a host path could replace the log with a link or a FIFO.
fn open(path: &Path) -> io::Result<Option<File>> {
    match OpenOptions::new()
        .read(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(path)
    {
        Ok(file) => Ok(file.metadata()?.is_file().then_some(file)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_matches_cover_node_and_unit() {
        let node = RunDirectory::new("acides", "grumpy");
        assert_eq!(
            journal_matches(&node, None),
            ["CLUSTER=acides", "NODE=grumpy"]
        );
        let unit = "hepto-node@home.service";
        assert_eq!(
            journal_matches(&node, Some(Path::new("/etc/hepto/home.toml"))).join(" "),
            format!("CLUSTER=acides NODE=grumpy + _SYSTEMD_UNIT={unit} + UNIT={unit}")
        );
    }
}
