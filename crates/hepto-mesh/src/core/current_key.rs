//! Selects this node's current overlay key. Keys only move forward: neither an old key file nor the
//! order in which rotations arrive silently restores a retired key.

use std::time::{Duration, Instant};

use hepto_diagnostic::Code;

use super::keyring::Keyring;
use super::operator::BATCH_TIMEOUT;
use super::peer_store_format::{EarlierKey, KeyHistory};
use super::{Core, Notice, Output};
use crate::key_derivation::OverlayKey;
use crate::rotation;
use crate::statement::Content;
use hepto_base::name::NodeName;

/// Max retired keys that a node remembers locally. The log keeps those of rotations permanently.
const MAX_RETIRED: usize = 64;
/// Grace period in which the key of a void rotation still admits members.
const VOID_KEY_GRACE: Duration = Duration::from_secs(3600);

/// Key state in addition to the keyring.
#[derive(Debug, Default)]
pub(super) struct KeyState {
    pub history: Option<KeyHistory>,
    /// Deadline for abandoning a key whose rotation is void.
    pub leave_void_at: Option<Instant>,
    /// Whether the driver was notified that a rotation made the current key.
    is_rotation_reported: bool,
}

impl Core {
    /// Picks the key at startup. The key file wins, unless a rotation has retired its key.
    pub(super) fn resume_keys(
        &mut self,
        history: Option<KeyHistory>,
        earlier: Vec<EarlierKey>,
        now: Instant,
    ) {
        self.keys.history = history;
        let trust = self.store.trust();
        let in_file = self.overlay_key().clone();
        let stored = self
            .keys
            .history
            .as_ref()
            .map(|history| history.current.clone());
        if trust.is_superseded(&in_file) {
            let share = || self.key_of(trust.rotation()?);
            if let Some(key) = stored
                .clone()
                .filter(|stored| *stored != in_file)
                .or_else(share)
            {
                self.keyring = Keyring::new(key.derive(&self.settings.cluster));
                self.notice(Notice::RetiredKeyInFile);
                self.outputs.push_back(Output::OverlayKeys);
            }
        } else if stored.is_some_and(|stored| stored != in_file)
            && trust.rotation().is_some()
            && self.rotated_key().is_none()
        {
            self.notice(Notice::KeyChangedByHand);
        }
        if self.store.trust().rotation_to(self.overlay_key()).is_some() {
            for EarlierKey { key, remaining } in earlier {
                let keys = key.derive(&self.settings.cluster);
                self.keyring.allow(keys, now + remaining);
            }
            self.expect_shares(now);
        }
        self.keys.is_rotation_reported = self.rotated_key().is_some();
        self.apply_rotation(now);
        self.republish(now);
    }

    /// The overlay key, if a valid rotation made it.
    pub fn rotated_key(&self) -> Option<&OverlayKey> {
        let trust = self.store.trust();
        let key = self.overlay_key();
        trust
            .rotation_to(key)
            .filter(|rotation| trust.is_valid(rotation))
            .map(|_| key)
    }

    /// Moves to the key of the latest rotation, once this node can open it.
    pub(super) fn apply_rotation(&mut self, now: Instant) {
        let trust = self.store.trust();
        let void = trust
            .rotation_to(self.overlay_key())
            .filter(|rotation| !trust.is_valid(rotation));
        let due = self.keys.leave_void_at.unwrap_or(now + BATCH_TIMEOUT);
        self.keys.leave_void_at = void.map(|_| due);
        let next = match (self.wanted_rotation(), void) {
            (Some(rotation), _) => self.key_of(rotation).map(|key| (key, grace(rotation))),
            (None, Some(void)) if due <= now => {
                self.key_before(void).map(|key| (key, VOID_KEY_GRACE))
            }
            (None, _) => None,
        };
        if let Some((key, grace)) = next {
            return self.switch_key(&key, grace, now);
        }
        if self.rotated_key().is_some() {
            self.remember_key(now);
            // A node that joined with the new key learns only now that a rotation made it.
            if !std::mem::replace(&mut self.keys.is_rotation_reported, true) {
                self.outputs.push_back(Output::OverlayKeys);
            }
        }
    }

