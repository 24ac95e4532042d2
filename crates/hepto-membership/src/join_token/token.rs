//! The token's envelope: `acides.mars.` followed by these bytes in base62.
//!
//! | field | bytes |
//! |---|---|
//! | format version | 1 |
//! | total length | 2 |
//! | one-time secret | 16 |
//! | the signer: its digest in version 1, its tag in version 2 | 20 or 6 |
//! | [`body`] | |
//! | checksum over the names and all of the above | 4 |
//!
//! Version, length and checksum are the same in every version, so that every release can
//! distinguish a truncated token from one in a later format.

use std::fmt;
use std::net::SocketAddr;

use blake2::{Blake2s256, Digest};
use hepto_base::ByteReader;
use hepto_base::name::{ClusterName, NodeName};
use hepto_config::literal_anchor;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic, impl_error};
use hepto_mesh::invitation::{SIGNER_TAG_LENGTH, Secret};

use super::settings::InheritedSettings;
use super::{base62, compat, encoding};

/// Version and length.
const HEADER_LENGTH: usize = 3;
const CHECKSUM_LENGTH: usize = 4;
const DIGEST_LENGTH: usize = 20;
/// Upper bound on a token's bytes, well above what any cluster's settings take.
const MAX_LENGTH: usize = 4096;

/// The token's format version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Longer, and understood by every release that has `join`.
    V1 = 1,
    /// The compact default.
    V2 = 2,
}

/// Everything that a new machine needs to request the cluster's keys.
#[derive(Clone, PartialEq)]
pub struct JoinToken {
    /// The cluster to join.
    pub cluster: ClusterName,
    /// The name that the new node will have.
    pub node: NodeName,
    /// Proves the invitation, once.
    pub secret: Secret,
    /// Identifies the signer of the invitation: a digest, or a tag once read from version 2.
    pub signer: Vec<u8>,
    /// Member addresses to contact in addition to `cluster.anchors`.
    pub members: Vec<SocketAddr>,
    /// The config values that the new node takes over.
    pub settings: InheritedSettings,
}

/// The reason why pasted text is not a usable token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenError {
    /// It does not start like a token.
    NotAToken,
    /// Its end is missing.
    Truncated {
        /// The number of characters.
        missing: usize,
    },
    /// Other text follows it.
    TrailingText {
        /// The number of characters.
        extra: usize,
    },
    /// A character is wrong.
    BadChecksum,
    /// It has the format of a later release.
    UnknownFormat,
}

impl TokenError {
    /// Returns the diagnostic, with the exit code of a usage error.
    pub fn diagnostic(&self) -> Diagnostic {
        let diagnostic = match self {
            TokenError::NotAToken => diagnostic!(E_JOIN_LINE),
            TokenError::Truncated { missing } => diagnostic!(E_JOIN_LINE_CUT, count = missing),
            TokenError::TrailingText { extra } => diagnostic!(E_JOIN_LINE_LONG, count = extra),
            TokenError::BadChecksum => diagnostic!(E_JOIN_LINE_CHANGED),
            TokenError::UnknownFormat => diagnostic!(E_JOIN_LINE_LATER),
        };
        diagnostic.with_exit(Exit::Usage)
    }
}

impl_error!(TokenError);

impl JoinToken {
    /// Parses pasted text. The token may be wrapped, quoted, or preceded by `hepto-node join`.
    pub fn parse(pasted: &str) -> Result<JoinToken, TokenError> {
        let text = strip_decoration(pasted);
        let mut parts = text.splitn(3, '.');
        // Some phones capitalize the first letter of a line.
        let mut name = || parts.next().unwrap_or_default().to_ascii_lowercase();
        let (Ok(cluster), Ok(node)) = (name().parse(), name().parse()) else {
            return Err(TokenError::NotAToken);
        };
        let encoded = parts.next().unwrap_or_default();
        let bytes = base62::decode(encoded);
        let length = declared_length(&bytes).ok_or(TokenError::NotAToken)?;
        let expected = base62::encoded_length(length);
        if encoded.len() < expected {
            let missing = expected - encoded.len();
            return Err(TokenError::Truncated { missing });
        }
        if encoded.len() > expected {
            let extra = encoded.len() - expected;
            return Err(TokenError::TrailingText { extra });
        }
        let (payload, sum) = bytes
            .split_last_chunk::<CHECKSUM_LENGTH>()
            .ok_or(TokenError::BadChecksum)?;
        if bytes.len() != length || *sum != checksum(&cluster, &node, payload) {
            return Err(TokenError::BadChecksum);
        }
        JoinToken::decode(cluster, node, payload).ok_or(TokenError::UnknownFormat)
    }

