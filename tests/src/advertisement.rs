//! IPv6 router advertisements.

use std::net::{Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use hepto_lab::Namespaces;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket, sockopt};

/// The router's interface to its LAN.
const BRIDGE: &str = "lab0";

/// Sends a router advertisement (RFC 4861 §4.2) for a /64.
///
/// # Panics
/// If `prefix` is not an address, or the kernel refuses.
pub fn advertise_prefix(router: &Namespaces, prefix: &str, lifetime: Duration) {
    // The maximum means infinity.
    let lifetime = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
    let prefix: Ipv6Addr = prefix.parse().expect("an address");
    let mut message = vec![134, 0, 0, 0, 64, 0, 7, 8];
    message.extend([0; 8]);
    message.extend([3, 4, 64, 0b1100_0000]);
    message.extend(lifetime.to_be_bytes());
    message.extend(lifetime.to_be_bytes());
    message.extend([0; 4]);
    message.extend(prefix.octets());
    let send = || {
        let raw = socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6))?;
        sockopt::set_ipv6_multicast_hops(&raw, 255)?;
        let index = rustix::net::netdevice::name_to_index(&raw, BRIDGE)?;
        let all = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, index);
        sendto(&raw, &message, SendFlags::empty(), &all)
    };
    let sent = router.run(send).expect("enter the namespace");
    sent.expect("an advertisement");
}
