//! Extracts the last error from k3s's log, to explain an exit or a failure to become ready.
//!
//! k3s and its components log in five formats: logrus (`time="…" level=fatal msg="…"`), klog
//! (`E1218 21:15:07.1 1 file.go:7] …`), zap (`{"level":"error",…}`), fatal errors of the Go
//! runtime, and plain text.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Limit for the tail that is read. A panic may list every goroutine.
const MAX_TAIL_BYTES: u64 = 1 << 20;
/// Longer errors are truncated.
const MAX_MESSAGE_CHARS: usize = 300;
/// Prefix of k3s's reason for shutting itself down, logged at error level (`SetupSignalContext` in
/// its pkg/signals). Later errors are only consequences.
const SHUTDOWN_PREFIX: &str = "Shutdown request received: \"";
/// Prefix of messages from the Go runtime.
const RUNTIME_PREFIX: &str = "runtime: ";

/// A position in a log file that may be rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    inode: u64,
    length: u64,
}

impl Position {
    /// Returns the current end of the log, or `None` if it does not exist.
    pub fn end(log: &Path) -> Option<Position> {
        let file = fs::metadata(log).ok()?;
        Some(Position {
            inode: file.ino(),
            length: file.len(),
        })
    }
}

/// Returns the last of the most severe errors logged after `since`.
pub fn last_error(log: &Path, since: Option<Position>) -> Option<String> {
    most_severe(&read_tail(log, since)?)
}

/// Returns whether k3s logged that the master rejects its node password. k3s logs this at info
/// level and retries forever.
pub fn has_password_rejected(log: &Path, since: Option<Position>) -> bool {
    read_tail(log, since).is_some_and(|text| text.contains("Node password rejected"))
}

/// Returns whether k3s logged a completed cluster reset (`Reset` in its pkg/etcd).
pub fn has_cluster_reset(log: &Path, since: Option<Position>) -> bool {
    read_tail(log, since).is_some_and(|text| text.contains("cluster membership has been reset"))
}

/// Returns whether k3s logged that its etcd is older than the data: by the cluster version
/// (`MustDetectDowngrade` in etcd's server/etcdserver/version) or by the storage version
/// (`schemaChangesForVersion` in server/storage/schema).
pub fn has_data_too_new(log: &Path, since: Option<Position>) -> bool {
    read_tail(log, since).is_some_and(|text| text.lines().any(is_data_too_new))
}

/// Like [`has_data_too_new`], for a single line.
pub fn is_data_too_new(line: &str) -> bool {
    line.contains("invalid downgrade; server version is lower")
        || line.contains("version \\\"3.") && line.contains("\\\" is not supported")
        || line.contains("version \"3.") && line.contains("\" is not supported")
}

/// Reads the log after `since`, limited to the last [`MAX_TAIL_BYTES`].
pub fn read_tail(log: &Path, since: Option<Position>) -> Option<String> {
    let mut file = File::open(log).ok()?;
    let now = Position::end(log)?;
    // If the log was rotated, all of its content is new.
    let since = since.filter(|since| since.inode == now.inode && since.length <= now.length);
    let begin = since.map_or(0, |since| since.length);
    file.seek(SeekFrom::Start(
        begin.max(now.length.saturating_sub(MAX_TAIL_BYTES)),
    ))
    .ok()?;
    let mut text = Vec::new();
    file.take(MAX_TAIL_BYTES).read_to_end(&mut text).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Severity of a log line, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// Text in no known format, mostly from before logging is set up.
    Plain,
    Error,
    /// An error that terminated the program.
    Fatal,
}

/// Returns the last of the most severe errors.
fn most_severe(text: &str) -> Option<String> {
    let mut found: Option<(Severity, String)> = None;
    // The previous line. Of consecutive Go runtime lines, keep the first, which names the cause.
    let mut previous = "";
    for line in text.lines() {
        if let Some((severity, mut message)) = parse_line(line)
            && found
                .as_ref()
                .is_none_or(|(highest, _)| severity >= *highest)
        {
            // "fatal error: newosproc" is not informative. The cause precedes it.
            if let (Some(_), Some(cause)) = (
                line.strip_prefix("fatal error: "),
                previous.strip_prefix(RUNTIME_PREFIX),
            ) {
                message = cause.to_owned();
            }
            found = Some((severity, message));
        }
        if !(line.starts_with(RUNTIME_PREFIX) && previous.starts_with(RUNTIME_PREFIX)) {
            previous = line;
        }
    }
    found
        .map(|(_, message)| shorten(&message))
        .filter(|message| !message.is_empty())
}

