//! Responds to path probes. Responses and dial-backs go only to the request's source IP address.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use super::unauthenticated_limits::Verdict;
use super::{Core, Output};
use crate::seal::message::{Header, Kind};
use crate::seal::probe::{FLAG_DIALLED, FLAG_LIMITED, Probe, ProbeResponse, REQUEST_MIN};

impl Core {
    /// Handles the message. Returns `None` if it is malformed. `length` is the datagram's size.
    pub(super) fn on_probe(
        &mut self,
        header: &Header,
        rest: &[u8],
        length: usize,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> Option<()> {
        let Probe::Request { dial } = Probe::parse(rest)? else {
            // A core sends no probe requests. Clients that do use their own socket.
            self.counters.unsolicited += 1;
            return Some(());
        };
        if length < REQUEST_MIN {
            return None;
        }
        match self
            .admission
            .check_probe(from, header.boot, header.counter, &header.token, now)
        {
            Verdict::Pass => {}
            // No token is sent. A client gets one by sending a HELLO first.
            other => {
                self.count_dropped(other);
                return Some(());
            }
        }
        let echo = header.counter;
        let flags = match dial {
            None => 0,
            Some(port) if self.admission.may_dial(from.ip(), now) => {
                let header = self.next_header(Kind::Probe, from, now);
                let body = Probe::DialBack { echo }.write(&header, 0);
                let bytes = self.encrypt(&body, self.keys_for(from)[0]).1;
                let destination = SocketAddr::new(from.ip(), port);
                self.outputs.push_back(Output::DialBack {
                    to: destination,
                    from: to,
                    bytes,
                });
                FLAG_DIALLED
            }
            Some(_) => {
                self.counters.limited += 1;
                FLAG_LIMITED
            }
        };
        let response = ProbeResponse {
            echo,
            observed: from,
            length: u16::try_from(length).unwrap_or(u16::MAX),
            flags,
        };
        let header = self.next_header(Kind::Probe, from, now);
        self.transmit(from, to, &Probe::Response(response).write(&header, 0));
        Some(())
    }
}
