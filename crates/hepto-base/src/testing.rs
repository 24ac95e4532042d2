//! Loopback addresses for tests that listen on a fixed port in the host's network namespace.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Returns `x` and `y` of a `127.x.y.0/24` that no other test gets until this process exits.
///
/// # Panics
/// If all are in use.
#[must_use]
pub fn loopback_subnet() -> [u8; 2] {
    // Lower ones are for tests with fixed addresses.
    let mut subnets = (0x8000..=0xfeff).map(u16::to_be_bytes);
    subnets.find(reserve).expect("a free loopback subnet")
}

/// The lock is an abstract socket, which belongs to the network namespace and leaves no file.
fn reserve([x, y]: &[u8; 2]) -> bool {
    let name = SocketAddr::from_abstract_name(format!("hepto-tests/127.{x}.{y}"));
    let socket = UnixDatagram::bind_addr(&name.expect("a short name"));
    socket.map(std::mem::forget).is_ok()
}
