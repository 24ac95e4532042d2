//! Bandwidth limits of the uplink, as a pure description of qdiscs, classes and filters that
//! `netlink/traffic.rs` installs.
//!
//! Each direction has one HTB tree. Its leaf classes are, in order of priority: mesh control
//! (handshakes, keepalives, probes, neighbor discovery), cluster traffic, the default class, and
//! backups. Each is guaranteed a share of the rate, so a saturated limit never breaks a session.
//! Under an automatic limit, traffic to the local network has a class that only the configured limit
//! restricts. Incoming traffic is redirected through an ifb device ([`INGRESS`]), because the kernel
//! shapes only egress.

pub(crate) mod filter;

/// The packet mark of outgoing cluster traffic: etcd, the API server and DNS. Marks are the minor
/// numbers of their classes, and do not overlap the bits that kube-proxy and flannel use.
pub const CLUSTER_MARK: u32 = CLUSTER as u32;
/// The packet mark of outgoing backups and snapshots.
pub const BACKUP_MARK: u32 = BACKUP as u32;

/// The ifb device that shapes incoming traffic, in the node's namespace.
pub const INGRESS: &str = "uplink-in";

/// The bandwidth limits, and the port that identifies mesh packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bandwidth {
    /// The limit per direction.
    pub rates: Rates,
    /// The mesh's public UDP port.
    pub mesh_port: u16,
}

/// Limits in bits per second; `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rates {
    /// Egress limit.
    pub up: Option<u64>,
    /// Ingress limit.
    pub down: Option<u64>,
}

/// A traffic direction on the uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Egress: sent by the node.
    Up,
    /// Ingress: received by the node.
    Down,
}

impl Direction {
    /// Both directions, for iteration.
    pub const BOTH: [Direction; 2] = [Direction::Up, Direction::Down];
}

impl Rates {
    /// Returns the limit of one direction.
    pub fn of(&self, direction: Direction) -> Option<u64> {
        match direction {
            Direction::Up => self.up,
            Direction::Down => self.down,
        }
    }

    pub(crate) fn set(&mut self, direction: Direction, rate: Option<u64>) {
        match direction {
            Direction::Up => self.up = rate,
            Direction::Down => self.down = rate,
        }
    }

    /// Rounds down to whole bytes per second, as the kernel stores them.
    pub(crate) fn rounded(self) -> Rates {
        let round = |rate: Option<u64>| rate.map(|rate| rate / 8 * 8);
        Rates {
            up: round(self.up),
            down: round(self.down),
        }
    }
}

/// Traffic counters since the limits were set; `None` for an unlimited direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShaperStats {
    /// Egress counters.
    pub up: Option<Traffic>,
    /// Ingress counters.
    pub down: Option<Traffic>,
}

/// The counters of one shaper.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes let through.
    pub bytes: u64,
    /// Packets dropped.
    pub dropped: u64,
}

/// The byte counters of one direction of the uplink.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// All bytes since the uplink was created.
    pub total: u64,
    /// Bytes that have passed the automatic limit since it was added; `None` if there is none.
    pub limited: Option<u64>,
}

/// An HTB class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Class {
    /// The lower half of the class handle.
    pub minor: u16,
    /// The parent's minor number; 0 is the root qdisc.
    pub parent: u16,
    /// Guaranteed rate in bytes per second.
    pub rate: u32,
    /// Maximum rate when borrowing, in bytes per second.
    pub ceiling: u32,
    /// The class with the lowest value borrows first.
    pub priority: u32,
}

/// The class that enforces the configured limit.
const TOTAL: u16 = 1;
/// The class that enforces the automatic limit.
pub(crate) const INTERNET: u16 = 2;
/// The class for handshakes, keepalives, probes and neighbor discovery.
pub(crate) const CONTROL: u16 = 0x10;
/// The class for etcd, the API server and DNS.
pub(crate) const CLUSTER: u16 = 0x18;
/// The class for pods, image pulls and relayed traffic.
pub(crate) const DEFAULT: u16 = 0x20;
/// The class for backups and snapshots.
pub(crate) const BACKUP: u16 = 0x30;
/// The class for the local network. It exists only under an automatic limit.
pub(crate) const LOCAL: u16 = 0x40;

/// The limits of one direction, in bits per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    /// The configured limit, for all traffic.
    pub cap: Option<u64>,
    /// The automatic limit, for traffic that leaves the local network.
    pub automatic: Option<u64>,
}

impl Shape {
    pub(crate) fn fixed(rate: u64) -> Shape {
        Shape {
            cap: Some(rate),
            automatic: None,
        }
    }

