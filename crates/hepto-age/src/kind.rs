//! Recognizes age keys that snapshots do not support, so that errors can name them.
//!
//! In Bech32 the last `1` ends the prefix: `age1…` is an X25519 key, and `age1pq1…` is not.

use std::fmt;

/// A kind of key other than X25519.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// `age1pq1…`, `AGE-SECRET-KEY-PQ-1…`.
    PostQuantum,
    /// `age1yubikey1…`, `AGE-PLUGIN-YUBIKEY-1…`: held by a plugin, often in hardware.
    Plugin(String),
    /// `ssh-ed25519 …`, or an OpenSSH private key file.
    Ssh,
    /// A passphrase-protected key file.
    Encrypted,
}

impl Kind {
    /// Classifies a public key or a line of a key file. Returns `None` for X25519 keys and for
    /// other text.
    pub fn of(text: &str) -> Option<Kind> {
        let text = text.trim().to_ascii_lowercase();
        if text.starts_with("ssh-") || text.starts_with("-----begin openssh") {
            return Some(Kind::Ssh);
        }
        if text.starts_with("-----begin age encrypted") || text.starts_with(super::MAGIC) {
            return Some(Kind::Encrypted);
        }
        if text.len() == X25519_RECIPIENT_LEN {
            return None;
        }
        let (kind, _) = text.rsplit_once('1')?;
        let plugin = kind
            .strip_prefix("age-plugin-")
            .map(|name| name.trim_end_matches('-'));
        match plugin.or_else(|| kind.strip_prefix("age1")) {
            Some("pq") => Some(Kind::PostQuantum),
            Some(name) if !name.is_empty() => Some(Kind::Plugin(name.to_owned())),
            _ => (kind == "age-secret-key-pq-").then_some(Kind::PostQuantum),
        }
    }
}

/// Length of an X25519 public key. Text of this length with an extra `1` is a mistyped key, not a
/// plugin's.
const X25519_RECIPIENT_LEN: usize = 62;

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::PostQuantum => f.write_str("a post-quantum key of age"),
            Kind::Plugin(name) => write!(f, "a key of age's plugin {name}"),
            Kind::Ssh => f.write_str("an SSH key"),
            Kind::Encrypted => f.write_str("itself encrypted with a passphrase"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_kinds_are_recognized() {
        for (text, kind) in [
            ("age1pq1zyxw", Some("a post-quantum key of age")),
            ("AGE-SECRET-KEY-PQ-1QQQ", Some("a post-quantum key of age")),
            ("age1yubikey1qwerty", Some("a key of age's plugin yubikey")),
            (
                "AGE-PLUGIN-YUBIKEY-1QWERTY",
                Some("a key of age's plugin yubikey"),
            ),
            ("AGE-PLUGIN-SE-1QWERTY", Some("a key of age's plugin se")),
            ("ssh-ed25519 AAAAC3 me@home", Some("an SSH key")),
            ("-----BEGIN OPENSSH PRIVATE KEY-----", Some("an SSH key")),
            (
                "-----BEGIN AGE ENCRYPTED FILE-----",
                Some("itself encrypted with a passphrase"),
            ),
            (
                "age17sxl87p0mhn8ckv5nay6pwgczpu9385zjjuravwmpeat29j5wyfq06m4dd",
                None,
            ),
            (
                "age17sxl87p0mhn8ckv5nay6pwgczpu9385zjjuravwmpeat29j5wyfq061m4d",
                None,
            ),
            ("AGE-SECRET-KEY-1FEZKUM7VT0H3N7P4HU904YTM9", None),
            ("nonsense", None),
            ("", None),
        ] {
            let actual = Kind::of(text).map(|kind| kind.to_string());
            assert_eq!(actual.as_deref(), kind, "{text}");
        }
    }
}
