//! Listeners, connections and pings in a namespace.

use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use hepto_tests::{Echo, Namespaces, Node, TIMEOUT, echo, enter, net, within};

/// Whether one echo request gets a timely reply. Retry it where a reply is expected.
pub fn can_ping(from: &Namespaces, to: IpAddr) -> bool {
    let request = Echo {
        timeout: Duration::from_millis(500),
        ..Echo::new(to)
    };
    let reply = from.run(|| echo(request));
    reply.expect("enter the namespace").is_ok()
}

/// Listens on a TCP port in both address families.
pub fn listen(space: &Namespaces, port: u16) -> TcpListener {
    enter(space, || TcpListener::bind(("::", port)))
}

/// Opens a TCP connection to `address` in `to`. Returns the client's and the server's end.
pub fn connect(from: &Namespaces, to: &Namespaces, address: IpAddr) -> [TcpStream; 2] {
    let listener = enter(to, || TcpListener::bind((address, 0)));
    let target = listener.local_addr().expect("the local address");
    let client = enter(from, || TcpStream::connect_timeout(&target, TIMEOUT));
    [client, listener.accept().expect("accept the connection").0]
}

/// Waits until the node can use these addresses, and returns its namespace.
pub fn wait_for_addresses(node: &Node, addresses: [IpAddr; 2]) -> Namespaces {
    node.wait_until_running();
    let inside = node.space();
    for address in addresses {
        within(TIMEOUT, &format!("the node has {address}"), || {
            // Binding fails if the address is missing or still tentative.
            let bound = inside.run(|| UdpSocket::bind((address, 0)));
            bound.expect("enter the namespace")
        });
    }
    inside
}

/// Creates a pod namespace behind a node, with 10.42.N.2 and the matching IPv6 address.
pub fn pod(node: &Node, number: usize) -> Namespaces {
    let pod = Namespaces::private().expect("a pod's namespaces");
    let [gateways, addresses] = [1, 2].map(|host| {
        let ipv4 = net(&format!("10.42.{number}.{host}/24"));
        [ipv4, net(&format!("fd77:77:77:10{number}::{host}/64"))]
    });
    let inside = node.space();
    let link = inside.join(("pod0", &gateways), (&pod, "eth0", &addresses));
    link.expect("a pod's link");
    for (default, via) in ["0.0.0.0/0", "::/0"].into_iter().zip(gateways) {
        pod.route(net(default), via.addr(), None).expect("a route");
    }
    pod
}
