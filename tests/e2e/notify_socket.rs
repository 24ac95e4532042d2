//! systemd's end of sd_notify(3).

use std::os::unix::net::UnixDatagram;

use hepto_tests::{Node, TIMEOUT, directory};

/// Binds the socket that `node` notifies from its next start.
pub fn notify_socket(node: &mut Node) -> UnixDatagram {
    let path = directory().join("notify");
    node.set_env("NOTIFY_SOCKET", path.display());
    let socket = UnixDatagram::bind(path).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket
}

/// Waits for the next message with a line that starts with `prefix`.
pub fn wait_for_notify(socket: &UnixDatagram, prefix: &str) -> String {
    let mut buffer = [0; 4096];
    loop {
        let length = socket.recv(&mut buffer).expect(prefix);
        let text = String::from_utf8_lossy(&buffer[..length]);
        if text.lines().any(|line| line.starts_with(prefix)) {
            return text.into_owned();
        }
    }
}