    fn decode(cluster: ClusterName, node: NodeName, payload: &[u8]) -> Option<JoinToken> {
        let mut reader = ByteReader::new(payload);
        let [version, _, _] = reader.array::<HEADER_LENGTH>()?;
        let secret = Secret::from(reader.array()?);
        let (signer, (members, settings)) = match version {
            1 => (reader.take(DIGEST_LENGTH)?, compat::decode_v1(&mut reader)?),
            2 => (
                reader.take(SIGNER_TAG_LENGTH)?,
                encoding::decode_v2(&mut reader)?,
            ),
            _ => return None,
        };
        Some(JoinToken {
            cluster,
            node,
            secret,
            signer: signer.to_vec(),
            members,
            settings,
        })
    }

    /// The token as `invite` prints it. `None` if `signer` is not a digest, or if the settings do
    /// not fit in a token.
    pub fn encode(&self, format: Format) -> Option<String> {
        let signer: &[u8; DIGEST_LENGTH] = self.signer.as_slice().try_into().ok()?;
        let anchors = self.settings.texts("cluster.anchors");
        let anchors: Vec<SocketAddr> = anchors.filter_map(literal_anchor).collect();
        let mut members = self.members.clone();
        members.retain(|member| !anchors.contains(member));
        let mut bytes = vec![format as u8, 0, 0];
        bytes.extend(self.secret.as_bytes());
        match format {
            Format::V1 => {
                bytes.extend(signer);
                compat::encode_v1(&mut bytes, &members, &self.settings)?;
            }
            Format::V2 => {
                bytes.extend(self.secret.signer_tag(signer));
                encoding::encode_v2(&mut bytes, &members, &self.settings)?;
            }
        }
        let length = bytes.len() + CHECKSUM_LENGTH;
        if length > MAX_LENGTH {
            return None;
        }
        bytes[1..HEADER_LENGTH].copy_from_slice(&u16::try_from(length).ok()?.to_be_bytes());
        bytes.extend(checksum(&self.cluster, &self.node, &bytes));
        let cluster = &self.cluster;
        let node = &self.node;
        Some(format!("{cluster}.{node}.{}", base62::encode(&bytes)))
    }

    /// Identifies the invitation without revealing its secret.
    pub fn id(&self) -> String {
        self.secret.guest(&self.cluster).fingerprint()
    }
}

/// Omits the secret.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}.{})", self.cluster, self.node)
    }
}

/// The total length in the header, if the first block is complete and the length plausible.
fn declared_length(bytes: &[u8]) -> Option<usize> {
    let [_, high, low, ..] = *bytes.first_chunk::<{ base62::BLOCK }>()?;
    let length = usize::from(u16::from_be_bytes([high, low]));
    let plausible = HEADER_LENGTH + CHECKSUM_LENGTH..=MAX_LENGTH;
    plausible.contains(&length).then_some(length)
}

fn checksum(cluster: &ClusterName, node: &NodeName, payload: &[u8]) -> [u8; CHECKSUM_LENGTH] {
    let digest = Blake2s256::new()
        .chain_update(b"hepto invitation line\0")
        .chain_update(format!("{cluster}.{node}."))
        .chain_update(payload)
        .finalize();
    *digest.first_chunk().expect("a digest has 32 bytes")
}

/// Removes what chat programs, mail programs and people add around and inside a token.
fn strip_decoration(pasted: &str) -> String {
    let is_visible = |c: &char| {
        // Soft hyphens, joiners, direction marks and byte order marks.
        let hidden = ['\u{ad}', '\u{feff}'].contains(c) || ('\u{200b}'..='\u{2064}').contains(c);
        !hidden && !c.is_control() || c.is_whitespace()
    };
    let visible: String = pasted.chars().filter(is_visible).collect();
    let is_token_char = |c: char| c.is_ascii_alphanumeric() || ['.', '-'].contains(&c);
    let words = visible.split_whitespace();
    let words = words
        .map(|word| word.trim_matches(|c| !is_token_char(c)))
        .filter(|word| !word.is_empty());
    let is_command = |word: &&str| {
        let named = ["sudo", "join"].contains(word) || word.ends_with("hepto-node");
        word.starts_with('-') || named && !word.contains('.')
    };
    let token: String = words.skip_while(is_command).collect();
    token.trim_matches(['.', '-']).to_owned()
}

#[cfg(test)]
mod tests;
