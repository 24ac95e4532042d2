//! The port for master snapshots accepts connections only from the master.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use hepto_tests::{Namespaces, TIMEOUT, isolated, until};

use crate::probes::pod;
use crate::start_cluster;

const PORT: u16 = 7948;
/// Long enough for a local response. Each dropped connection attempt takes this long.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// A snapshot offer as the master sends it. A node accepts it with `{"from":0}`.
const OFFER: &str = "{\"version\":1,\"name\":\"mars-20261124T170020Z.age\",\"size\":10,\"digest\":\
    \"0000000000000000000000000000000000000000000000000000000000000000\"}\n";

/// Sends an offer and returns the response, or `None` if the connection times out.
fn send_offer(from: &Namespaces, to: SocketAddr, timeout: Duration) -> Option<String> {
    let offer = move || {
        let mut stream = match TcpStream::connect_timeout(&to, timeout) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                panic!("{to} is not filtered")
            }
            Err(_) => return None,
            Ok(stream) => stream,
        };
        stream
            .set_read_timeout(Some(CONNECT_TIMEOUT * 4))
            .expect("a socket");
        let mut response = String::new();
        // The peer may close the connection before the offer is written.
        let _ = stream.write_all(OFFER.as_bytes());
        let _ = stream.read_to_string(&mut response);
        Some(response)
    };
    from.run(offer).expect("enter the namespace")
}

#[test]
fn only_the_master_can_send_snapshots() {
    isolated(|| {
        let (lab, nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let [ipv4, ipv6] = nodes[1].overlay();
        let venus = SocketAddr::new(ipv6, PORT);

        // The node accepts the master's offer and requests the data, which the test never sends.
        until(TIMEOUT, "venus accepts the master's offer", || {
            send_offer(&nodes[0].space(), venus, TIMEOUT)
                .is_some_and(|response| response.starts_with("{\"from\":0}"))
        });
        let member = send_offer(&nodes[2].space(), venus, TIMEOUT);
        assert_eq!(member.as_deref(), Some(""), "a non-master is disconnected");
        let rejected = || {
            let status = nodes[1].status().unwrap_or_default();
            status["snapshot"]["strangers"].as_u64()
        };
        until(TIMEOUT, "the rejection is counted", || {
            rejected() == Some(1)
        });

        let pod = pod(&nodes[0], 9);
        assert_eq!(
            send_offer(&pod, SocketAddr::new(ipv4, PORT), CONNECT_TIMEOUT),
            None,
            "a pod on the master"
        );
        let neighbor = lab.home(9);
        let [lan4, lan6]: [IpAddr; 2] = nodes[1].spec.uplink;
        for address in [lan4, lan6] {
            let to = SocketAddr::new(address, PORT);
            assert_eq!(
                send_offer(neighbor.space(), to, CONNECT_TIMEOUT),
                None,
                "a neighbour on the LAN"
            );
        }
        assert_eq!(
            rejected(),
            Some(1),
            "the firewall dropped these connections"
        );
        let kept = nodes[1].field("/snapshot/kept");
        assert_eq!(kept, 0);
    });
}
