//! Maps members to tunnel peers. Changes are emitted as differences, never as a whole new set.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use zeroize::Zeroizing;

use super::event::{Effect, GossipState, Output, Peer, PeerChange};
use super::keyring::Keyring;
use super::peer_state::{PeerState, generations};
use super::peer_store::{Entry, PeerStore};
use super::peer_store_format::SavedMember;
use crate::address::Prefixes;
use hepto_base::name::NodeName;

/// All peers of the tunnel, by WireGuard key.
#[derive(Debug, Default)]
pub(super) struct Membership {
    pub peers: BTreeMap<[u8; 32], PeerState>,
    /// The last gossip state of each known node. Gossip reports only changes, so this must outlive
    /// a [`PeerState`], which a new key or generation replaces and a dormant node lacks.
    pub gossip: BTreeMap<NodeName, GossipState>,
    holders: BTreeMap<Ipv4Addr, NodeName>,
    hosts: Vec<(NodeName, Vec<IpAddr>)>,
}

impl Membership {
    /// Starts without peers. If several `members` share an IPv4 address, the first owns it,
    /// matching the order of [`super::Core::saved`].
    pub fn new(members: &[SavedMember], prefixes: &Prefixes) -> Self {
        let mut holders = BTreeMap::new();
        for member in members {
            let name = member.record.name();
            let attempt = member.record.content().attempt;
            let address = prefixes.overlay_v4(name, attempt);
            holders.entry(address).or_insert_with(|| name.clone());
        }
        Self {
            holders,
            ..Self::default()
        }
    }

    /// Whether the node owns its IPv4 address.
    pub fn is_holder(&self, name: &NodeName) -> bool {
        self.holders.values().any(|holder| holder == name)
    }

    pub fn by_name(&self, name: &NodeName) -> Option<&PeerState> {
        self.peers.values().find(|state| state.peer.name == *name)
    }

    pub fn by_name_mut(&mut self, name: &NodeName) -> Option<&mut PeerState> {
        self.peers
            .values_mut()
            .find(|state| state.peer.name == *name)
    }

    pub fn gossip_state(&self, peer: &Peer) -> GossipState {
        self.gossip.get(&peer.name).copied().unwrap_or_default()
    }

    /// Handles a tokenless HELLO from this boot ID. Returns the peer if it does not receive our
    /// packets.
    pub fn on_hello_without_token(
        &mut self,
        from: SocketAddr,
        boot: [u8; 8],
        now: Instant,
    ) -> Option<[u8; 32]> {
        let is_sender = |state: &&mut PeerState| {
            state.endpoint == Some(from) && state.boot.is_some_and(|(known, _)| known == boot)
        };
        let state = self.peers.values_mut().find(is_sender)?;
        state
            .detect_one_way_path(now)
            .then_some(state.peer.public_key)
    }

    pub fn live(&self, now: Instant) -> impl Iterator<Item = &PeerState> {
        self.peers.values().filter(move |state| state.is_live(now))
    }

    /// Whether any peer became unresponsive within `time`.
    pub fn has_lost_any(&self, time: Duration, now: Instant) -> bool {
        let is_recent = |since: Instant| now.saturating_duration_since(since) < time;
        let mut unhealthy = self.peers.values().filter(|state| !state.is_healthy(now));
        unhealthy.any(|state| state.established.is_some() && (state.up || is_recent(state.lost_at)))
    }

    /// Whether any tunnel peer has become dormant.
    pub fn has_dormant(&self, store: &PeerStore, now: Instant) -> bool {
        let is_peer = |entry: &&Entry| self.peers.contains_key(&entry.record.content().wireguard);
        store
            .entries()
            .filter(is_peer)
            .any(|entry| entry.is_dormant(now))
    }

    /// Reconciles the tunnel's peers and the hosts file with the store. Sessions of unchanged peers
    /// are not affected.
    pub fn reconcile(
        &mut self,
        store: &PeerStore,
        master: Option<&NodeName>,
        keyring: &Keyring,
        now: Instant,
    ) -> Vec<Output> {
        self.assign_addresses(store, master);
        self.gossip.retain(|name, _| store.get(name).is_some());
        let active = store.entries().filter(|entry| !entry.is_dormant(now));
        let wanted: BTreeMap<[u8; 32], (Peer, u8)> = active
            .map(|entry| self.peer(entry, store, keyring, now))
            .map(|(peer, next_key)| (peer.public_key, (peer, next_key)))
            .collect();
        let mut outputs = Vec::new();
        self.peers.retain(|public_key, state| {
            // A new generation inherits no session, endpoint or handshake timestamp.
            let kept = wanted.contains_key(public_key)
                && state.generations == generations(store, &state.peer.name);
            if !kept {
                let name = state.peer.name.clone();
                let public_key = *public_key;
                outputs.push(Output::Effect(Effect::Peer(PeerChange::Removed {
                    name,
                    public_key,
                })));
            }
            kept
        });
        for (public_key, (peer, next_key)) in wanted {
            let state = self.peers.get_mut(&public_key);
            if let Some(state) = state {
                state.next_key = next_key;
                if state.peer == peer {
                    continue;
                }
                // No handshake can succeed until the tunnel has the new preshared key.
                state.ready &= state.peer.preshared_key == peer.preshared_key;
                state.peer = peer.clone();
            } else {
                let mut state = PeerState::new(peer.clone(), now);
                state.generations = generations(store, &peer.name);
                self.peers.insert(public_key, state);
            }
            outputs.push(Output::Effect(Effect::Peer(PeerChange::Set(peer))));
        }
        let hosts = self.hosts(store);
        if hosts != self.hosts {
            self.hosts = hosts.clone();
            outputs.push(Output::Effect(Effect::Hosts(hosts)));
        }
        outputs
    }

