//! Members as peers of the tunnel: differences, never a replacement of the whole set.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::{Duration, Instant};

use zeroize::Zeroizing;

use super::book::{Book, Entry};
use super::event::{GossipState, LOST_AFTER, Output, Peer, PeerChange, SESSION_LIFETIME, Session};
use super::keyring::Keyring;
use super::relayed::Relayed;
use super::saved::SavedMember;
use crate::address::Prefixes;
use crate::name::NodeName;
use crate::seal::message::LOG_HASH_LENGTH;

/// Questions in vain, asked through the session twice a second, after which its path is doubted: other ways are tried.
const DOUBTED_AFTER: Duration = Duration::from_secs(1);
/// Between two HELLOs of who does not hear our answers. Who does asks again at once.
const UNHEARD: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10);
/// HELLOs of one peer that wait for the tunnel: one a candidate.
const WAITING_MAX: usize = 8;

/// A HELLO that is answered once the tunnel has the peer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waiting {
    pub from: SocketAddr,
    pub to: Option<IpAddr>,
    pub boot: [u8; 8],
    pub counter: u64,
    pub hash: [u8; 32],
    /// The hash of its records and statement log, if it keeps one.
    pub log_hash: Option<[u8; LOG_HASH_LENGTH]>,
}

/// Sessions that are thought to carry nothing any more.
#[derive(Debug, Clone, Copy)]
pub(super) struct Void {
    /// Those that were made until then.
    made_until: Instant,
    /// They count as lost from then on, unless there is a newer one.
    from: Instant,
}

impl Void {
    fn concerns(self, made: Instant) -> bool {
        made <= self.made_until
    }
}

/// An address at which someone has proved to receive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validated {
    pub address: SocketAddr,
    pub at: Instant,
    /// It answered a HELLO that we sent to an address from the peer's own record; else it only called under its name.
    pub asked: bool,
}

/// A peer of the tunnel.
#[derive(Debug)]
pub(super) struct PeerState {
    pub peer: Peer,
    /// The tunnel has it.
    pub ready: bool,
    pub gossip: GossipState,
    /// The peer's run, and when it was last heard.
    pub boot: Option<([u8; 8], Instant)>,
    /// Its session could carry packets when we last looked.
    pub up: bool,
    /// When its last session was made.
    pub established: Option<Instant>,
    /// Since when it was asked for a sign of life in vain.
    pub silent: Option<Instant>,
    /// Where the tunnel sends to.
    pub endpoint: Option<SocketAddr>,
    /// Sessions of an earlier run of the peer, or of a path that has changed.
    void: Option<Void>,
    /// Those of an earlier run alone: the others may still carry packets.
    ended: Option<Void>,
    /// When it first said HELLO as who has no answer, though its session seems well from here.
    asked: Option<Instant>,
    /// The number of the overlay key that the next session's preshared key is to come from.
    next_key: u8,
    /// Since when there is no session.
    pub lost: Instant,
    /// When to say HELLO next, while there is none.
    pub next_try: Instant,
    /// When HELLO was last said.
    pub tried: Option<Instant>,
    /// Where it may be reached for a handshake.
    pub validated: Option<Validated>,
    /// When we answered its HELLO: it is its turn to start a handshake.
    pub answered: Option<Instant>,
    /// When to start a handshake, while there is no session.
    pub initiate_at: Option<Instant>,
    /// When we last started one.
    pub initiated: Option<Instant>,
    pub waiting: Vec<Waiting>,
    pub relayed: Relayed,
}

impl PeerState {
    fn new(peer: Peer, now: Instant) -> Self {
        Self {
            next_key: peer.key_id,
            peer,
            ready: false,
            gossip: GossipState::Absent,
            boot: None,
            up: false,
            established: None,
            silent: None,
            endpoint: None,
            void: None,
            ended: None,
            asked: None,
            lost: now,
            next_try: now,
            tried: None,
            validated: None,
            answered: None,
            initiate_at: None,
            initiated: None,
            waiting: Vec::new(),
            relayed: Relayed::default(),
        }
    }

    /// Whether its session can carry packets.
    pub fn is_live(&self, now: Instant) -> bool {
        self.carries(self.void, now)
    }

