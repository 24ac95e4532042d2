//! Mock DNS servers, and a helper to override the resolver files of a home.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::thread;

use hepto_lab::Namespaces;
use hepto_tests::{Lab, enter};
use nix::mount::{MsFlags, mount};

/// Bind-mounts a file with these contents over `path` in the given namespaces.
pub(crate) fn bind_mount_file(lab: &Lab, space: &Namespaces, path: &str, contents: &str) {
    let file = lab.directory.join(path.trim_start_matches("/etc/"));
    fs::write(&file, contents).expect("write the file");
    let none = None::<&str>;
    enter(space, || {
        mount(Some(&file), path, none, MsFlags::MS_BIND, none)
    });
}

/// Starts a DNS server for A records. `lookup` receives the name in lower case; `None` results in
/// NXDOMAIN.
pub(crate) fn serve_names(
    space: &Namespaces,
    server: &str,
    lookup: impl Fn(&str) -> Option<Ipv4Addr> + Send + 'static,
) {
    let socket = enter(space, || UdpSocket::bind((server, 53)));
    thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            if let Some(response) = build_response(&packet[..length], &lookup) {
                let _ = socket.send_to(&response, from);
            }
        }
    });
}

/// Builds the response to a query (RFC 1035 §4.1). Returns `None` if the query is malformed.
fn build_response(packet: &[u8], lookup: impl Fn(&str) -> Option<Ipv4Addr>) -> Option<Vec<u8>> {
    const HEADER_LEN: usize = 12;
    const TYPE_A: [u8; 2] = [0, 1];
    let mut labels = Vec::new();
    let mut offset = HEADER_LEN;
    loop {
        let length = usize::from(*packet.get(offset)?);
        offset += 1;
        if length == 0 {
            break;
        }
        labels.push(String::from_utf8_lossy(packet.get(offset..offset + length)?).to_lowercase());
        offset += length;
    }
    let question = packet.get(HEADER_LEN..offset + 4)?;
    let address = lookup(&labels.join("."));
    let is_type_a = packet[offset..offset + 2] == TYPE_A;
    let record = if is_type_a { address } else { None };
    // Flags: response, recursion desired and available. RCODE 3 (NXDOMAIN) for an unknown name.
    let rcode = if address.is_some() { 0 } else { 3 };
    let mut response = packet[..2].to_vec();
    response.extend([0x81, 0x80 | rcode]);
    let section_counts = [1, u16::from(record.is_some()), 0, 0];
    response.extend(section_counts.map(u16::to_be_bytes).concat());
    response.extend(question);
    if let Some(record) = record {
        // Pointer to the question's name, type A, class IN, TTL 60 s, RDLENGTH 4.
        response.extend([0xc0, 0x0c, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        response.extend(record.octets());
    }
    Some(response)
}
