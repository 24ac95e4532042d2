//! Kernel notifications for one namespace, reduced to the affected link or table. Callers query the
//! details, because notifications can be lost and responses cannot.

use std::io;
use std::net::IpAddr;

use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rtnetlink::sys::{Socket, SocketAddr};
use tokio::io::unix::AsyncFd;

/// The notifications to subscribe to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Group {
    /// Links and addresses.
    Addresses,
    /// Links, addresses and routes of both families.
    Everything,
    /// Removals from nftables' tables for IP.
    Nftables,
    /// Every committed nftables transaction.
    NftCommits,
}

/// A change reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Notification {
    /// A link was added, changed or removed.
    Link { index: u32, name: Option<String> },
    /// An address on this link was added, changed or removed.
    Address { link: u32, address: Option<IpAddr> },
    /// A route over this link was added, changed or removed.
    Route { link: u32 },
    /// Something was removed from this table, or the table itself was.
    Removed { table: String },
    /// An nftables transaction was committed.
    Commit,
    /// Notifications were lost, so anything may have changed.
    Overrun,
}

/// A subscribed socket that is not yet registered with a runtime. It already queues notifications.
pub(crate) struct SubscriptionSocket {
    socket: Socket,
    group: Group,
}

const ADDRESSES: [MulticastGroup; 3] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
];
const ROUTES: [MulticastGroup; 2] = [MulticastGroup::Ipv4Route, MulticastGroup::Ipv6Route];

/// `NFNLGRP_NFTABLES` (linux/netfilter/nfnetlink.h).
const NFTABLES_GROUP: u32 = 7;

/// Room for a burst, such as the routes of all nodes at once. The kernel doubles it and counts its
/// own overhead.
const RECEIVE_BUFFER: u32 = 256 * 1024;

impl SubscriptionSocket {
    /// Subscribes in the calling thread's namespace.
    pub fn open(group: Group) -> io::Result<SubscriptionSocket> {
        let protocol = match group {
            Group::Addresses | Group::Everything => NETLINK_ROUTE,
            Group::Nftables | Group::NftCommits => NETLINK_NETFILTER,
        };
        let mut socket = Socket::new(protocol)?;
        socket.set_non_blocking(true)?;
        socket.set_rx_buf_sz(RECEIVE_BUFFER)?;
        socket.bind(&SocketAddr::new(0, 0))?;
        let groups: Vec<u32> = match group {
            Group::Addresses => ADDRESSES.map(|group| group as u32).to_vec(),
            Group::Everything => {
                let all = ADDRESSES.into_iter().chain(ROUTES);
                all.map(|group| group as u32).collect()
            }
            Group::Nftables | Group::NftCommits => vec![NFTABLES_GROUP],
        };
        for group in groups {
            socket.add_membership(group)?;
        }
        Ok(SubscriptionSocket { socket, group })
    }
}

/// A subscription that is registered with the runtime.
#[derive(Debug)]
pub(crate) struct Subscription {
    socket: AsyncFd<Socket>,
    group: Group,
}

impl Subscription {
    pub fn attach(socket: SubscriptionSocket) -> io::Result<Subscription> {
        Ok(Subscription {
            socket: super::message::async_fd(socket.socket)?,
            group: socket.group,
        })
    }

    /// Waits for a datagram, then returns all queued notifications. Cancel-safe: it never yields
    /// after reading.
    pub async fn next(&mut self) -> io::Result<Vec<Notification>> {
        loop {
            let mut guard = self.socket.readable_mut().await?;
            let mut notifications = Vec::new();
            let mut any = false;
            loop {
                match guard.get_inner().recv_from_full() {
                    Ok((datagram, _)) => {
                        any = true;
                        read(self.group, &datagram, &mut notifications);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        guard.clear_ready();
                        break;
                    }
                    Err(error)
                        if error.raw_os_error() == Some(nix::errno::Errno::ENOBUFS as i32) =>
                    {
                        any = true;
                        notifications.push(Notification::Overrun);
                    }
                    Err(error) => return Err(error),
                }
            }
            if any {
                return Ok(notifications);
            }
        }
    }
}

/// The length of a message's header, `struct nlmsghdr`.
const HEADER: usize = 16;

fn read(group: Group, mut datagram: &[u8], notifications: &mut Vec<Notification>) {
    while let Some(length) = datagram
        .first_chunk::<4>()
        .map(|bytes| u32::from_ne_bytes(*bytes) as usize)
    {
        if length < HEADER || length > datagram.len() {
            notifications.push(Notification::Overrun);
            return;
        }
        let message = &datagram[..length];
        match group {
            Group::Addresses | Group::Everything => parse_route_message(message, notifications),
            Group::Nftables => notifications.extend(parse_removal(message)),
            Group::NftCommits => {
                if is_commit(message) {
                    notifications.push(Notification::Commit);
                }
            }
        }
        datagram = datagram
            .get(length.next_multiple_of(4)..)
            .unwrap_or_default();
    }
}