    /// Whether its session is neither too old, nor silent, nor one of these.
    fn carries(&self, void: Option<Void>, now: Instant) -> bool {
        let is_over = |made| void.is_some_and(|void| void.concerns(made) && void.from <= now);
        self.established.is_some_and(|made| {
            now.saturating_duration_since(made) < SESSION_LIFETIME && !is_over(made)
        }) && !self.is_silent(LOST_AFTER, now)
    }

    /// Whether there is nothing to mend: its session is live, and it answers.
    pub fn is_well(&self, now: Instant) -> bool {
        self.is_live(now) && !self.is_void() && !self.is_silent(DOUBTED_AFTER, now)
    }

    fn is_silent(&self, time: Duration, now: Instant) -> bool {
        let silent = self.silent;
        silent.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }

    /// Whether its next session has another preshared key, and there is none that would end with it: also a doubted one may
    /// still carry packets.
    pub fn wants_other_key(&self, now: Instant) -> bool {
        self.next_key != self.peer.key_id && !self.has_session(now)
    }

    fn has_session(&self, now: Instant) -> bool {
        self.carries(self.ended, now)
    }

    /// When its session ends unless it is renewed.
    pub fn expires(&self) -> Option<Instant> {
        self.established.map(|made| made + SESSION_LIFETIME)
    }

    /// Takes the tunnel's view.
    pub fn set_session(&mut self, session: &Session, now: Instant) {
        self.established = session.age.and_then(|age| now.checked_sub(age));
        self.silent = session.unanswered.and_then(|time| now.checked_sub(time));
        self.endpoint = session.endpoint;
    }

    /// Notes the peer's run; a new one has none of the old one's sessions. One that was made since the old one was heard may be
    /// the new one's already: it lasts until there is another.
    pub fn set_boot(&mut self, boot: [u8; 8], now: Instant) {
        if !self.may_run(boot) {
            let patience = if self.is_newer_than_boot() {
                LOST_AFTER
            } else {
                Duration::ZERO
            };
            self.void = Some(Void {
                made_until: now,
                from: now + patience,
            });
            self.ended = self.void;
            self.next_try = now;
        }
        self.boot = Some((boot, now));
    }

    /// Whether the session may be that run's: of a peer that came through a relay, a new run is not heard before its session.
    pub fn may_run(&self, boot: [u8; 8]) -> bool {
        self.boot.is_none_or(|(known, _)| known == boot)
            || self.has_relays() && self.is_newer_than_boot()
    }

    /// Whether its session was made since its run was last heard.
    fn is_newer_than_boot(&self) -> bool {
        let times = self.established.zip(self.boot);
        times.is_some_and(|(made, (_, heard))| made > heard)
    }

    /// One end of the path has changed: whether the session still works is to be found out by a new one.
    pub fn doubt(&mut self, now: Instant) {
        self.void = Some(Void {
            made_until: now,
            from: now,
        });
    }

    /// It says HELLO from the address that its packets go to, and has no answer of ours from there. Whether it goes on with that, though
    /// its session seems well from here: so it does not hear us.
    fn asks_in_vain(&mut self, now: Instant) -> bool {
        let since = |first: Instant| now.saturating_duration_since(first);
        let time = self.asked.map(since).filter(|time| *time < UNHEARD.end);
        if time.is_none_or(|time| time >= UNHEARD.start) {
            self.asked = Some(now);
        }
        time.is_some_and(|time| time >= UNHEARD.start) && self.is_well(now)
    }

    /// It says HELLO from there with an answer of ours.
    pub fn hears_us(&mut self, from: SocketAddr) {
        if self.endpoint == Some(from) {
            self.asked = None;
        }
    }

    /// Whether the session is to be replaced at once, rather than given a second to answer.
    pub fn is_void(&self) -> bool {
        let times = self.void.zip(self.established);
        times.is_some_and(|(void, made)| void.concerns(made))
    }

    /// Keeps a HELLO until the tunnel is ready; the newest of each address.
    pub fn wait(&mut self, hello: Waiting) {
        self.waiting.retain(|waiting| waiting.from != hello.from);
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push(hello);
        }
    }
}

