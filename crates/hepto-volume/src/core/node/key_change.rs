//! Replaces the keys of a node's volumes after the cluster key has changed.

use super::Node;
use super::job::Job;
use super::state::{Entry, Saved};
use crate::model::{Assignment, KeyState, VolumeId};
use crate::requests::KeyChange;

impl Saved {
    /// Forgets all passwords, and closes all repositories until they have new keys. `stored` are
    /// the assignments in the repositories, which the state may lack.
    pub fn expire_keys(&mut self, stored: Vec<Assignment>) {
        for assignment in stored {
            let entry = self.volumes.entry(assignment.id());
            entry.or_insert_with(|| Entry::new(assignment));
        }
        for entry in self.volumes.values_mut() {
            entry.has_former_keys = true;
            entry.password = None;
            entry.recovery_key = None;
        }
    }
}

impl Node {
    /// Whether a replaced cluster key may open the volume's repository on this node.
    pub fn has_former_keys(&self, volume: VolumeId) -> bool {
        let entry = self.saved.volumes.get(&volume);
        entry.is_some_and(|entry| entry.has_former_keys)
    }

    /// Returns the age file with the password, for a backup node to store in the repository.
    pub fn recovery_key(&self, volume: VolumeId) -> Option<Vec<u8>> {
        if self.has_former_keys(volume) {
            return None;
        }
        hex::decode(self.saved.volumes.get(&volume)?.recovery_key.as_ref()?).ok()
    }

    /// Returns the passwords for [`Job::Rekey`].
    pub fn key_change(&self, volume: VolumeId) -> Option<&KeyChange> {
        self.key_changes.get(&volume)
    }

    pub(super) fn accept_key_change(&mut self, change: KeyChange) {
        if let Some(entry) = self.saved.volumes.get_mut(&change.volume)
            && entry.has_former_keys
        {
            if entry.stores_password(&self.name) {
                entry.password = Some(change.password.clone());
            }
            entry.recovery_key.clone_from(&change.recovery_key);
            self.is_unsaved = true;
            self.key_changes.insert(change.volume, change);
        }
    }

    pub(super) fn key_state(&self, volume: VolumeId) -> Option<KeyState> {
        if !self.has_former_keys(volume) {
            None
        } else if !self.key_changes.contains_key(&volume) {
            Some(KeyState::Expired)
        } else if self.reported_error(&Job::Rekey(volume)).is_some() {
            Some(KeyState::Failing)
        } else {
            Some(KeyState::Changing)
        }
    }
}
