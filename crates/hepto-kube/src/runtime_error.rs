//! Classifies containerd's errors about pod sandboxes and image pulls.
//!
//! The CRI has no error codes for these, so the rules match text. A node and a master describe one
//! failure in the same words, by which `cluster status` groups their problems.

use hepto_base::plain_text;
use hepto_diagnostic::{Text, text};

const MAX_EXCERPT_CHARS: usize = 300;
/// The length of a sandbox's ID, in hexadecimal digits.
const ID_CHARS: usize = 64;

/// The reason why an image cannot be pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullError {
    /// The registry responds with 429.
    RateLimited,
    /// The lookup of the registry's name fails.
    Unresolved,
    /// The registry's certificate fails verification.
    Untrusted,
    /// The connection fails or times out.
    Unreachable,
    /// The registry responds with 401 or 403.
    Denied,
    /// The registry responds with 404.
    NotFound,
    /// The image does not fit on the disk.
    DiskFull,
    /// Any other error.
    Other,
}

impl PullError {
    /// The first match wins: the error of a failed lookup also contains "dial tcp".
    const PATTERNS: [(&str, PullError); 12] = [
        ("Too Many Requests", PullError::RateLimited),
        ("toomanyrequests", PullError::RateLimited),
        ("no space left on device", PullError::DiskFull),
        (": lookup ", PullError::Unresolved),
        ("x509: ", PullError::Untrusted),
        ("dial tcp", PullError::Unreachable),
        ("read tcp", PullError::Unreachable),
        ("failed to do request", PullError::Unreachable),
        ("pull access denied", PullError::Denied),
        ("401 Unauthorized", PullError::Denied),
        ("403 Forbidden", PullError::Denied),
        (": not found", PullError::NotFound),
    ];

    /// Classifies an error message that contains containerd's.
    pub fn parse(message: &str) -> PullError {
        let mut patterns = PullError::PATTERNS.into_iter();
        let found = patterns.find(|(pattern, _)| message.contains(pattern));
        found.map_or(PullError::Other, |(_, error)| error)
    }

    /// Describes it, without any text from the registry.
    pub fn text(self) -> Text {
        match self {
            PullError::RateLimited => text!(registry_rate_limited),
            PullError::Unresolved => text!(registry_unresolved),
            PullError::Untrusted => text!(registry_untrusted),
            PullError::Unreachable => text!(registry_unreachable),
            PullError::Denied => text!(registry_denied),
            PullError::NotFound => text!(registry_not_found),
            PullError::DiskFull => text!(registry_disk_full),
            PullError::Other => text!(registry_other),
        }
    }
}

/// The reason why `RunPodSandbox` has failed (see containerd's internal/cri/server/sandbox_run.go).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SandboxError {
    /// The pause image cannot be pulled.
    Image {
        /// Its name.
        image: String,
        /// The cause.
        reason: PullError,
    },
    /// The CNI plugin of this name is not installed.
    MissingPlugin(String),
    /// CNI is not configured yet, or a plugin fails.
    Network,
    /// Any other error, such as one of runc or the snapshotter.
    Runtime,
}

impl SandboxError {
    /// Classifies an error message that contains containerd's.
    pub fn parse(message: &str) -> SandboxError {
        if let Some(image) = quoted_name(message, "failed to pull image \"") {
            let reason = PullError::parse(message);
            SandboxError::Image { image, reason }
        } else if let Some(plugin) = quoted_name(message, "failed to find plugin \"") {
            SandboxError::MissingPlugin(plugin)
        } else if message.contains("failed to setup network for sandbox") {
            SandboxError::Network
        } else {
            SandboxError::Runtime
        }
    }

    /// Describes it in words that are the same for each attempt.
    pub fn text(&self) -> Text {
        match self {
            SandboxError::Image { image, reason } => {
                text!(pod_sandbox_image, image, reason = reason.text())
            }
            SandboxError::MissingPlugin(plugin) => text!(pod_sandbox_plugin, plugin),
            SandboxError::Network => text!(pod_sandbox_network),
            SandboxError::Runtime => text!(pod_sandbox_runtime),
        }
    }
}

/// Restricts the name of an image or a plugin to the characters that are valid in it.
pub fn sanitize_name(name: &str) -> String {
    let is_allowed = |letter: &char| letter.is_ascii_alphanumeric() || "-._/:@".contains(*letter);
    name.chars().filter(is_allowed).take(255).collect()
}

