//! Encodes and decodes frames. A frame is a version byte, a kind byte, the payload's length as a
//! big-endian `u32`, and the payload.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;

/// The version of the framing and of the messages in it.
pub const VERSION: u8 = 1;
/// The length of an encoded [`Header`].
pub const HEADER_BYTES: usize = 6;

/// What a frame contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A request or response, in JSON.
    Control = 1,
    /// A message of a stream, in JSON.
    Stream = 2,
    /// The bulk data of a stream. Servers never hold it in memory.
    Data = 3,
    /// Why a request was rejected, as a JSON string. It replaces the response.
    Error = 4,
    /// Resets the peer's timeout during a long operation.
    Keepalive = 5,
}

impl Kind {
    /// Returns the maximum length of the payload.
    pub const fn max_bytes(self) -> u32 {
        match self {
            Kind::Control => 4 << 20,
            Kind::Stream => 4 << 10,
            Kind::Data => 256 << 20,
            Kind::Error => 16 << 10,
            Kind::Keepalive => 0,
        }
    }
}

/// The start of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// What the payload contains.
    pub kind: Kind,
    /// The payload's length in bytes, at most [`Kind::max_bytes`].
    pub length: u32,
}

impl Header {
    /// Creates the header of a payload.
    ///
    /// # Errors
    /// Fails if the payload is too long for its kind.
    pub fn new(kind: Kind, length: u64) -> Result<Header, Error> {
        match u32::try_from(length) {
            Ok(length) if length <= kind.max_bytes() => Ok(Header { kind, length }),
            _ => Err(Error::Invalid(format!(
                "{length} bytes exceed the limit of a {kind:?} frame"
            ))),
        }
    }

    /// Decodes a header from a peer.
    ///
    /// # Errors
    /// Fails on another version, an unknown kind or an excessive length.
    pub fn decode(bytes: [u8; HEADER_BYTES]) -> Result<Header, Error> {
        let [version, kind, length @ ..] = bytes;
        if version != VERSION {
            return Err(Error::Version(version));
        }
        let kind = match kind {
            1 => Kind::Control,
            2 => Kind::Stream,
            3 => Kind::Data,
            4 => Kind::Error,
            5 => Kind::Keepalive,
            _ => return Err(Error::Invalid(format!("unknown frame kind {kind}"))),
        };
        Header::new(kind, u32::from_be_bytes(length).into())
    }

    /// Encodes the header.
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let [a, b, c, d] = self.length.to_be_bytes();
        [VERSION, self.kind as u8, a, b, c, d]
    }

    /// Checks the kind before the payload is read. An error frame may replace any other.
    pub(crate) fn require(self, kind: Kind) -> Result<Header, Error> {
        if self.kind == kind || self.kind == Kind::Error {
            return Ok(self);
        }
        let found = self.kind;
        Err(Error::Invalid(format!(
            "expected a {kind:?} frame, received {found:?}"
        )))
    }
}

/// Encodes a message as one frame.
///
/// # Errors
/// Fails if the message is too long.
pub fn encode(kind: Kind, message: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut frame = vec![0; HEADER_BYTES];
    serde_json::to_writer(&mut frame, message)?;
    let header = Header::new(kind, (frame.len() - HEADER_BYTES) as u64)?;
    frame[..HEADER_BYTES].copy_from_slice(&header.encode());
    Ok(frame)
}

/// Decodes the payload of a frame.
///
/// # Errors
/// Returns [`Error::Rejected`] for an error frame, and fails on a truncated or invalid payload.
pub fn decode<T: DeserializeOwned>(header: Header, payload: &[u8]) -> Result<T, Error> {
    if payload.len() != header.length as usize {
        return Err(Error::closed());
    }
    match header.kind {
        Kind::Error => Err(Error::Rejected(serde_json::from_slice(payload)?)),
        _ => Ok(serde_json::from_slice(payload)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let frame = encode(Kind::Control, &[7]).unwrap();
        assert_eq!(frame, b"\x01\x01\x00\x00\x00\x03[7]");
        let (header, payload) = frame.split_first_chunk().unwrap();
        let header = Header::decode(*header).unwrap();
        assert_eq!(decode::<Vec<u8>>(header, payload).unwrap(), [7]);
        assert!(decode::<Vec<u8>>(header, b"[]").is_err());
    }

    #[test]
    fn invalid_headers_are_rejected() {
        let newer = Header::decode([2, 1, 0, 0, 0, 0]);
        assert!(matches!(newer, Err(Error::Version(2))));
        for bytes in [
            [1, 9, 0, 0, 0, 0],
            [1, 1, 0, 0x40, 0, 1],
            [1, 5, 0, 0, 0, 1],
        ] {
            assert!(matches!(Header::decode(bytes), Err(Error::Invalid(_))));
        }
    }
}