/// All peers of the tunnel, by WireGuard key.
#[derive(Debug, Default)]
pub(super) struct Membership {
    pub peers: BTreeMap<[u8; 32], PeerState>,
    holders: BTreeMap<Ipv4Addr, NodeName>,
    hosts: Vec<(NodeName, Vec<IpAddr>)>,
}

impl Membership {
    /// No peers yet. Of `members` with one IPv4 address the first has it, as [`super::Core::saved`] left them.
    pub fn new(members: &[SavedMember], prefixes: &Prefixes) -> Self {
        let mut holders = BTreeMap::new();
        for member in members {
            let (name, attempt) = (member.record.name(), member.record.content().attempt);
            let address = prefixes.overlay_v4(name, attempt);
            holders.entry(address).or_insert_with(|| name.clone());
        }
        Self {
            holders,
            ..Self::default()
        }
    }

    /// Whether the node has an IPv4 address, which no other has then.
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

    /// The run `boot` of a peer says HELLO as who had no answer from us. Returns the peer if it does not hear us.
    pub fn asked_from(
        &mut self,
        from: SocketAddr,
        boot: [u8; 8],
        now: Instant,
    ) -> Option<[u8; 32]> {
        let asks = |state: &&mut PeerState| {
            state.endpoint == Some(from) && state.boot.is_some_and(|(known, _)| known == boot)
        };
        let state = self.peers.values_mut().find(asks)?;
        state.asks_in_vain(now).then_some(state.peer.public_key)
    }

    pub fn live(&self, now: Instant) -> impl Iterator<Item = &PeerState> {
        self.peers.values().filter(move |state| state.is_live(now))
    }

    /// Whether any peer has fallen silent within this time.
    pub fn has_lost_any(&self, time: Duration, now: Instant) -> bool {
        let lately = |since: Instant| now.saturating_duration_since(since) < time;
        let mut unwell = self.peers.values().filter(|state| !state.is_well(now));
        unwell.any(|state| state.established.is_some() && (state.up || lately(state.lost)))
    }

    /// Whether a peer of the tunnel has been without contact for too long.
    pub fn has_dormant(&self, book: &Book, now: Instant) -> bool {
        let is_peer = |entry: &&Entry| self.peers.contains_key(&entry.record.content().wireguard);
        book.entries()
            .filter(is_peer)
            .any(|entry| entry.is_dormant(now))
    }