/// Extracts the error from a line, if it has one.
fn parse_line(line: &str) -> Option<(Severity, String)> {
    if let Some(rest) = line.strip_prefix("panic: ") {
        return Some((Severity::Fatal, format!("panic: {rest}")));
    }
    if let Some(rest) = line.strip_prefix("fatal error: ") {
        return Some((Severity::Fatal, rest.to_owned()));
    }
    if line.starts_with('{') {
        let entry: serde_json::Value = serde_json::from_str(line).ok()?;
        let severity = parse_level(entry["level"].as_str()?)?;
        let message = entry["msg"].as_str().unwrap_or_default();
        return Some((severity, with_error(message, entry["error"].as_str())));
    }
    if line.starts_with("time=") {
        let fields = fields(line);
        let value = |name: &str| {
            let mut fields = fields.iter();
            fields
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
        };
        let message = value("msg").unwrap_or_default();
        if let Some(reason) = message.strip_prefix(SHUTDOWN_PREFIX) {
            return Some((Severity::Fatal, unquoted(reason).0));
        }
        return Some((
            parse_level(value("level")?)?,
            with_error(message, value("error")),
        ));
    }
    if let Some((letter, rest)) = klog(line) {
        let severity = match letter {
            'E' => Severity::Error,
            'F' => Severity::Fatal,
            _ => return None,
        };
        // A structured entry starts with a quoted message, followed by the error field.
        let Some(quoted) = rest.strip_prefix('"') else {
            return Some((severity, rest.to_owned()));
        };
        let (message, rest) = unquoted(quoted);
        let fields = fields(rest);
        let error = fields.iter().find(|(key, _)| key == "err");
        return Some((
            severity,
            with_error(&message, error.map(|(_, value)| value.as_str())),
        ));
    }
    let contains_word = |word: &&str| line.to_lowercase().contains(*word);
    let is_stack = line.starts_with(char::is_whitespace) || line.starts_with("goroutine ");
    (!is_stack && ERROR_WORDS.iter().any(contains_word)).then(|| (Severity::Plain, line.to_owned()))
}

/// A plain-text line counts as an error if it contains one of these.
const ERROR_WORDS: [&str; 9] = [
    "error", "fail", "fatal", "broken", "cannot", "denied", "invalid", "unknown", "no such",
];

fn parse_level(level: &str) -> Option<Severity> {
    match level {
        "error" => Some(Severity::Error),
        "fatal" | "panic" | "dpanic" => Some(Severity::Fatal),
        _ => None,
    }
}

/// Returns the severity letter and the text of a klog line: `E1218 21:15:07.123456 1234
/// kubelet.go:123] text`.
fn klog(line: &str) -> Option<(char, &str)> {
    let (head, text) = line.split_once("] ")?;
    let mut chars = head.chars();
    let letter = chars.next().filter(|letter| "IWEF".contains(*letter))?;
    let date = chars.as_str().split(' ').next()?;
    let dated = date.len() == 4 && date.bytes().all(|byte| byte.is_ascii_digit());
    (dated && head.contains(".go:")).then_some((letter, text))
}

/// Parses space-separated `key=value` and `key="value"` pairs.
fn fields(mut text: &str) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    while let Some((key, rest)) = text.trim_start().split_once('=') {
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => unquoted(quoted),
            None => {
                let (value, rest) = rest.split_once(' ').unwrap_or((rest, ""));
                (value.to_owned(), rest)
            }
        };
        fields.push((key.to_owned(), value));
        text = rest;
    }
    fields
}

/// Returns the unescaped text before the closing quote, and the rest after it.
fn unquoted(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, letter)) = chars.next() {
        match letter {
            '"' => return (value, &text[at + 1..]),
            '\\' => value.extend(chars.next().map(|(_, letter)| match letter {
                'n' | 't' | 'r' => ' ',
                other => other,
            })),
            other => value.push(other),
        }
    }
    (value, "")
}

fn with_error(message: &str, error: Option<&str>) -> String {
    match error {
        Some(error) if message.is_empty() => error.to_owned(),
        Some(error) => format!("{message}: {error}"),
        None => message.to_owned(),
    }
}

