//! The text format for offline signing, used when the operator key is never on a node: a signing
//! request and its signed response. Users copy and paste both.
//!
//! A text is `sign.<cluster>.` or `signed.<cluster>.`, followed by these fields in base62:
//!
//! | field | bytes |
//! |---|---|
//! | version (1) | 1 |
//! | total length | 3 |
//! | request: operator fingerprint, then each statement's kind, sequence, name, subject, tail | |
//! | response: each statement, prefixed with its length | 2 each |
//! | checksum of the prefix and all fields above | 4 |

use blake2::{Blake2s256, Digest};
use hepto_base::ByteReader;
use hepto_base::name::ClusterName;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_mesh::statement::{Content, STATEMENT_MAX, StatementKind};

use crate::join_token::base62;

const VERSION: u8 = 1;
/// The size of the version and length fields.
const HEADER_LEN: usize = 4;
const CHECKSUM_LEN: usize = 4;

/// Unsigned statements, sent from a node to the computer with the operator key.
#[derive(Debug, PartialEq, Eq)]
pub struct SigningRequest {
    /// The cluster that the signatures will be bound to.
    pub cluster: ClusterName,
    /// The fingerprint of the identity that must sign.
    pub operator: [u8; 20],
    /// The statements to sign.
    pub contents: Vec<Content>,
}

/// The response to a [`SigningRequest`].
#[derive(Debug, PartialEq, Eq)]
pub struct SignedStatements {
    /// The cluster that the signatures are bound to.
    pub cluster: ClusterName,
    /// The statements in their wire format.
    pub statements: Vec<Vec<u8>>,
}

impl SigningRequest {
    /// Encodes the request for `hepto-node keys sign`.
    pub fn encode(&self) -> String {
        let mut bytes = self.operator.to_vec();
        for content in &self.contents {
            bytes.push(content.kind as u8);
            bytes.extend(content.sequence.to_be_bytes());
            let name = content.name.as_ref().map_or("", |name| name.as_str());
            put_short(&mut bytes, name.as_bytes());
            bytes.extend(content.subject);
            put_short(&mut bytes, &content.tail);
        }
        encode_envelope("sign", &self.cluster, &bytes)
    }

    /// Decodes a pasted request.
    ///
    /// # Errors
    /// `E-OPERATOR-TEXT…` if the text is truncated, corrupted or of another kind.
    pub fn decode(text: &str) -> Result<SigningRequest, Diagnostic> {
        let (cluster, bytes) = decode_envelope("sign", text)?;
        let mut reader = ByteReader::new(&bytes);
        let read = || {
            let operator = reader.array()?;
            let mut contents = Vec::new();
            while !reader.is_empty() {
                contents.push(read_content(&mut reader)?);
            }
            Some((operator, contents))
        };
        let (operator, contents) = { read }().ok_or_else(newer_version_error)?;
        Ok(SigningRequest {
            cluster,
            operator,
            contents,
        })
    }
}

impl SignedStatements {
    /// Encodes the statements for `hepto-node node apply`.
    pub fn encode(&self) -> String {
        let mut bytes = Vec::new();
        for statement in &self.statements {
            let length =
                u16::try_from(statement.len()).expect("statements are shorter than 64 KiB");
            bytes.extend(length.to_be_bytes());
            bytes.extend(statement);
        }
        encode_envelope("signed", &self.cluster, &bytes)
    }

    /// Decodes a pasted response.
    ///
    /// # Errors
    /// `E-OPERATOR-TEXT…` if the text is truncated, corrupted or of another kind.
    pub fn decode(text: &str) -> Result<SignedStatements, Diagnostic> {
        let (cluster, bytes) = decode_envelope("signed", text)?;
        let mut reader = ByteReader::new(&bytes);
        let mut statements = Vec::new();
        while !reader.is_empty() {
            let length = reader.u16().map(usize::from);
            let length = length.filter(|length| *length <= STATEMENT_MAX);
            let statement = length.and_then(|length| reader.take(length));
            statements.push(statement.ok_or_else(newer_version_error)?.to_vec());
        }
        Ok(SignedStatements {
            cluster,
            statements,
        })
    }
}

fn put_short(out: &mut Vec<u8>, value: &[u8]) {
    out.push(u8::try_from(value.len()).expect("names and tails are short"));
    out.extend(value);
}

fn encode_envelope(tag: &str, cluster: &ClusterName, payload: &[u8]) -> String {
    let length = u32::try_from(HEADER_LEN + payload.len() + CHECKSUM_LEN)
        .expect("the statement log is bounded");
    let mut bytes = vec![VERSION];
    bytes.extend(&length.to_be_bytes()[1..]);
    bytes.extend(payload);
    let prefix = format!("{tag}.{cluster}.");
    bytes.extend(checksum(&prefix, &bytes));
    prefix + &base62::encode(&bytes)
}