fn quoted_name(message: &str, prefix: &str) -> Option<String> {
    let (_, rest) = message.split_once(prefix)?;
    let (name, _) = rest.split_once('"')?;
    Some(sanitize_name(name))
}

/// Returns the end of an error message, where Go puts the root cause, for every member to read.
///
/// It omits the queries of URLs, which may be signed, and IDs, which change with each attempt.
pub fn excerpt(message: &str) -> String {
    let description = message
        .split_once(" desc = ")
        .map_or(message, |(_, rest)| rest);
    // The status page would show text between backticks as a command.
    let description = plain_text(description).replace('`', "'");
    let words: Vec<String> = description.split_whitespace().map(redact).collect();
    let text = words.join(" ");
    match text.char_indices().nth_back(MAX_EXCERPT_CHARS) {
        Some((index, last)) => format!("...{}", &text[index + last.len_utf8()..]),
        None => text,
    }
}

fn redact(word: &str) -> String {
    let word = match word.split_once('?') {
        Some((url, _query)) if url.contains("://") => url,
        _ => word,
    };
    let mut runs = word.split(|letter: char| !letter.is_ascii_hexdigit());
    match runs.find(|run| run.len() == ID_CHARS) {
        Some(id) => word.replace(id, "ID"),
        None => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = "rancher/mirrored-pause:3.6";

    #[test]
    fn pull_errors_are_classified() {
        let request = "failed to do request: Head \"https://registry.test/v2/pause\"";
        let status = "unexpected status from HEAD request to https://registry.test/v2/pause";
        for (prefix, cause, reason) in [
            (status, "429 Too Many Requests", PullError::RateLimited),
            (status, "403 Forbidden", PullError::Denied),
            (status, "503 Service Unavailable", PullError::Other),
            (
                request,
                "dial tcp: lookup registry.test: no such host",
                PullError::Unresolved,
            ),
            (
                request,
                "dial tcp 192.0.2.1:429: i/o timeout",
                PullError::Unreachable,
            ),
            (
                request,
                "net/http: TLS handshake timeout",
                PullError::Unreachable,
            ),
            (
                request,
                "tls: x509: certificate has expired",
                PullError::Untrusted,
            ),
            (IMAGE, "not found", PullError::NotFound),
            (
                "write /var/lib/x",
                "no space left on device",
                PullError::DiskFull,
            ),
        ] {
            let message = format!("failed to pull image \"{IMAGE}\": {prefix}: {cause}");
            let image = IMAGE.to_owned();
            let expected = SandboxError::Image { image, reason };
            assert_eq!(SandboxError::parse(&message), expected, "{message}");
        }
    }

    #[test]
    fn network_and_runtime_errors_are_classified() {
        let network = |cause| format!("failed to setup network for sandbox \"1\": {cause}");
        let missing = network("failed to find plugin \"flannel\" in path [/opt/cni/bin]");
        let plugin = SandboxError::MissingPlugin("flannel".into());
        assert_eq!(SandboxError::parse(&missing), plugin);
        let early = network("cni plugin not initialized");
        assert_eq!(SandboxError::parse(&early), SandboxError::Network);
        let runc = "failed to create shim task: exec: \"runc\": executable file not found";
        assert_eq!(SandboxError::parse(runc), SandboxError::Runtime);
    }

    #[test]
    fn excerpt_omits_ids_queries_and_control_characters() {
        let id = "3f".repeat(32);
        let message = format!(
            "rpc error: code = Unknown desc = sandbox \"{id}\": Get https://cdn.test/a?token=x `b`\x1b"
        );
        let excerpt = excerpt(&message);
        let expected = "sandbox \"ID\": Get https://cdn.test/a 'b'";
        assert!(excerpt.starts_with(expected), "{excerpt}");
        assert!(!excerpt.contains('\x1b'));
    }

    #[test]
    fn long_excerpt_keeps_the_root_cause() {
        let excerpt = excerpt(&format!("{}: exec format error", "é".repeat(1000)));
        assert!(excerpt.ends_with("é: exec format error"));
        assert_eq!(excerpt.chars().count(), MAX_EXCERPT_CHARS + "...".len());
    }
}
