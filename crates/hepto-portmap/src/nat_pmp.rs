//! NAT Port Mapping Protocol (RFC 6886): IPv4 alone.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::core::{Answer, LEASE, Mapping, Way, is_public};
use crate::pcp::{number, seconds};
use crate::udp::{self, Attempts, Ending, NoResponse};

const VERSION: u8 = 0;
const ADDRESS: u8 = 0;
const MAP_UDP: u8 = 1;
const RESPONSE: u8 = 0x80;

/// Asks for a port, or for a longer lease of it.
pub fn open(way: &Way, port: u16, external: u16, attempts: Attempts, ending: &Ending) -> Answer {
    let address = match udp::ask(way, &[VERSION, ADDRESS], attempts, ending, address) {
        Ok(Ok(address)) => address,
        Ok(Err(answer)) => return answer,
        Err(_) => return Answer::Silent,
    };
    let question = request(port, external, LEASE);
    match udp::ask(way, &question, Attempts::Many, ending, |bytes| {
        mapped(bytes, port)
    }) {
        Ok(Ok((external, lease))) => Answer::Open {
            external: SocketAddr::new(address.into(), external),
            lease,
        },
        Ok(Err(answer)) => not_public(address).unwrap_or(answer),
        Err(NoResponse::TimedOut) => Answer::Unconfirmed(external),
        Err(NoResponse::Unreachable) => Answer::Silent,
    }
}

/// Queries whether the lack of a public address explains a refusal by PCP, which has no such query.
pub fn explain_refusal(way: &Way, ending: &Ending) -> Option<Answer> {
    match udp::ask(way, &[VERSION, ADDRESS], Attempts::Few, ending, address).ok()? {
        Ok(address) => not_public(address),
        Err(answer) => matches!(answer, Answer::NoPublicAddress(_)).then_some(answer),
    }
}

fn not_public(address: Ipv4Addr) -> Option<Answer> {
    let reported = (!address.is_unspecified()).then_some(address.into());
    (!is_public(address.into())).then_some(Answer::NoPublicAddress(reported))
}

/// Gives a port back (§3.4). Whether the router has heard it.
pub fn close(mapping: &Mapping, ending: &Ending) -> bool {
    let port = mapping.port;
    let question = request(port, 0, Duration::ZERO);
    udp::ask(&mapping.way, &question, Attempts::Few, ending, |bytes| {
        mapped(bytes, port)
    })
    .is_ok()
}

fn request(port: u16, external: u16, lease: Duration) -> Vec<u8> {
    let mut bytes = vec![VERSION, MAP_UDP, 0, 0];
    bytes.extend(port.to_be_bytes());
    bytes.extend(external.to_be_bytes());
    bytes.extend(seconds(lease).to_be_bytes());
    bytes
}

/// The router's own address (§3.2); None for what is no answer to that question.
pub fn address(bytes: &[u8]) -> Option<Result<Ipv4Addr, Answer>> {
    if let Err(answer) = head(bytes, ADDRESS)? {
        return Some(Err(answer));
    }
    let address: [u8; 4] = bytes.get(8..12)?.try_into().ok()?;
    Some(Ok(address.into()))
}

/// The port outside, and for how long (§3.3).
pub fn mapped(bytes: &[u8], port: u16) -> Option<Result<(u16, Duration), Answer>> {
    if let Err(answer) = head(bytes, MAP_UDP)? {
        return Some(Err(answer));
    }
    let lease = u32::from_be_bytes(bytes.get(12..16)?.try_into().ok()?);
    let lease = Duration::from_secs(lease.into());
    (number(bytes, 8)? == port).then_some(Ok((number(bytes, 10)?, lease)))
}

/// What all answers begin with (§3.5).
fn head(bytes: &[u8], operation: u8) -> Option<Result<(), Answer>> {
    // One that speaks PCP alone answers in that.
    if *bytes.first()? != VERSION {
        return Some(Err(Answer::Silent));
    }
    if *bytes.get(1)? != RESPONSE | operation {
        return None;
    }
    let why = match number(bytes, 2)? {
        0 => return Some(Ok(())),
        1 | 5 => return Some(Err(Answer::Silent)),
        2 => "it does not allow that".into(),
        3 => return Some(Err(Answer::NoPublicAddress(None))),
        4 => "it has no port left for this node".into(),
        code => format!("it says error {code}"),
    };
    Some(Err(Answer::Refused(why)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_are_what_the_standard_says() {
        let question = request(51820, 51821, LEASE);
        assert_eq!(
            question,
            [0, 1, 0, 0, 0xca, 0x6c, 0xca, 0x6d, 0, 0, 0x04, 0xb0]
        );
        let own = [0, 128, 0, 0, 0, 0, 0, 9, 203, 0, 113, 5];
        assert_eq!(address(&own), Some(Ok(Ipv4Addr::new(203, 0, 113, 5))));
        let answer = [
            0, 129, 0, 0, 0, 0, 0, 9, 0xca, 0x6c, 0x12, 0x67, 0, 0, 0, 60,
        ];
        let granted = (4711, Duration::from_secs(60));
        assert_eq!(mapped(&answer, 51820), Some(Ok(granted)));
        assert_eq!(mapped(&answer, 51821), None, "for another port");
        assert_eq!(mapped(&answer[..15], 51820), None);
        assert_eq!(mapped(&own, 51820), None, "to another question");
        let refused = [0, 129, 0, 2, 0, 0, 0, 9];
        let why = Answer::Refused("it does not allow that".into());
        assert_eq!(mapped(&refused, 51820), Some(Err(why)));
    }

    proptest! {
        #[test]
        fn no_answer_is_too_strange(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = (address(&bytes), mapped(&bytes, 1));
            let bytes = [&[VERSION, RESPONSE | MAP_UDP, 0, 0], &bytes[..]].concat();
            let _ = (address(&bytes), mapped(&bytes, 1));
        }
    }
}
