//! IPv4 addresses that several subscribers share, each with a range of the ports (RFC 6346).
//!
//! No port mapping protocol reports the range. With PCP and NAT-PMP, the router picks a port in it.
//! With UPnP, the client has to find one.

use crate::mapping::Outcome;

/// Ranges are assumed to consist of aligned blocks of this size. Free's have two.
const BLOCK_SIZE: u16 = 8192;
/// Many routers refuse lower ports.
const MIN_UNPRIVILEGED_PORT: u16 = 1024;
/// Number of external ports to try in a block if other machines hold the preferred ones.
const ATTEMPTS_PER_BLOCK: u16 = 8;

/// Returns the external ports to try, grouped by block: that of `preferred`, then the others in
/// ascending order.
pub fn candidates(preferred: u16) -> Vec<Vec<u16>> {
    let offset = (preferred % BLOCK_SIZE).max(MIN_UNPRIVILEGED_PORT);
    let others = (0..=u16::MAX / BLOCK_SIZE)
        .filter(|block| *block != preferred / BLOCK_SIZE)
        .map(|block| block * BLOCK_SIZE + offset);
    let starts = std::iter::once(preferred).chain(others);
    starts.map(adjacent_ports).collect()
}

fn adjacent_ports(start: u16) -> Vec<u16> {
    let port = |step| match start % BLOCK_SIZE + step < BLOCK_SIZE {
        true => start + step,
        false => start - step,
    };
    (0..ATTEMPTS_PER_BLOCK).map(port).collect()
}

impl Outcome {
    /// Returns the external port if it suggests a range that has neither `internal` nor the web
    /// ports. That is no proof: a router may also assign ports at random.
    pub fn port_in_other_range(&self, internal: u16) -> Option<u16> {
        let external = self
            .endpoint()
            .filter(|endpoint| endpoint.is_ipv4())?
            .port();
        let block = external / BLOCK_SIZE;
        (block != 0 && block != internal / BLOCK_SIZE).then_some(external)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_start_with_the_preferred_port_and_cover_every_block() {
        for preferred in [1024, 8191, 8192, 51820, u16::MAX] {
            let mut ports = candidates(preferred).concat();
            assert_eq!(ports[0], preferred);
            ports.sort_unstable();
            ports.dedup();
            assert!(ports[0] >= 1024, "{ports:?}");
            for block in 0..8 {
                let count = ports.iter().filter(|port| *port / 8192 == block).count();
                assert_eq!(count, 8, "{ports:?}");
            }
        }
    }
}
