//! The UDP socket on the overlay. It is read once per tick, so it needs no thread or wakeup.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use hepto_config::INGRESS_CHECK_PORT;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress_failover::{MAX_MESSAGE_BYTES, Message};
use hepto_net::Netns;
use nix::sys::socket::{setsockopt, sockopt};

use crate::node::settings::OVERLAY_LINK;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Limits both the datagrams read per tick and the messages that wait.
const MAX_MESSAGES: usize = 256;

pub(super) struct Socket {
    netns: Netns,
    /// The last attempt to bind: its address, its time and its result.
    bound: Option<(IpAddr, Instant, io::Result<UdpSocket>)>,
    messages: Vec<(IpAddr, Message)>,
    /// The zone of the ingress names, according to the last announcement that had one.
    pub announced_zone: Option<String>,
}

impl Socket {
    pub fn new(netns: Netns) -> Self {
        Socket {
            netns,
            bound: None,
            messages: Vec::new(),
            announced_zone: None,
        }
    }

    /// Binds to this overlay address, unless that is done or has just failed.
    pub fn bind(&mut self, address: IpAddr) {
        if let Some((bound, at, result)) = &self.bound
            && *bound == address
            && (result.is_ok() || at.elapsed() < RETRY_INTERVAL)
        {
            return;
        }
        let result = self.netns.run(move || open(address)).flatten();
        self.bound = Some((address, Instant::now(), result));
    }

    /// Reads the datagrams that have arrived. Only an ingress node needs more than requests.
    pub fn receive(&mut self, is_ingress_node: bool) {
        let Some((_, _, Ok(socket))) = &self.bound else {
            return;
        };
        // One more byte, so that a truncated datagram is too long to decode.
        let mut buffer = [0; MAX_MESSAGE_BYTES + 1];
        for _ in self.messages.len()..MAX_MESSAGES {
            let Ok((length, source)) = socket.recv_from(&mut buffer) else {
                break;
            };
            // A pod's datagram is masqueraded to its node's address, but cannot get this port.
            let is_from_node = source.port() == INGRESS_CHECK_PORT;
            let Some(message) = Message::decode(&buffer[..length]).filter(|_| is_from_node) else {
                continue;
            };
            if let Message::Announce(announcement) = &message
                && let Some(usage) = &announcement.zone
            {
                self.announced_zone = Some(usage.bucket.clone());
            }
            if is_ingress_node || matches!(message, Message::Request { .. }) {
                self.messages.push((source.ip(), message));
            }
        }
    }

    pub fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    /// The messages that were received, with their source addresses.
    pub fn take_messages(&mut self) -> Vec<(IpAddr, Message)> {
        std::mem::take(&mut self.messages)
    }

    pub fn send(&self, to: IpAddr, message: &Message) {
        if let Some((_, _, Ok(socket))) = &self.bound
            && let Err(error) = socket.send_to(&message.encode(), (to, INGRESS_CHECK_PORT))
        {
            tracing::debug!("cannot send an ingress message to {to}: {error}");
        }
    }

    pub fn problem(&self) -> Option<Diagnostic> {
        let error = self.bound.as_ref()?.2.as_ref().err()?;
        Some(diagnostic!(
            W_INGRESS_SOCKET,
            port = INGRESS_CHECK_PORT,
            error
        ))
    }
}

fn open(address: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, INGRESS_CHECK_PORT))?;
    // Only the tunnel authenticates source addresses, and the firewall may be turned off.
    setsockopt(&socket, sockopt::BindToDevice, &OVERLAY_LINK.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
