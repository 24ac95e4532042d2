//! The cluster's keys, encrypted for one machine inside a statement.
//!
//! The 32 bytes of the overlay key and the 20 bytes of the agent key (or zeros) are XORed with
//! HMAC-BLAKE2s(key: a secret shared by sender and machine; message: `hepto v1 keys`, 0 or 1, the
//! statement's sequence). Each pair of secret and sequence is used once. The statement's signature
//! covers the ciphertext, so there is no MAC.

use zeroize::Zeroizing;

use crate::key_derivation::{AgentKey, OverlayKey, hmac};

/// Size of the ciphertext in bytes.
pub const LENGTH: usize = 32 + 20;

/// The keys that a machine needs to become a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    /// The mesh's shared secret.
    pub overlay: OverlayKey,
    /// The k3s agent token, if the cluster has one.
    pub agent: Option<AgentKey>,
}

/// The agent key was set manually, so it does not fit into a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the agent key is not derived from a cluster key")]
pub struct AgentKeyNotDerived;

impl Keys {
    /// Encrypts the keys with `secret` for the statement with this `sequence`.
    ///
    /// # Errors
    /// Fails if the agent key was not derived from a cluster key.
    pub fn seal(&self, secret: &[u8; 32], sequence: u64) -> Result<Vec<u8>, AgentKeyNotDerived> {
        let agent = match &self.agent {
            Some(agent) => agent.to_bytes().ok_or(AgentKeyNotDerived)?,
            None => [0; 20],
        };
        let plaintext = Zeroizing::new([&self.overlay.as_bytes()[..], &agent].concat());
        Ok(apply_keystream(&plaintext, secret, sequence))
    }

    /// Decrypts the output of [`Keys::seal`]. A wrong secret yields wrong keys, not an error.
    pub fn open(sealed: &[u8], secret: &[u8; 32], sequence: u64) -> Option<Self> {
        let plaintext = Zeroizing::new(apply_keystream(sealed, secret, sequence));
        let (overlay, agent) = plaintext.split_first_chunk::<32>()?;
        let agent: &[u8; 20] = agent.try_into().ok()?;
        Some(Self {
            overlay: OverlayKey::from_bytes(*overlay),
            agent: (*agent != [0; 20]).then(|| AgentKey::from_bytes(agent)),
        })
    }
}

fn apply_keystream(bytes: &[u8], secret: &[u8; 32], sequence: u64) -> Vec<u8> {
    let block = |number: u8| {
        hmac(
            secret,
            &[&b"hepto v1 keys"[..], &[number], &sequence.to_be_bytes()],
        )
    };
    let stream = Zeroizing::new([block(0), block(1)].concat());
    bytes
        .iter()
        .zip(stream.iter())
        .map(|(one, other)| one ^ other)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    #[test]
    fn keys_round_trip_only_with_the_same_secret_and_sequence() {
        let overlay: OverlayKey = "abcdefghijklmnopqrstuvwxyz012345"
            .parse()
            .expect("valid key");
        let cluster: crate::key_derivation::ClusterKey = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345"
            .parse()
            .expect("valid key");
        for agent in [None, Some(cluster.agent(&testing::cluster()))] {
            let keys = Keys {
                overlay: overlay.clone(),
                agent,
            };
            let sealed = keys.seal(&[7; 32], 3).expect("a derived key");
            assert_eq!(sealed.len(), LENGTH);
            assert_eq!(Keys::open(&sealed, &[7; 32], 3).as_ref(), Some(&keys));
            assert_ne!(Keys::open(&sealed, &[8; 32], 3).as_ref(), Some(&keys));
            assert_ne!(Keys::open(&sealed, &[7; 32], 4).as_ref(), Some(&keys));
            assert_eq!(Keys::open(&sealed[1..], &[7; 32], 3), None);
        }
    }

    #[test]
    fn custom_agent_key_is_rejected() {
        let agent = Some(
            "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345"
                .parse()
                .expect("valid key"),
        );
        let overlay = "abcdefghijklmnopqrstuvwxyz012345"
            .parse()
            .expect("valid key");
        assert_eq!(
            Keys { overlay, agent }.seal(&[7; 32], 3),
            Err(AgentKeyNotDerived)
        );
    }
}
