#![allow(unsafe_code)] // unshare.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use super::*;
use crate::offload::capability::Offload;
use crate::offload::packet_spec::PacketSpec;

/// Runs `body` in a new network namespace, with 10.44.0.2 on the TUN device that `open` returns.
fn in_namespace(open: impl FnOnce() -> Tun + Send, body: impl FnOnce(&Tun) + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: takes only flags and affects only this thread.
            let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert_eq!(
                result,
                0,
                "this test needs root: {}",
                io::Error::last_os_error()
            );
            let tun = open();
            for arguments in ["link set hepto0 up", "addr add 10.44.0.2/24 dev hepto0"] {
                let status = Command::new("ip").args(arguments.split(' ')).status();
                assert!(
                    status.expect("iproute2 is installed").success(),
                    "ip {arguments}"
                );
            }
            body(&tun);
        });
    });
}

/// Buffers three datagrams of one flow and a fourth with a different source.
fn filled_writer() -> TunWriter {
    let mut tun_writer = TunWriter::new();
    for number in 0..4u8 {
        let payload = vec![number; 100];
        let packet = PacketSpec {
            udp: true,
            identification: u16::from(number),
            payload,
            ..PacketSpec::default()
        }
        .packet();
        tun_writer.reserve(packet.len()).expect("buffer space")[..packet.len()]
            .copy_from_slice(&packet);
        tun_writer.push(
            packet.len(),
            if number < 3 {
                [10, 44, 0, 1]
            } else {
                [10, 44, 0, 9]
            }
            .into(),
        );
    }
    tun_writer
}

fn deliver(tun: &Tun, capabilities: &Capabilities) -> WriteStats {
    let socket = UdpSocket::bind("10.44.0.2:443").expect("a port");
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .expect("a timeout");
    let stats = filled_writer().deliver(tun, capabilities, |source| {
        source == IpAddr::from([10, 44, 0, 1])
    });
    let mut buffer = [0; 256];
    for number in 0..3 {
        let length = socket.recv(&mut buffer).expect("a datagram");
        assert_eq!(&buffer[..length], &[number; 100], "intact and in order");
    }
    stats
}

const EXPECTED: WriteStats = WriteStats {
    packets: 3,
    bytes: 3 * 128,
    spoofed: 1,
    failed: 0,
};

#[test]
fn as_root_coalesced_packet_arrives_as_original_packets() {
    in_namespace(
        || Tun::open("hepto0").expect("a TUN"),
        |tun| {
            let capabilities = Capabilities::new(tun.set_offload(Offload::ALL));
            assert_eq!(deliver(tun, &capabilities), EXPECTED);
        },
    );
}

#[test]
fn as_root_rejected_coalesced_packet_falls_back_and_disables_offload() {
    // Without IFF_VNET_HDR, the kernel parses our header as an IP version 0 packet and rejects it.
    in_namespace(
        || Tun::open_without_header("hepto0").expect("a TUN"),
        |tun| {
            let capabilities = Capabilities::new(Offload::ALL);
            assert_eq!(deliver(tun, &capabilities), EXPECTED);
            assert_eq!(
                capabilities.read(),
                Offload {
                    uso: false,
                    ..Offload::ALL
                }
            );
            assert_eq!(deliver(tun, &capabilities), EXPECTED, "one by one");
        },
    );
}

#[test]
fn as_root_link_down_does_not_disable_offload() {
    in_namespace(
        || Tun::open("hepto0").expect("a TUN"),
        |tun| {
            let status = Command::new("ip")
                .args(["link", "set", "hepto0", "down"])
                .status();
            assert!(status.expect("iproute2 is installed").success());
            let capabilities = Capabilities::new(Offload::ALL);
            let stats = filled_writer().deliver(tun, &capabilities, |_| true);
            assert_eq!(
                stats,
                WriteStats {
                    failed: 4,
                    ..WriteStats::default()
                }
            );
            assert_eq!(capabilities.read(), Offload::ALL);
        },
    );
}

#[test]
fn reserve_fails_when_full() {
    let mut tun_writer = TunWriter::new();
    let mut count = 0;
    while tun_writer.reserve(1500).is_some() {
        tun_writer.push(1500, [10, 44, 0, 1].into());
        count += 1;
    }
    assert!(count > 100 && count <= MAX_PACKETS);
    let mut tun_writer = TunWriter::new();
    assert!(
        tun_writer.reserve(MAX_DATAGRAM_BYTES).is_some(),
        "the largest datagram fits an empty buffer"
    );
    (0..MAX_PACKETS).for_each(|_| tun_writer.push(0, [10, 44, 0, 1].into()));
    assert!(tun_writer.reserve(20).is_none());
}