    /// Returns the classes, each after its parent.
    pub(crate) fn classes(&self) -> Vec<Class> {
        let total = self.cap.map_or(u32::MAX, bytes);
        // A class may always send at its guaranteed rate, so the guarantees must fit in the total.
        let internet = self
            .automatic
            .map_or(total, |rate| bytes(rate).min(total - total / 100));
        let class = |minor, parent, rate, ceiling, priority| Class {
            minor,
            parent,
            rate,
            ceiling,
            priority,
        };
        let leaf = |minor, tenths: u32, priority| {
            class(minor, INTERNET, internet / 10 * tenths, internet, priority)
        };
        // Under a configured limit, the local network keeps at least a fifth of it, because etcd
        // between the masters of one home shares that class's queue with bulk transfers.
        let guaranteed = match (self.cap, self.automatic) {
            (Some(_), Some(_)) => internet / 10 * 8,
            _ => internet,
        };
        let mut classes = vec![
            class(TOTAL, 0, total, total, 0),
            class(INTERNET, TOTAL, guaranteed, internet, 0),
            leaf(CONTROL, 1, 0),
            leaf(CLUSTER, 3, 1),
            leaf(DEFAULT, 3, 2),
            leaf(BACKUP, 1, 3),
        ];
        if self.automatic.is_some() {
            classes.push(class(LOCAL, TOTAL, total - guaranteed, total, 2));
        }
        classes
    }

    /// Burst size of a class in bytes, at least a few packets. A burst passes into the router's
    /// queue, so it lasts 5 ms under an automatic limit, and 20 ms otherwise.
    pub(crate) fn burst(&self, class: &Class) -> u32 {
        match self.automatic {
            Some(_) => (class.ceiling / 200).max(3_000),
            None => (class.ceiling / 50).max(6_000),
        }
    }

    /// Queue size of a leaf class in bytes; `None` for inner classes. Every queue holds a GSO
    /// packet of 64 KiB, and all together stay below the tunnel's send buffer, so that a handshake
    /// still fits there.
    pub(crate) fn queue_limit(&self, class: &Class) -> Option<u32> {
        const MIN_BYTES: u32 = 96 << 10;
        const MAX_BYTES: u32 = 1 << 20;
        match (class.minor, self.automatic) {
            (TOTAL | INTERNET, _) => None,
            (CONTROL, _) => Some(MIN_BYTES),
            // WireGuard's replay window rejects a datagram that 1024 later ones have overtaken. At
            // a tenth of the rate, about 600 full-size datagrams overtake a queue of this size.
            (BACKUP, _) => Some(MIN_BYTES),
            (DEFAULT, None) => Some((class.ceiling / 5).clamp(2 * MIN_BYTES, MAX_BYTES)),
            _ => Some((class.ceiling / 20).clamp(MIN_BYTES, MAX_BYTES)),
        }
    }
}

/// Converts to bytes per second. The kernel's 32-bit field is enough for any uplink.
pub(crate) fn bytes(rate: u64) -> u32 {
    u32::try_from(rate / 8).unwrap_or(u32::MAX)
}

/// Target queue delay in microseconds: 5 ms, but at least the time to send 1.5 full packets.
pub(crate) fn target_delay(rate: u32) -> u32 {
    const MAX_FRAME_BYTES: u64 = 1514;
    let packet = MAX_FRAME_BYTES * 1_500_000 / u64::from(rate.max(1));
    u32::try_from(packet).unwrap_or(u32::MAX).max(5_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn automatic(cap: Option<u64>, rate: u64) -> Shape {
        Shape {
            cap,
            automatic: Some(rate),
        }
    }

    #[test]
    fn guaranteed_rates_never_exceed_the_parent() {
        for rate in [1_000_000, 20_000_000, 32_000_000_000] {
            for shape in [
                Shape::fixed(rate),
                automatic(None, rate),
                automatic(Some(rate), rate / 2),
                automatic(Some(rate), 2 * rate),
            ] {
                let classes = shape.classes();
                for parent in &classes {
                    let children = classes.iter().filter(|class| class.parent == parent.minor);
                    let sum: u64 = children.map(|class| u64::from(class.rate)).sum();
                    assert!(sum <= u64::from(parent.rate), "{shape:?}");
                    assert!(parent.rate > 0 && parent.ceiling <= classes[0].ceiling);
                }
                assert_eq!(classes[0].ceiling, shape.cap.map_or(u32::MAX, bytes));
            }
        }
    }

    #[test]
    fn automatic_limit_does_not_apply_to_local_traffic() {
        let classes = automatic(Some(80_000_000), 8_000_000).classes();
        let ceiling = |minor| {
            classes
                .iter()
                .find(|class| class.minor == minor)
                .unwrap()
                .ceiling
        };
        assert_eq!((ceiling(LOCAL), ceiling(DEFAULT)), (10_000_000, 1_000_000));
    }

    #[test]
    fn target_delay_covers_a_full_packet() {
        assert_eq!(
            (target_delay(125_000), target_delay(2_500_000)),
            (18_168, 5_000)
        );
    }
}
