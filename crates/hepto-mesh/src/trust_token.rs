//! The token with which a node enters a cluster whose keys were all replaced.
//!
//! Only that node can decrypt the keys, so the token is no secret. The signature detects damage,
//! but authenticates the token only to a node that knows the signer.
//!
//! | field | bytes |
//! |---|---|
//! | version (1) | 1 |
//! | the start of the node's WireGuard key | 4 |
//! | an ephemeral X25519 key | 32 |
//! | the [sealed keys](crate::sealed_keys) | 52 |
//! | the identities of the master and of the signer | 32 + 32 |
//! | the master's name and the anchors, separated by spaces | |
//! | ed25519 signature over `hepto trust v1`, 0, cluster, 0, all of the above | 64 |

use hepto_base::ByteReader;
use hepto_base::name::{ClusterName, NodeName};
use rand_core::CryptoRng;

use crate::identity::Identity;
use crate::key_derivation::short_digest;
use crate::record::verify;
use crate::sealed_keys::{self, Keys};

const VERSION: u8 = 1;

/// What a token contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustToken {
    /// The new keys.
    pub keys: Keys,
    /// The only master.
    pub master: NodeName,
    /// Its identity.
    pub identity: [u8; 32],
    /// The value of `cluster.anchors`.
    pub anchors: Vec<String>,
}

/// Why a node cannot use a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenError {
    /// It is truncated, changed, or of a later release.
    Malformed,
    /// It is encrypted for another identity.
    OtherRecipient,
    /// The key in `cluster.operator` has not signed it.
    OtherSigner,
}

impl TrustToken {
    /// Encodes it for the node with the WireGuard key `recipient`. Returns `None` for an invalid key.
    pub fn seal(
        &self,
        cluster: &ClusterName,
        recipient: &[u8; 32],
        signer: &Identity,
        rng: &mut impl CryptoRng,
    ) -> Option<Vec<u8>> {
        let ephemeral = Identity::generate(rng);
        let secret = ephemeral.shared_secret(recipient)?;
        let mut bytes = vec![VERSION];
        bytes.extend(short_digest(recipient));
        bytes.extend(ephemeral.wireguard_public());
        bytes.extend(self.keys.seal(&secret, 0).ok()?);
        bytes.extend(self.identity);
        bytes.extend(signer.public());
        bytes.extend(format!("{} {}", self.master, self.anchors.join(" ")).bytes());
        bytes.extend(signer.sign(&signed_message(cluster, &bytes)));
        Some(bytes)
    }

    /// Decodes it on the node with the identity `own` and this `cluster.operator`.
    pub fn open(
        bytes: &[u8],
        cluster: &ClusterName,
        own: &Identity,
        operator: Option<[u8; 20]>,
    ) -> Result<TrustToken, TokenError> {
        let (token, signer) = decode(bytes, cluster, own).ok_or(TokenError::Malformed)?;
        if !bytes[1..].starts_with(&short_digest(&own.wireguard_public())) {
            return Err(TokenError::OtherRecipient);
        }
        if operator.is_some_and(|operator| operator != crate::identity::digest(&signer)) {
            return Err(TokenError::OtherSigner);
        }
        Ok(token)
    }
}

/// Returns the token and its verified signer.
fn decode(bytes: &[u8], cluster: &ClusterName, own: &Identity) -> Option<(TrustToken, [u8; 32])> {
    let (signed, signature) = bytes.split_last_chunk::<64>()?;
    let mut reader = ByteReader::new(signed.strip_prefix(&[VERSION])?);
    reader.take(4)?;
    let secret = own.shared_secret(&reader.array::<32>()?)?;
    let keys = Keys::open(reader.take(sealed_keys::LENGTH)?, &secret, 0)?;
    let identity = reader.array()?;
    let signer = reader.array::<32>()?;
    let mut words = std::str::from_utf8(reader.rest()).ok()?.split_whitespace();
    let token = TrustToken {
        keys,
        identity,
        master: words.next()?.parse().ok()?,
        anchors: words.map(str::to_owned).collect(),
    };
    verify(&signer, &signed_message(cluster, signed), signature).then_some((token, signer))
}

fn signed_message(cluster: &ClusterName, bytes: &[u8]) -> Vec<u8> {
    [
        &b"hepto trust v1\0"[..],
        cluster.as_str().as_bytes(),
        &[0],
        bytes,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::SeedableRng;

    use super::*;
    use crate::core::testing::{cluster, identity};
    use crate::identity::digest;

    #[test]
    fn opens_only_unchanged_on_its_node_and_from_the_operator() {
        let [node, signer, other] = [1, 2, 3].map(identity);
        let token = TrustToken {
            keys: Keys {
                overlay: "a".repeat(32).parse().unwrap(),
                agent: None,
            },
            master: "mars".parse().unwrap(),
            identity: [7; 32],
            anchors: vec!["mars.example.org".into()],
        };
        let rng = &mut ChaCha8Rng::seed_from_u64(9);
        let mut bytes = token
            .seal(&cluster(), &node.wireguard_public(), &signer, rng)
            .unwrap();
        let open = |bytes: &[u8], own: &Identity, operator: &Identity| {
            TrustToken::open(bytes, &cluster(), own, Some(digest(&operator.public())))
        };
        assert_eq!(open(&bytes, &node, &signer), Ok(token));
        assert_eq!(
            open(&bytes, &other, &signer),
            Err(TokenError::OtherRecipient)
        );
        assert_eq!(open(&bytes, &node, &other), Err(TokenError::OtherSigner));
        for index in 0..bytes.len() {
            assert_eq!(
                open(&bytes[..index], &node, &signer),
                Err(TokenError::Malformed)
            );
            bytes[index] ^= 1;
            assert_eq!(open(&bytes, &node, &signer), Err(TokenError::Malformed));
            bytes[index] ^= 1;
        }
    }
}
