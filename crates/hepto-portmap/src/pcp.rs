//! Port Control Protocol (RFC 6887), of which we speak MAP alone.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use crate::core::{Answer, LEASE, Mapping, Way};
use crate::udp::{self, Attempts, Ending, NoResponse};

const VERSION: u8 = 2;
const MAP: u8 = 1;
const RESPONSE: u8 = 0x80;
const UDP: u8 = 17;
/// Header and MAP's own part (§7.1, §11.1).
const LENGTH: usize = 60;

/// By which a router knows who opened a port: it lets nobody else renew or close it (§11.1).
pub type Nonce = [u8; 12];

/// Asks for a port, or for a longer lease of it.
pub fn open(
    way: &Way,
    nonce: &Nonce,
    port: u16,
    external: u16,
    attempts: Attempts,
    ending: &Ending,
) -> Answer {
    let question = request(way, nonce, port, external, LEASE);
    match udp::ask(way, &question, attempts, ending, |bytes| {
        parse(bytes, nonce, port)
    }) {
        Ok(answer) => answer,
        Err(NoResponse::TimedOut) => Answer::Unconfirmed(external),
        Err(NoResponse::Unreachable) => Answer::Silent,
    }
}

/// Gives a port back (§15.1). Whether the router has heard it.
pub fn close(mapping: &Mapping, nonce: &Nonce, ending: &Ending) -> bool {
    let Mapping { way, port, .. } = mapping;
    let question = request(way, nonce, *port, 0, Duration::ZERO);
    udp::ask(way, &question, Attempts::Few, ending, |bytes| {
        parse(bytes, nonce, *port)
    })
    .is_ok()
}

fn request(way: &Way, nonce: &Nonce, port: u16, external: u16, lease: Duration) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(LENGTH);
    bytes.extend([VERSION, MAP, 0, 0]);
    bytes.extend(seconds(lease).to_be_bytes());
    bytes.extend(wide(way.own).octets());
    bytes.extend(nonce);
    bytes.extend([UDP, 0, 0, 0]);
    bytes.extend(port.to_be_bytes());
    bytes.extend(external.to_be_bytes());
    // Any address outside, of the same family.
    let any = match way.own {
        IpAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.to_ipv6_mapped(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED,
    };
    bytes.extend(any.octets());
    bytes
}

/// What a lease is in a message: whole seconds.
pub fn seconds(lease: Duration) -> u32 {
    u32::try_from(lease.as_secs()).unwrap_or(u32::MAX)
}

fn wide(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}

/// None for what is no answer to our question.
pub fn parse(bytes: &[u8], nonce: &Nonce, port: u16) -> Option<Answer> {
    // A router that speaks NAT-PMP alone answers in that (§9).
    if *bytes.first()? != VERSION {
        return Some(Answer::Silent);
    }
    if *bytes.get(1)? != RESPONSE | MAP {
        return None;
    }
    let code = *bytes.get(3)?;
    // Some routers send an error without the request's payload.
    if code != 0 && bytes.len() == 24 {
        return Some(refusal(code));
    }
    let body = bytes.get(24..LENGTH)?;
    if body[..12] != *nonce || body[12] != UDP || number(body, 16)? != port {
        return None;
    }
    if code != 0 {
        return Some(refusal(code));
    }
    let lease = u32::from_be_bytes(bytes.get(4..8)?.try_into().ok()?);
    let address: [u8; 16] = body.get(20..36)?.try_into().ok()?;
    let address = Ipv6Addr::from(address).to_canonical();
    Some(Answer::Open {
        external: SocketAddr::new(address, number(body, 18)?),
        lease: Duration::from_secs(lease.into()),
    })
}

/// The number of 16 bits at a place.
pub fn number(bytes: &[u8], at: usize) -> Option<u16> {
    let bytes = bytes.get(at..at + 2)?;
    Some(u16::from_be_bytes(bytes.try_into().ok()?))
}

/// §7.4.
fn refusal(code: u8) -> Answer {
    let why = match code {
        // Another version, or no MAP: as good as no PCP.
        1 | 4 | 5 => return Answer::Silent,
        2 => "it does not allow that".into(),
        7 => "it has no connection to the Internet".into(),
        8 | 10 => "it has no port left for this node".into(),
        12 => "there is another router between it and this node".into(),
        code => format!("it says error {code}"),
    };
    Answer::Refused(why)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NONCE: Nonce = *b"twelve bytes";

    fn way() -> Way {
        Way {
            own: "192.168.1.2".parse().unwrap(),
            router: "192.168.1.1".parse().unwrap(),
            link: 0,
        }
    }

    /// The answer of a server that does what it is asked.
    fn granted(question: &[u8], code: u8) -> Vec<u8> {
        let mut answer = question.to_vec();
        (answer[1], answer[3]) = (RESPONSE | MAP, code);
        answer[4..8].copy_from_slice(&120_u32.to_be_bytes());
        answer[42..44].copy_from_slice(&4711_u16.to_be_bytes());
        answer[44..60].copy_from_slice(&wide("203.0.113.5".parse().unwrap()).octets());
        answer
    }

    #[test]
    fn a_question_is_what_the_standard_says() {
        let question = request(&way(), &NONCE, 51820, 51821, LEASE);
        assert_eq!(question.len(), LENGTH);
        assert_eq!(question[..8], [2, 1, 0, 0, 0, 0, 0x04, 0xb0]);
        assert_eq!(
            question[8..24],
            [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 192, 168, 1, 2]
        );
        assert_eq!(
            question[36..44],
            [17, 0, 0, 0, 0xca, 0x6c, 0xca, 0x6d],
            "UDP, 51820, 51821"
        );
    }

    #[test]
    fn an_answer_to_another_question_is_none() {
        let question = request(&way(), &NONCE, 51820, 0, LEASE);
        let answer = granted(&question, 0);
        let open = Answer::Open {
            external: "203.0.113.5:4711".parse().unwrap(),
            lease: Duration::from_secs(120),
        };
        assert_eq!(parse(&answer, &NONCE, 51820), Some(open));
        assert_eq!(parse(&answer, &[0; 12], 51820), None);
        assert_eq!(parse(&answer, &NONCE, 51821), None);
        assert_eq!(parse(&question, &NONCE, 51820), None, "an echo");
        assert_eq!(parse(&answer[..59], &NONCE, 51820), None);
        let header_only = &granted(&question, 2)[..24];
        assert_eq!(parse(header_only, &NONCE, 51820), Some(refusal(2)));
        let nat_pmp = [0, 0x81, 0, 1, 0, 0, 0, 0];
        assert_eq!(parse(&nat_pmp, &NONCE, 51820), Some(Answer::Silent));
        let refused = parse(&granted(&question, 2), &NONCE, 51820);
        assert_eq!(
            refused,
            Some(Answer::Refused("it does not allow that".into()))
        );
    }

    proptest! {
        #[test]
        fn no_answer_is_too_strange(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = parse(&bytes, &NONCE, 1);
            let _ = parse(&[&[VERSION, RESPONSE | MAP], &bytes[..]].concat(), &NONCE, 1);
        }
    }
}
