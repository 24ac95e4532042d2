//! k3s releases: exact versions, asset names and published checksums.

use std::path::PathBuf;
use std::str::FromStr;

use derive_more::Display;
use hepto_diagnostic::text;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// Base URL of the official k3s releases.
pub const DEFAULT_MIRROR: &str = "https://github.com/k3s-io/k3s/releases/download";

/// Whether the rest of a URL, after its scheme, is a host, port and path without credentials, query or fragment.
pub fn is_plain_location(rest: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_graphic() && !b"@?#\"\\<>^`{|}".contains(&byte);
    !rest.is_empty() && !rest.starts_with(['/', ':']) && rest.bytes().all(plain)
}

/// An exact version, such as `v1.36.2+k3s1`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Version(String);

/// Error for text that is not an exact version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseVersionError {
    /// The text names a release channel or a minor version.
    #[error("{}", text!(k3s_version_is_channel, version = .0))]
    Channel(String),
    /// The text is malformed.
    #[error("{}", text!(k3s_version_invalid, version = .0))]
    Invalid(String),
}

/// Release channels, which point to a different version every few weeks.
const CHANNELS: [&str; 4] = ["latest", "stable", "testing", "lts"];

impl FromStr for Version {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let series = text.strip_prefix('v').unwrap_or(text);
        let is_series = series.split('.').count() == 2
            && series.bytes().all(|b| b == b'.' || b.is_ascii_digit());
        if CHANNELS.contains(&text.to_lowercase().as_str()) || is_series {
            return Err(ParseVersionError::Channel(text.to_owned()));
        }
        if is_exact(text) {
            Ok(Version(text.to_owned()))
        } else {
            Err(ParseVersionError::Invalid(text.to_owned()))
        }
    }
}

/// Accepts `vMAJOR.MINOR.PATCH[-PRE]+k3sN`, without characters that could alter a URL or a path.
fn is_exact(text: &str) -> bool {
    let number = |text: &str| {
        (1..=6).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
    };
    let parts = || {
        let (kubernetes, build) = text.strip_prefix('v')?.split_once("+k3s")?;
        let (base, pre) = match kubernetes.split_once('-') {
            Some((base, pre)) => (base, Some(pre)),
            None => (kubernetes, None),
        };
        let pre_is_valid = pre.is_none_or(|pre| {
            (1..=20).contains(&pre.len()) && pre.bytes().all(|byte| byte.is_ascii_alphanumeric())
        });
        Some(
            base.split('.').count() == 3
                && base.split('.').all(number)
                && number(build)
                && pre_is_valid,
        )
    };
    parts().unwrap_or(false)
}

impl TryFrom<String> for Version {
    type Error = ParseVersionError;

    fn try_from(text: String) -> Result<Self, ParseVersionError> {
        text.parse()
    }
}

/// File names of a release for one CPU architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assets {
    /// The k3s binary.
    pub program: &'static str,
    /// The archive of k3s's own container images.
    pub images: &'static str,
    /// Checksums of both, in sha256sum(1) format.
    pub checksums: &'static str,
}

impl Assets {
    /// Returns the assets for this machine, or `None` if no 64-bit k3s is known for it.
    pub fn current() -> Option<Assets> {
        Assets::of(std::env::consts::ARCH)
    }

    fn of(architecture: &str) -> Option<Assets> {
        match architecture {
            "x86_64" => Some(Assets {
                program: "k3s",
                images: "k3s-airgap-images-amd64.tar.zst",
                checksums: "sha256sum-amd64.txt",
            }),
            "aarch64" => Some(Assets {
                program: "k3s-arm64",
                images: "k3s-airgap-images-arm64.tar.zst",
                checksums: "sha256sum-arm64.txt",
            }),
            _ => None,
        }
    }
}

/// An exact release and the settings for verifying its download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// Git tag of the release.
    pub version: Version,
    /// Required digest of the binary. Without it, the published checksum is trusted on first use.
    pub pin: Option<Digest>,
    /// Base URL of the releases: `https://…`, without a trailing slash.
    pub mirror: String,
    /// PEM file with the mirror's CA. Defaults to the system's CAs.
    pub ca_file: Option<PathBuf>,
}

impl Release {
    /// Returns the URL of an asset. The plus sign is escaped, because some servers read it as a
    /// space.
    pub fn url(&self, file: &str) -> String {
        let version = self.version.0.replace('+', "%2B");
        format!("{}/{version}/{file}", self.mirror)
    }
}

/// Finds the digest of `file` in sha256sum(1) output.
pub fn checksum(text: &str, file: &str) -> Option<Digest> {
    text.lines().find_map(|line| {
        let (digest, name) = line.trim().split_once(char::is_whitespace)?;
        // An asterisk marks binary mode.
        let name = name.trim_start().trim_start_matches('*');
        if name != file {
            return None;
        }
        digest.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_versions_parse() {
        for valid in ["v1.33.4+k3s1", "v1.30.14+k3s12", "v1.34.0-rc1+k3s1"] {
            assert_eq!(valid.parse::<Version>().unwrap().to_string(), valid);
        }
        for channel in ["latest", "Stable", "v1.33", "1.33"] {
            let expected = ParseVersionError::Channel(channel.into());
            assert_eq!(channel.parse::<Version>(), Err(expected));
        }
        for bad in [
            "",
            "v1.33.4",
            "1.33.4+k3s1",
            "v1.33.4+k3s",
            "v1.33.4+rke2r1",
            "v1..4+k3s1",
            "v1.33.4+k3s1/..",
            "v1.33.4-../x+k3s1",
            "v1.33.4-+k3s1",
            "v1.33.4 +k3s1",
            "v1.33.4.5+k3s1",
        ] {
            assert!(bad.parse::<Version>().is_err(), "{bad}");
        }
    }

    #[test]
    fn urls_match_official_releases() {
        let release = Release {
            version: "v1.33.4+k3s1".parse().unwrap(),
            pin: None,
            mirror: DEFAULT_MIRROR.into(),
            ca_file: None,
        };
        assert_eq!(
            release.url(Assets::of("aarch64").unwrap().program),
            "https://github.com/k3s-io/k3s/releases/download/v1.33.4%2Bk3s1/k3s-arm64"
        );
        assert_eq!(
            Assets::of("x86_64").unwrap().checksums,
            "sha256sum-amd64.txt"
        );
        assert_eq!(Assets::of("riscv64"), None);
    }

    #[test]
    fn checksum_lookup_matches_full_name() {
        let digest = |byte: &str| byte.repeat(32);
        let text = format!(
            "{}  k3s-airgap-images-amd64.tar\n{} *k3s\nnonsense\n{}  other\nxyz  broken\n",
            digest("aa"),
            digest("bb"),
            digest("cc")
        );
        assert_eq!(checksum(&text, "k3s").unwrap().to_string(), digest("bb"));
        assert_eq!(
            checksum(&text, "k3s-airgap-images-amd64.tar")
                .unwrap()
                .to_string(),
            digest("aa")
        );
        assert_eq!(checksum(&text, "k3s-arm64"), None);
        assert_eq!(checksum(&text, "broken"), None);
    }
}
