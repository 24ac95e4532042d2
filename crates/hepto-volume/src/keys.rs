//! The secrets that derive from the cluster key, which only masters have.
//!
//! A password is derived, not stored, so that a master restored from any snapshot has it.

use std::io::Write;

use hepto_config::{ClusterSecret, Config, former_keys};
use hepto_restic::Password;
use hmac::{KeyInit, Mac, SimpleHmac};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::model::{Assignment, Retention, VolumeId};
use crate::requests::KeyChange;

/// Derives passwords, and signs assignments.
#[derive(Clone)]
pub struct Keys {
    cluster_key: Zeroizing<String>,
    former: Vec<Keys>,
}

impl Keys {
    /// Takes the cluster key as text.
    pub fn new(cluster_key: Zeroizing<String>) -> Keys {
        Keys {
            cluster_key,
            former: Vec::new(),
        }
    }

    /// Returns a master's keys, or `None` on an agent.
    pub fn of(config: &Config) -> Option<Keys> {
        let ClusterSecret::Master(key) = &config.k3s.as_ref()?.secret else {
            return None;
        };
        let keys = Keys::new(key.expose().to_owned().into());
        Some(keys.with_former(&former_keys::read(&config.node_directory())))
    }

    /// Adds the cluster keys that were replaced, one on each line.
    #[must_use]
    pub fn with_former(mut self, lines: &str) -> Keys {
        self.former
            .extend(lines.lines().map(|key| Keys::new(key.to_owned().into())));
        self
    }

    /// Returns these keys, then the former ones. Those only read what was stored before.
    pub fn for_reading(&self) -> impl Iterator<Item = &Keys> {
        std::iter::once(self).chain(&self.former)
    }

    /// Returns what a node needs to replace a volume's keys, if the cluster key was ever replaced.
    pub fn key_change(&self, volume: VolumeId, recipient: Option<&str>) -> Option<KeyChange> {
        (!self.former.is_empty()).then(|| KeyChange {
            volume,
            former: self
                .former
                .iter()
                .map(|keys| keys.password(volume))
                .collect(),
            password: self.password(volume),
            recovery_key: recipient.and_then(|recipient| self.recovery_key(volume, recipient)),
        })
    }

    fn mac(&self, purpose: &str, message: &[u8]) -> SimpleHmac<Sha256> {
        let mac = SimpleHmac::<Sha256>::new_from_slice(self.cluster_key.as_bytes());
        let mac = mac.expect("HMAC takes a key of any length");
        mac.chain_update(purpose)
            .chain_update([0])
            .chain_update(message)
    }

    /// Returns the password of a volume's repositories. Changing this would lock all of them.
    pub fn password(&self, volume: VolumeId) -> Password {
        let mac = self.mac("hepto v1 volume password", volume.to_string().as_bytes());
        let text = Zeroizing::new(hex::encode(mac.finalize().into_bytes()));
        text.parse().expect("a password is 32 bytes in hex")
    }

    /// Returns the password as an age file, in hex, or `None` if the recipient is malformed.
    pub fn recovery_key(&self, volume: VolumeId, recipient: &str) -> Option<String> {
        let recipient = recipient.parse().ok()?;
        let password = self.password(volume);
        let mut writer = hepto_age::encrypt(&recipient, Vec::new()).ok()?;
        writeln!(writer, "{}", password.as_str()).ok()?;
        writer.finish().ok().map(hex::encode)
    }

    /// Returns the key of a namespace's exports. Unlike a password, no agent ever receives it.
    pub fn export_key(&self, namespace: &str) -> Zeroizing<[u8; 32]> {
        let mac = self.mac("hepto v1 object export key", namespace.as_bytes());
        Zeroizing::new(mac.finalize().into_bytes().into())
    }

    /// Returns the keyed digest of an export's JSON.
    pub fn export_digest(&self, json: &[u8]) -> u64 {
        let mac = self
            .mac("hepto v1 object export digest", json)
            .finalize()
            .into_bytes();
        u64::from_be_bytes(*mac.first_chunk().expect("the MAC has 32 bytes"))
    }

    /// The signature covers the JSON, so a new field must be omitted while it has its default.
    fn assignment_mac(&self, assignment: &Assignment) -> SimpleHmac<Sha256> {
        let mut unsigned = assignment.clone();
        unsigned.signature.clear();
        let json =
            serde_json::to_vec(&unsigned).expect("an assignment has no value that JSON rejects");
        self.mac("hepto v1 volume assignment", &json)
    }

    fn retention_mac(&self, application: &str, retention: &Retention) -> SimpleHmac<Sha256> {
        let Retention {
            days,
            months,
            revision,
            ..
        } = retention;
        let text = format!("{application} {days} {months} {revision}");
        self.mac("hepto v1 volume retention", text.as_bytes())
    }

    /// Sets the signature of an application's retention.
    pub fn sign_retention(&self, application: &str, retention: &mut Retention) {
        let mac = self.retention_mac(application, retention);
        retention.signature = hex::encode(mac.finalize().into_bytes());
    }

    /// Returns whether a master of this cluster has set the retention for this application.
    pub fn verify_retention(&self, application: &str, retention: &Retention) -> bool {
        let signature = hex::decode(&retention.signature).unwrap_or_default();
        self.for_reading().any(|keys| {
            keys.retention_mac(application, retention)
                .verify_slice(&signature)
                .is_ok()
        })
    }

    /// Sets the signature.
    pub fn sign(&self, assignment: &mut Assignment) {
        assignment.signature = hex::encode(self.assignment_mac(assignment).finalize().into_bytes());
    }

    /// Returns whether a master of this cluster has signed the assignment. A former key cannot
    /// order the deletion of a history.
    pub fn verify(&self, assignment: &Assignment) -> bool {
        let signature = hex::decode(&assignment.signature).unwrap_or_default();
        let mac = self.assignment_mac(assignment);
        mac.verify_slice(&signature).is_ok()
            || (!assignment.is_purged() && self.has_former_signature(assignment))
    }

    /// Returns whether the assignment is from before the cluster key was replaced.
    pub fn has_former_signature(&self, assignment: &Assignment) -> bool {
        self.former.iter().any(|keys| keys.verify(assignment))
    }
}

#[cfg(test)]
mod tests {
    use std::io::read_to_string;

    use hepto_age::{Identity, Reader};
    use hepto_config::secret_file::SystemRandom;

    use super::*;

    fn keys() -> Keys {
        Keys::new("cluster key".to_owned().into())
    }

    /// Computed with Python's `hashlib` and `hmac`.
    #[test]
    fn id_and_password_never_change() {
        let id = VolumeId::of_claim("uid");
        assert_eq!(id.to_string(), "4e9df0bc2dc2d6a81338675d0a5dc62f");
        assert_eq!(
            keys().password(id).as_str(),
            "194035744ee36842a2c22736994758ba2f36032826a251e91fc53edb5b06d52d"
        );
    }

    #[test]
    fn recovery_key_is_an_age_file_with_the_password() {
        let id = VolumeId::of_claim("uid");
        let identity = Identity::generate(&mut SystemRandom);
        let file = keys().recovery_key(id, &identity.recipient().to_string());
        let file = hex::decode(file.unwrap()).unwrap();
        let text = read_to_string(Reader::new(&[identity], &file[..]).unwrap()).unwrap();
        assert_eq!(text.trim_end(), keys().password(id).as_str());
    }
}