fn parse_route_message(message: &[u8], notifications: &mut Vec<Notification>) {
    use RouteNetlinkMessage as M;
    let Ok(message) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(message) else {
        // A message from a newer kernel that the library cannot parse may concern anything.
        notifications.push(Notification::Overrun);
        return;
    };
    let NetlinkPayload::InnerMessage(message) = message.payload else {
        return;
    };
    match message {
        M::NewLink(link) | M::DelLink(link) => {
            let name = link
                .attributes
                .into_iter()
                .find_map(|attribute| match attribute {
                    LinkAttribute::IfName(name) => Some(name),
                    _ => None,
                });
            notifications.push(Notification::Link {
                index: link.header.index,
                name,
            });
        }
        M::NewAddress(address) | M::DelAddress(address) => {
            notifications.push(Notification::Address {
                link: address.header.index,
                address: super::message::address(&address).map(|address| address.net.addr()),
            });
        }
        M::NewRoute(route) | M::DelRoute(route) => {
            notifications.extend(links_of(&route).map(|link| Notification::Route { link }));
        }
        _ => {}
    }
}

fn links_of(route: &RouteMessage) -> impl Iterator<Item = u32> {
    route
        .attributes
        .iter()
        .flat_map(|attribute| match attribute {
            RouteAttribute::Oif(link) => vec![*link],
            RouteAttribute::MultiPath(hops) => hops.iter().map(|hop| hop.interface_index).collect(),
            _ => Vec::new(),
        })
}

/// The subsystem of nftables (`NFNL_SUBSYS_NFTABLES`), in the upper byte of a message's type; below
/// it `NFT_MSG_DELTABLE`, `DELCHAIN` and `DELRULE` (linux/netfilter/nf_tables.h).
const NFTABLES: u8 = 10;
const DELETIONS: [u8; 3] = [2, 5, 8];
/// `NFPROTO_INET`, and `NFPROTO_IPV4` and `_IPV6`, which iptables uses; in the first byte after the
/// header (`struct nfgenmsg`, four bytes).
const INET: u8 = 1;
const FAMILIES: [u8; 3] = [INET, 2, 10];
/// `NFTA_TABLE_NAME`, `NFTA_CHAIN_TABLE` and `NFTA_RULE_TABLE` all are 1.
const TABLE: u16 = 1;

/// `NFT_MSG_NEWGEN`, which ends every transaction.
const NEW_GENERATION: u8 = 15;

fn is_commit(message: &[u8]) -> bool {
    let kind = u16::from_le_bytes([NEW_GENERATION, NFTABLES]);
    message.get(4..6) == Some(&kind.to_ne_bytes()[..])
}

fn parse_removal(message: &[u8]) -> Option<Notification> {
    let [kind, subsystem] = u16::from_ne_bytes(*message.get(4..)?.first_chunk()?).to_le_bytes();
    let family = message.get(HEADER)?;
    if subsystem != NFTABLES || !DELETIONS.contains(&kind) || !FAMILIES.contains(family) {
        return None;
    }
    let mut attributes = message.get(HEADER + 4..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let kind = u16::from_ne_bytes(*attributes.get(2..)?.first_chunk()?);
        if kind == TABLE {
            let name = attributes.get(4..length)?.split(|byte| *byte == 0).next()?;
            return Some(Notification::Removed {
                table: String::from_utf8_lossy(name).into_owned(),
            });
        }
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nft(kind: u8, family: u8, table: &str) -> Vec<u8> {
        let mut attribute = Vec::new();
        attribute.extend(u16::to_ne_bytes(4 + table.len() as u16 + 1));
        attribute.extend(u16::to_ne_bytes(1));
        attribute.extend(table.as_bytes());
        attribute.push(0);
        attribute.resize(attribute.len().next_multiple_of(4), 0);
        let mut message = Vec::new();
        message.extend(u32::to_ne_bytes((HEADER + 4 + attribute.len()) as u32));
        message.extend(u16::to_ne_bytes(u16::from(NFTABLES) << 8 | u16::from(kind)));
        message.extend([0; 10]);
        message.extend([family, 0, 0, 0]);
        message.extend(attribute);
        message
    }

    #[test]
    fn only_removals_from_ip_tables_are_reported() {
        let mut notifications = Vec::new();
        let all = [
            nft(2, INET, "hepto"),
            nft(0, INET, "hepto"),
            nft(8, 7, "a bridge's"),
            nft(8, INET, "kube-proxy"),
            nft(8, 10, "raw"),
        ];
        read(Group::Nftables, &all.concat(), &mut notifications);
        assert_eq!(
            notifications,
            [
                Notification::Removed {
                    table: "hepto".into()
                },
                Notification::Removed {
                    table: "kube-proxy".into()
                },
                Notification::Removed {
                    table: "raw".into()
                }
            ]
        );
    }

    proptest::proptest! {
        #[test]
        fn parsing_never_panics(
            bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..64),
            claimed in 0..80_u32,
        ) {
            let mut datagram = claimed.to_ne_bytes().to_vec();
            datagram.extend(u16::to_ne_bytes(u16::from(NFTABLES) << 8 | 2));
            datagram.extend([0; 10]);
            datagram.extend([INET, 0, 0, 0]);
            datagram.extend(bytes);
            read(Group::Nftables, &datagram, &mut Vec::new());
        }
    }

    #[test]
    fn truncated_datagram_is_an_overrun() {
        for cut in 1..nft(2, INET, "hepto").len() {
            let mut notifications = Vec::new();
            read(
                Group::Nftables,
                &nft(2, INET, "hepto")[..cut],
                &mut notifications,
            );
            assert!(
                cut < 4 || notifications == [Notification::Overrun],
                "{cut}: {notifications:?}"
            );
        }
    }
}
