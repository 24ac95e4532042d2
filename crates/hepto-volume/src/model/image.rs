//! The images of an application, and what a node reports about its copies.

use std::collections::BTreeMap;
use std::fmt;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Limits the size of a record.
pub const MAX_IMAGES: usize = 64;

/// By normalized name, such as `docker.io/library/redis:8`.
pub type Images = BTreeMap<String, Image>;

/// `sha256:` and 64 hex digits, so it is safe in a path and in a command line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    /// Returns the digits.
    pub fn hex(&self) -> &str {
        self.0.trim_start_matches("sha256:")
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Digest, Self::Error> {
        let digits = text.strip_prefix("sha256:").unwrap_or_default();
        let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_valid = digits.len() == 64 && digits.bytes().all(is_hex);
        if !is_valid {
            return Err("invalid digest");
        }
        Ok(Digest(text))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a name resolves to on a node that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// Of the index or the manifest.
    pub digest: Digest,
    /// That node's CPU architecture.
    pub architecture: String,
}

/// Why an image is kept. Sort order: least important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Usage {
    /// It was in use until this time, so a restore may need it.
    Previous(Timestamp),
    /// The local-path provisioner runs it to delete a directory.
    Helper,
    /// A pod that may run on any node.
    Stateless,
    /// A pod that mounts a claim.
    Stateful,
    /// containerd runs it in every pod.
    Pause,
}

impl Usage {
    /// Whether the application needs the image to start.
    pub fn is_required(self) -> bool {
        self >= Usage::Stateless
    }
}

/// `imagePullPolicy`. The highest one of an image's containers counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "Kubernetes defines them")]
pub enum PullPolicy {
    IfNotPresent,
    Never,
    Always,
}

/// One image of an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Why it is kept.
    pub usage: Usage,
    /// Whether the kubelet contacts a registry.
    pub policy: PullPolicy,
    /// `None` until one of the application's nodes has it.
    pub resolved: Option<Resolved>,
}

impl Image {
    /// Returns an unresolved image.
    pub fn new(usage: Usage) -> Image {
        Image {
            usage,
            policy: PullPolicy::IfNotPresent,
            resolved: None,
        }
    }
}

/// Returns a hash that is the same on every master.
pub fn revision(images: &Images) -> u32 {
    let hash = Sha256::digest(serde_json::to_vec(images).unwrap_or_default());
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}

/// Why a node cannot run an image without a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unavailable {
    /// The copy is queued, running or about to be retried.
    Copying,
    /// The disk is too close to the eviction threshold.
    NoSpace,
    /// It is not built for this node.
    Architecture,
    /// The name belongs to another image on this node.
    TagConflict,
    /// Any other error.
    Failed(String),
}

impl<E: std::error::Error> From<E> for Unavailable {
    fn from(error: E) -> Unavailable {
        Unavailable::Failed(error.to_string())
    }
}

/// One application's images on one node. It lists only exceptions, since reports are sent often.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageReport {
    /// The [`revision`] of the list that it refers to.
    pub revision: u32,
    /// All available images have their tags, so pods can start.
    pub is_tagged: bool,
    /// By name.
    pub unavailable: BTreeMap<String, Unavailable>,
}