/// Removes repeated parts and truncates. Wrapped Go errors often repeat the text at each level.
fn shorten(message: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in message.split(": ").map(str::trim) {
        if !part.is_empty() && !parts.contains(&part) {
            parts.push(part);
        }
    }
    let text = parts.join(": ");
    match text.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fatal_error_wins_over_later_errors() {
        for (text, expected) in [
            (
                "time=\"2026-12-18T21:15:07Z\" level=info msg=\"Starting k3s v1.36.3+k3s1 (abc)\"\n\
                 time=\"2026-12-18T21:15:08Z\" level=error msg=\"Sending HTTP 503 response\"\n\
                 time=\"2026-12-18T21:15:09Z\" level=fatal msg=\"starting kubernetes: preparing server: /var/lib/rancher/k3s/server/cred/passwd newer than datastore\"\n\
                 time=\"2026-12-18T21:15:09Z\" level=error msg=\"late\"\n",
                "starting kubernetes: preparing server: /var/lib/rancher/k3s/server/cred/passwd newer than datastore",
            ),
            (
                "E1218 21:15:07.123456    1234 server.go:310] \"Failed to run\" err=\"no \\\"cpu\\\"\" node=\"mars\"\n\
                 I1218 21:15:08.123456    1234 server.go:312] \"Going on\" err=\"x\"\n",
                "Failed to run: no \"cpu\"",
            ),
            (
                "Error: failed to parse kubelet flag: invalid argument \"many\" for \"--max-pods\" flag\n\
                 time=\"2026-12-22T13:20:47Z\" level=error msg=\"Shutdown request received: \\\"kubelet exited: failed to parse kubelet flag: invalid argument \\\\\\\"many\\\\\\\" for \\\\\\\"--max-pods\\\\\\\" flag\\\"\"\n\
                 time=\"2026-12-22T13:20:48Z\" level=error msg=\"Failed to migrate node-password secrets: context canceled\"\n",
                "kubelet exited: failed to parse kubelet flag: invalid argument \"many\" for \"--max-pods\" flag",
            ),
            (
                "F1218 21:15:07.123456    1234 controllermanager.go:1] error building controller context: timeout\n",
                "error building controller context: timeout",
            ),
            (
                "{\"level\":\"fatal\",\"ts\":\"2026\",\"caller\":\"x\",\"msg\":\"failed to purge\",\"error\":\"disk full\"}\n",
                "failed to purge: disk full",
            ),
            (
                "time=\"x\" level=error msg=\"before\"\npanic: runtime error: index out of range [3]\n\ngoroutine 1 [running]:\nmain.main()\n\t/go/main.go:7 +0x1\nexit status 2\n",
                "panic: runtime error: index out of range [3]",
            ),
            (
                "runtime: failed to create new OS thread (have 45 already; errno=11)\nruntime: may need to increase max user processes (ulimit -u)\nfatal error: newosproc\n\nruntime stack:\n",
                "failed to create new OS thread (have 45 already; errno=11)",
            ),
            (
                "time=\"x\" level=error msg=\"Failed to join: refused\" error=\"refused\"\n",
                "Failed to join: refused",
            ),
            (
                "/usr/local/bin/k3s: error while loading shared libraries: libx.so\n",
                "/usr/local/bin/k3s: error while loading shared libraries: libx.so",
            ),
        ] {
            assert_eq!(most_severe(text).as_deref(), Some(expected), "{text}");
        }
        for quiet in [
            "",
            "time=\"x\" level=info msg=\"Shutdown request received\"\ntime=\"x\" level=warning msg=\"error: none\"\n",
            "W1218 21:15:07.123456    1234 a.go:1] careful\n",
            "{\"level\":\"warn\",\"msg\":\"slow\"}\n{broken\n",
            "Flag --cloud-provider has been deprecated\nasked to end\n",
        ] {
            assert_eq!(most_severe(quiet), None, "{quiet}");
        }
    }

    #[test]
    fn long_error_is_truncated() {
        let message = most_severe(&format!("panic: {}", "ä".repeat(1000))).unwrap();
        assert_eq!(message.chars().count(), MAX_MESSAGE_CHARS + 1);
    }

    #[test]
    fn errors_before_position_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("k3s.log");
        assert_eq!((Position::end(&log), last_error(&log, None)), (None, None));
        fs::write(&log, "panic: one\n").unwrap();
        let position = Position::end(&log);
        assert_eq!(last_error(&log, None).as_deref(), Some("panic: one"));
        assert_eq!(last_error(&log, position), None);
        fs::write(&log, "panic: one\npanic: two\n").unwrap();
        assert_eq!(last_error(&log, position).as_deref(), Some("panic: two"));
        // After a rotation, the whole file is new.
        fs::rename(&log, dir.path().join("k3s.log.1")).unwrap();
        fs::write(&log, "panic: three\n").unwrap();
        assert_eq!(last_error(&log, position).as_deref(), Some("panic: three"));
    }
}