    /// Brings the tunnel's peers and the hosts file in line with the book. Sessions of unchanged peers are not touched.
    pub fn reconcile(
        &mut self,
        book: &Book,
        master: Option<&NodeName>,
        keyring: &Keyring,
        now: Instant,
    ) -> Vec<Output> {
        self.hold_addresses(book, master);
        let awake = book.entries().filter(|entry| !entry.is_dormant(now));
        let wanted: BTreeMap<[u8; 32], (Peer, u8)> = awake
            .map(|entry| self.peer(entry, book, keyring, now))
            .map(|(peer, next_key)| (peer.public_key, (peer, next_key)))
            .collect();
        let mut outputs = Vec::new();
        self.peers.retain(|public_key, state| {
            let kept = wanted.contains_key(public_key);
            if !kept {
                let (name, public_key) = (state.peer.name.clone(), *public_key);
                outputs.push(Output::Peer(PeerChange::Removed { name, public_key }));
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
                // Until the tunnel has the other preshared key, no handshake would succeed.
                state.ready &= state.peer.preshared_key == peer.preshared_key;
                state.peer = peer.clone();
            } else {
                let state = PeerState::new(peer.clone(), now);
                self.peers.insert(public_key, state);
            }
            outputs.push(Output::Peer(PeerChange::Set(peer)));
        }
        let hosts = self.hosts(book);
        if hosts != self.hosts {
            self.hosts = hosts.clone();
            outputs.push(Output::Hosts(hosts));
        }
        outputs
    }

    /// The peer, and the overlay key of its next session. Its preshared key comes from the newest that both sides have, and stays
    /// for as long as there is a session: that would end with it, and packets be lost.
    fn peer(&self, entry: &Entry, book: &Book, keyring: &Keyring, now: Instant) -> (Peer, u8) {
        let content = entry.record.content();
        let keys = keyring.common(content.key_ids);
        let known = self.peers.get(&content.wireguard);
        let known =
            known.filter(|state| state.peer.key_id == keys.key_id || state.has_session(now));
        let preshared =
            || Zeroizing::new(keys.preshared(&book.own().content().wireguard, &content.wireguard));
        let peer = Peer {
            name: content.name.clone(),
            public_key: content.wireguard,
            preshared_key: known.map_or_else(preshared, |state| state.peer.preshared_key.clone()),
            key_id: known.map_or(keys.key_id, |state| state.peer.key_id),
            overlay_v6: entry.overlay.v6,
            overlay_v4: self.holds(entry).then_some(entry.overlay.v4),
            mtu: content.mtu,
            datastore: entry.record.datastore(),
            refounded: entry.record.content().refounded(),
            server_settings: entry.record.content().server_settings().to_vec(),
        };
        (peer, keys.key_id)
    }

    fn holds(&self, entry: &Entry) -> bool {
        self.holders.get(&entry.overlay.v4) == Some(entry.record.name())
    }

    /// Each IPv4 address belongs to one node: us, the master, who had it before, who has settled, or the lower name. Names and
    /// attempts are for any member to choose, so that without the first three it could take another's.
    fn hold_addresses(&mut self, book: &Book, master: Option<&NodeName>) {
        let mut holders: BTreeMap<Ipv4Addr, ([bool; 3], &NodeName)> = BTreeMap::new();
        // Who computes them in another way has another one than we think.
        let alike = |entry: &&Entry| entry.record.addressing() == book.own().addressing();
        for entry in book.entries().filter(alike) {
            let name = entry.record.name();
            let claim = (
                [
                    Some(name) != master,
                    !self.holds(entry),
                    !entry.record.is_settled(),
                ],
                name,
            );
            let best = holders.entry(entry.overlay.v4).or_insert(claim);
            *best = claim.min(*best);
        }
        holders.insert(book.own_overlay().v4, ([false; 3], book.own().name()));
        self.holders = holders
            .into_iter()
            .map(|(address, (_, name))| (address, name.clone()))
            .collect();
    }

    fn hosts(&self, book: &Book) -> Vec<(NodeName, Vec<IpAddr>)> {
        let own = book.own_overlay();
        let own = (
            book.own().name().clone(),
            vec![own.v4.into(), own.v6.into()],
        );
        let others = book
            .entries()
            .filter(|entry| entry.is_confirmed())
            .map(|entry| {
                let v4 = self.holds(entry).then_some(IpAddr::V4(entry.overlay.v4));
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
    use crate::core::testing;
    use crate::record::Datastore;

    fn peer(established: Instant) -> PeerState {
        let peer = Peer {
            name: "n1".parse().expect("a name"),
            public_key: [1; 32],
            preshared_key: Zeroizing::new([0; 32]),
            key_id: 0,
            overlay_v6: "fd00::1".parse().expect("an address"),
            overlay_v4: None,
            mtu: 1320,
            datastore: Datastore::default(),
            refounded: 0,
            server_settings: Vec::new(),
        };
        let mut state = PeerState::new(peer, established);
        state.established = Some(established);
        state
    }

    #[test]
    fn a_peer_that_was_restarted_has_none_of_its_sessions_of_before() {
        let made = testing::now();
        let [heard, now] = [1, 2].map(|second| made + Duration::from_secs(second));
        let mut state = peer(made);
        state.set_boot([1; 8], heard);
        assert!(state.is_well(heard));
        state.set_boot([2; 8], now);
        assert!(!state.is_live(now));
    }

    #[test]
    fn a_session_that_may_be_the_new_runs_lasts_until_there_is_another() {
        let heard = testing::now();
        let [made, now] = [1, 2].map(|second| heard + Duration::from_secs(second));
        let mut state = peer(heard);
        state.set_boot([1; 8], heard);
        state.established = Some(made);
        state.set_boot([2; 8], now);
        assert!(state.is_live(now) && !state.is_well(now));
        assert!(!state.is_live(now + LOST_AFTER));
        let renewed = now + Duration::from_millis(50);
        state.established = Some(renewed);
        assert!(state.is_well(renewed) && state.is_well(now + LOST_AFTER));
    }
}
