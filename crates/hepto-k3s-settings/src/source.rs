//! The sources of the k3s binary and of its container images.

use std::path::PathBuf;

use derive_more::Display;

use crate::download_url::Release;

/// The configured source of k3s. It displays as the name shown to the operator.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum Source {
    /// `k3s.binary`: a binary supplied by the host's owner.
    #[display("{}", _0.display())]
    Binary(PathBuf),
    /// The k3s embedded in the hepto-node binary.
    #[display("the embedded k3s")]
    Embedded(Embedded),
    /// `k3s.version`: a release, downloaded once.
    #[display("k3s {}", _0.version)]
    Release(Release),
}

/// A k3s binary embedded at build time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Embedded {
    /// Hex digest of the uncompressed binary, computed at build time.
    pub sha256: &'static str,
    /// Uncompressed length in bytes.
    pub length: u64,
    /// DEFLATE stream; see the `compression` module.
    pub compressed: &'static [u8],
}

impl std::fmt::Debug for Embedded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Embedded({}, {} bytes)", self.sha256, self.length)
    }
}

/// The fields of [`EMBEDDED`], from the build script.
const BUILD_OUTPUT: Option<(&str, u64, &[u8])> = include!(concat!(env!("OUT_DIR"), "/embedded.rs"));

/// The k3s that `make static EMBED_K3S=PATH` embedded in this build, if any.
pub static EMBEDDED: Option<Embedded> = match BUILD_OUTPUT {
    Some((sha256, length, compressed)) => Some(Embedded {
        sha256,
        length,
        compressed,
    }),
    None => None,
};

/// File extensions of the archive formats that k3s imports.
pub const ARCHIVE_EXTENSIONS: [&str; 6] = [
    ".tar", ".tar.gz", ".tgz", ".tar.zst", ".tar.bz2", ".tar.lz4",
];

/// Source of the image archive: `k3s.airgap_images`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Archive {
    /// A local archive supplied by the host's owner.
    File(PathBuf),
    /// The archive published with the release, verified like the binary.
    Release,
}