    /// The latest rotation, unless this node has its key or a later one that was set manually.
    fn wanted_rotation(&self) -> Option<&Content> {
        let trust = self.store.trust();
        let key = self.overlay_key();
        let rotation = trust
            .rotation()
            .filter(|rotation| rotation.subject != key.digest())?;
        let is_void = self.keys.leave_void_at.is_some_and(|at| at <= self.now);
        (trust.is_superseded(key) || is_void).then_some(rotation)
    }

    /// The key of a rotation, from the keyring or from this node's share.
    fn key_of(&self, rotation: &Content) -> Option<OverlayKey> {
        let known = self
            .keyring
            .keys()
            .find(|candidate| candidate.digest() == rotation.subject);
        let share = self.store.trust().share(&self.settings.node);
        known
            .cloned()
            .or_else(|| rotation::open(rotation, share?, &self.identity))
    }

    /// The newest key that a void rotation replaced, if this node still has it.
    fn key_before(&self, void: &Content) -> Option<OverlayKey> {
        let replaced = void.tail().replaced;
        self.keyring
            .keys()
            .skip(1)
            .find(|candidate| replaced.contains(&candidate.short_digest()))
            .cloned()
    }

    fn switch_key(&mut self, key: &OverlayKey, grace: Duration, now: Instant) {
        self.keyring
            .replace(key.derive(&self.settings.cluster), now + grace, now);
        // A preshared key with this ID is from a colliding key, so mark it for replacement.
        let id = self.keyring.newest().key_id;
        let peers = self.membership.peers.values_mut();
        peers
            .filter(|state| state.peer.key_id == id)
            .for_each(|state| state.peer.key_id = !id);
        self.store_changed = true;
        self.keys.leave_void_at = None;
        self.keys.is_rotation_reported = self.rotated_key().is_some();
        self.remember_key(now);
        self.expect_shares(now);
        // Allow key notices to be reported again.
        let codes = [
            Code::E_MESH_OLD_KEY,
            Code::W_MESH_EARLIER_KEY,
            Code::W_MESH_FOREIGN_KEY,
        ];
        self.reported_notices
            .retain(|(code, _)| !codes.contains(code));
        self.notice(Notice::KeyReplaced);
        self.keys_changed(now);
    }

    /// Records that the current key works. Until then, a mistyped key file retires nothing.
    pub(super) fn remember_key(&mut self, now: Instant) {
        let current = self.keyring.newest().overlay();
        if self
            .keys
            .history
            .as_ref()
            .is_some_and(|history| history.current == *current)
        {
            return;
        }
        let mut retired = Vec::new();
        if let Some(previous) = self.keys.history.take() {
            retired = previous.retired;
            retired.push(previous.current.short_digest());
            retired.drain(..retired.len().saturating_sub(MAX_RETIRED));
        }
        let current = current.clone();
        self.keys.history = Some(KeyHistory { current, retired });
        self.schedule.save_soon(now);
    }

    pub(super) fn uses_retired_key(&self) -> bool {
        let key = self.overlay_key();
        let history = self.keys.history.as_ref();
        self.store.trust().is_superseded(key)
            || history.is_some_and(|history| history.retired.contains(&key.short_digest()))
    }

    /// The current key, sealed for this member, if it lacks the key and may have it.
    pub(super) fn key_for_peer(&self, name: &NodeName) -> Option<[u8; 32]> {
        let trust = self.store.trust();
        let record = &self.store.get(name)?.record;
        let is_due = trust.rotation()?.subject == self.overlay_key().digest()
            && record.merges()
            && !self.has_newest(record)
            && trust.may_receive_key(record.content());
        if !is_due {
            return None;
        }
        rotation::seal_for_peer(
            self.overlay_key(),
            &self.identity,
            &record.content().wireguard,
        )
    }

    /// Accepts a key that a peer sent, if the latest rotation names it.
    pub(super) fn receive_key(&mut self, from: Option<&NodeName>, sealed: &[u8; 32], now: Instant) {
        let sender = from.and_then(|name| self.store.get(name));
        let opened = self
            .wanted_rotation()
            .zip(sender)
            .and_then(|(rotation, sender)| {
                let peer = &sender.record.content().wireguard;
                let key = rotation::open_from_peer(rotation, sealed, &self.identity, peer)?;
                Some((key, grace(rotation)))
            });
        if let Some((key, grace)) = opened {
            self.switch_key(&key, grace, now);
        }
    }
}

fn grace(rotation: &Content) -> Duration {
    rotation.tail().grace.unwrap_or_default()
}
