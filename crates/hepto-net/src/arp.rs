//! Whether another machine has an IPv4 address. The kernel looks for duplicates of IPv6 alone.

mod conflict;
mod frame;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};

pub use conflict::{Conflict, Conflicts};
pub use frame::Mac;

/// An answer takes milliseconds, over Wi-Fi that slept a few hundred.
const ANSWER: Duration = Duration::from_millis(1_000);
/// How long the kernel holds on to an answer that is not confirmed: `delay_first_probe_time` and three tries.
const AGAIN: Duration = Duration::from_secs(9);

/// Has the kernel ask the link for an address, and looks at what it was told. Blocks for a second, and for nine where it was told
/// before: it may have been the node itself on another machine. `interface` is the kernel's own name for it, not an alternative
/// one.
pub fn answers(address: Ipv4Addr, interface: &str) -> bool {
    let known = is_known(address, interface);
    // A host that is not in the address's network cannot tell.
    if ask(address, interface).is_err() {
        return false;
    }
    if known {
        // The kernel asks again before it forgets.
        thread::sleep(AGAIN);
        return is_known(address, interface);
    }
    let until = Instant::now() + ANSWER;
    while Instant::now() < until {
        if is_known(address, interface) {
            return true;
        }
        thread::sleep(ANSWER / 20);
    }
    false
}

/// Those of the addresses for which nobody answers, all asked at once: a second in all. Whoever answered lately counts as there.
pub fn silent(addresses: &[Ipv4Addr], interface: &str) -> Vec<Ipv4Addr> {
    for address in addresses {
        // A host that is not in the address's network cannot tell.
        let _ = ask(*address, interface);
    }
    thread::sleep(ANSWER);
    let mut silent = addresses.to_vec();
    silent.retain(|address| !is_known(*address, interface));
    silent
}

/// A datagram, before which the kernel has to find out who has the address.
fn ask(address: Ipv4Addr, interface: &str) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    setsockopt(&socket, sockopt::BindToDevice, &interface.into())?;
    // The discard port (RFC 863): whoever has it open ignores what comes.
    socket.send_to(b"hepto", (address, 9))?;
    Ok(())
}

/// Whether the kernel knows the machine behind an address (proc_net(5), `arp`).
fn is_known(address: Ipv4Addr, interface: &str) -> bool {
    let table = fs::read_to_string("/proc/net/arp").unwrap_or_default();
    table.lines().any(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        words.first() == Some(&address.to_string().as_str())
            && words.get(2) == Some(&"0x2")
            && words.last() == Some(&interface)
    })
}