fn decode_envelope(tag: &str, pasted: &str) -> Result<(ClusterName, Vec<u8>), Diagnostic> {
    // A terminal, mail client or chat may have wrapped the line.
    let text: String = pasted.split_whitespace().collect();
    let mut parts = text.trim_matches(['"', '\'']).splitn(3, '.');
    let has_tag = parts.next() == Some(tag);
    let cluster = parts
        .next()
        .and_then(|name| name.parse::<ClusterName>().ok());
    let (Some(cluster), Some(code), true) = (cluster, parts.next(), has_tag) else {
        return Err(diagnostic!(E_OPERATOR_TEXT, prefix = tag).with_exit(Exit::Usage));
    };
    let bytes = base62::decode(code);
    let Some([version, length @ ..]) = bytes.first_chunk::<HEADER_LEN>() else {
        return Err(truncated_error());
    };
    let [a, b, c] = *length;
    let total_len = u32::from_be_bytes([0, a, b, c]) as usize;
    if *version != VERSION {
        return Err(newer_version_error());
    }
    if code.len() < base62::encoded_length(total_len) {
        return Err(truncated_error());
    }
    let prefix = format!("{tag}.{cluster}.");
    let sum = bytes.split_last_chunk::<CHECKSUM_LEN>();
    match sum
        .filter(|(payload, sum)| bytes.len() == total_len && **sum == checksum(&prefix, payload))
    {
        Some((payload, _)) => Ok((cluster, payload[HEADER_LEN..].to_vec())),
        None => Err(diagnostic!(E_OPERATOR_TEXT_CHANGED).with_exit(Exit::Usage)),
    }
}

fn truncated_error() -> Diagnostic {
    diagnostic!(E_OPERATOR_TEXT_CUT).with_exit(Exit::Usage)
}

fn newer_version_error() -> Diagnostic {
    diagnostic!(E_OPERATOR_TEXT_LATER).with_exit(Exit::Usage)
}

fn checksum(prefix: &str, payload: &[u8]) -> [u8; CHECKSUM_LEN] {
    let digest = Blake2s256::new()
        .chain_update(b"hepto signing text\0")
        .chain_update(prefix)
        .chain_update(payload)
        .finalize();
    *digest.first_chunk().expect("a digest has 32 bytes")
}

/// Reads what [`put_short`] writes.
fn read_short<'a>(reader: &mut ByteReader<'a>) -> Option<&'a [u8]> {
    reader.prefixed(u8::MAX.into())
}

fn read_content(reader: &mut ByteReader<'_>) -> Option<Content> {
    let kind = StatementKind::of(reader.u8()?)?;
    let sequence = reader.u64()?;
    let name = match read_short(reader)? {
        [] => None,
        name => Some(std::str::from_utf8(name).ok()?.parse().ok()?),
    };
    let content = Content {
        kind,
        sequence,
        name,
        subject: reader.array()?,
        tail: read_short(reader)?.to_vec(),
    };
    (content.name.is_some() == kind.is_about_node()).then_some(content)
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;
    use proptest::prelude::*;

    use super::*;

    fn request(nodes: usize) -> SigningRequest {
        let content = |number: usize| Content {
            kind: StatementKind::Accept,
            sequence: 256,
            name: Some(format!("node{number}").parse().expect("valid name")),
            subject: [number as u8; 32],
            tail: Vec::new(),
        };
        let lock = Content {
            kind: StatementKind::Lock,
            name: None,
            ..content(0)
        };
        SigningRequest {
            cluster: "acides".parse().expect("valid name"),
            operator: [7; 20],
            contents: (0..nodes).map(content).chain([lock]).collect(),
        }
    }

    fn code(text: &str) -> Code {
        SigningRequest::decode(text)
            .expect_err("invalid text")
            .code()
    }

    #[test]
    fn request_round_trips_and_corruption_is_reported() {
        for nodes in [0, 1, 255] {
            let request = request(nodes);
            assert_eq!(
                SigningRequest::decode(&request.encode()).expect("round trip"),
                request
            );
        }
        let text = request(3).encode();
        println!("{} characters for three nodes", text.len());
        let wrapped: Vec<&str> = [&text[..40], "\n  ", &text[40..]].into();
        assert_eq!(
            SigningRequest::decode(&wrapped.concat()).expect("round trip"),
            request(3)
        );
        assert_eq!(code(&text[..text.len() - 1]), Code::E_OPERATOR_TEXT_CUT);
        assert_eq!(code(&text[..20]), Code::E_OPERATOR_TEXT_CUT);
        let mistyped = text.replacen(
            &text[60..61],
            if &text[60..61] == "x" { "y" } else { "x" },
            1,
        );
        assert_ne!(mistyped, text);
        assert!(SigningRequest::decode(&mistyped).is_err());
        assert_eq!(
            code(&text.replace("acides", "bases")),
            Code::E_OPERATOR_TEXT_CHANGED
        );
        assert_eq!(
            code("hepto-node join acides.doc.0123"),
            Code::E_OPERATOR_TEXT
        );
        assert!(
            SignedStatements::decode(&text).is_err(),
            "it is not signed yet"
        );
    }

    #[test]
    fn signed_statements_round_trip() {
        let signed = SignedStatements {
            cluster: "acides".parse().expect("valid name"),
            statements: vec![vec![1; 140], vec![2; STATEMENT_MAX]],
        };
        assert_eq!(
            SignedStatements::decode(&signed.encode()).expect("round trip"),
            signed
        );
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(text in ".{0,200}", bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = (SigningRequest::decode(&text), SignedStatements::decode(&text));
            // Also test arbitrary payloads with a valid checksum.
            let cluster: ClusterName = "acides".parse().expect("valid name");
            let _ = (SigningRequest::decode(&encode_envelope("sign", &cluster, &bytes)), SignedStatements::decode(&encode_envelope("signed", &cluster, &bytes)));
        }
    }
}