    /// Returns the peer and the key ID for its next session. The preshared key is derived from the
    /// newest common overlay key. It does not change while a session exists, because that would
    /// drop the session and lose packets.
    fn peer(
        &self,
        entry: &Entry,
        store: &PeerStore,
        keyring: &Keyring,
        now: Instant,
    ) -> (Peer, u8) {
        let content = entry.record.content();
        let keys = keyring.common(content.key_ids);
        let generations = generations(store, &content.name);
        let known = self.peers.get(&content.wireguard);
        let known = known.filter(|state| state.generations == generations);
        let known =
            known.filter(|state| state.peer.key_id == keys.key_id || state.has_session(now));
        let public_keys = [&store.own().content().wireguard, &content.wireguard];
        let preshared = || Zeroizing::new(keys.preshared_in(generations, public_keys));
        let peer = Peer {
            name: content.name.clone(),
            public_key: content.wireguard,
            preshared_key: known.map_or_else(preshared, |state| state.peer.preshared_key.clone()),
            key_id: known.map_or(keys.key_id, |state| state.peer.key_id),
            overlay_v6: entry.overlay.v6,
            overlay_v4: self.owns_address(entry).then_some(entry.overlay.v4),
            mtu: content.mtu,
            datastore: entry.record.datastore(),
            reset_at: entry.record.content().reset_at(),
            server_settings: entry.record.content().server_settings().to_vec(),
        };
        (peer, keys.key_id)
    }

    fn owns_address(&self, entry: &Entry) -> bool {
        self.holders.get(&entry.overlay.v4) == Some(entry.record.name())
    }

    /// Assigns each IPv4 address to one node, in this priority: this node, the master, the previous
    /// owner, a settled node, the lower name. Any member can choose its name and attempt, so
    /// without the first three rules it could hijack an address.
    fn assign_addresses(&mut self, store: &PeerStore, master: Option<&NodeName>) {
        let mut holders: BTreeMap<Ipv4Addr, ([bool; 3], &NodeName)> = BTreeMap::new();
        // A node with another addressing scheme does not use the address that we compute for it.
        let same_scheme = |entry: &&Entry| entry.record.addressing() == store.own().addressing();
        for entry in store.entries().filter(same_scheme) {
            let name = entry.record.name();
            let claim = (
                [
                    Some(name) != master,
                    !self.owns_address(entry),
                    !entry.record.is_settled(),
                ],
                name,
            );
            let best = holders.entry(entry.overlay.v4).or_insert(claim);
            *best = claim.min(*best);
        }
        holders.insert(store.own_overlay().v4, ([false; 3], store.own().name()));
        self.holders = holders
            .into_iter()
            .map(|(address, (_, name))| (address, name.clone()))
            .collect();
    }

    fn hosts(&self, store: &PeerStore) -> Vec<(NodeName, Vec<IpAddr>)> {
        let own = store.own_overlay();
        let own = (
            store.own().name().clone(),
            vec![own.v4.into(), own.v6.into()],
        );
        let others = store
            .entries()
            .filter(|entry| entry.is_confirmed())
            .map(|entry| {
                let v4 = self
                    .owns_address(entry)
                    .then_some(IpAddr::V4(entry.overlay.v4));
                (
                    entry.record.name().clone(),
                    v4.into_iter()
                        .chain([IpAddr::V6(entry.overlay.v6)])
                        .collect(),
                )
            });
        [own].into_iter().chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::offline_timeout::LIVENESS_TIMEOUT;
    use crate::core::testing;
    use crate::record::Datastore;

    fn peer(established: Instant) -> PeerState {
        let peer = Peer {
            name: "n1".parse().expect("valid name"),
            public_key: [1; 32],
            preshared_key: Zeroizing::new([0; 32]),
            key_id: 0,
            overlay_v6: "fd00::1".parse().expect("valid address"),
            overlay_v4: None,
            mtu: 1320,
            datastore: Datastore::default(),
            reset_at: hepto_base::Timestamp::EPOCH,
            server_settings: Vec::new(),
        };
        let mut state = PeerState::new(peer, established);
        state.established = Some(established);
        state
    }

    #[test]
    fn peer_restart_invalidates_its_sessions() {
        let established = testing::now();
        let [seen_at, now] = [1, 2].map(|second| established + Duration::from_secs(second));
        let mut state = peer(established);
        state.set_boot([1; 8], seen_at);
        assert!(state.is_healthy(seen_at));
        state.set_boot([2; 8], now);
        assert!(!state.is_live(now));
    }

    #[test]
    fn session_that_may_postdate_a_restart_lasts_until_replaced() {
        let seen_at = testing::now();
        let [established, now] = [1, 2].map(|second| seen_at + Duration::from_secs(second));
        let mut state = peer(seen_at);
        state.set_boot([1; 8], seen_at);
        state.established = Some(established);
        state.set_boot([2; 8], now);
        assert!(state.is_live(now) && !state.is_healthy(now));
        assert!(!state.is_live(now + LIVENESS_TIMEOUT));
        let renewed = now + Duration::from_millis(50);
        state.established = Some(renewed);
        assert!(state.is_healthy(renewed) && state.is_healthy(now + LIVENESS_TIMEOUT));
    }
}
