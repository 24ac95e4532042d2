//! Adding and removing peers and links, and stopping the tunnel.

use hepto_diagnostic::Code;
use hepto_tunnel::{Options, Socket, Tun, Tunnel};
use zeroize::Zeroizing;

use crate::home::{
    Home, NEGATIVE_TIMEOUT, Node, PSK, TIMEOUT, address, config, pair, private, public, reopen,
    wait_until,
};

#[test]
fn removed_peer_can_be_added_again() {
    let (a, b) = pair();
    assert!(a.reaches(&b, TIMEOUT));
    b.tunnel.remove_peer(&public(1));
    b.tunnel.remove_peer(&public(1));
    assert!(b.tunnel.peers().is_empty());
    assert!(!a.reaches(&b, NEGATIVE_TIMEOUT));
    wait_until("the counter", || b.tunnel.counters().unknown_session > 0);
    b.add_peer(1, PSK);
    a.connect(2, "192.0.2.2:51820");
    assert!(b.handshake(1, "192.0.2.1:51820"));
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
}

#[test]
fn setting_the_same_peer_again_keeps_its_session() {
    let (a, b) = pair();
    let before = a.report(2);
    a.add_peer(2, PSK);
    let mut more = config(2, PSK);
    more.allowed_ips
        .push("10.42.2.0/24".parse().expect("a network"));
    a.tunnel.set_peer(more);
    let after = a.report(2);
    assert!(
        after.last_handshake >= before.last_handshake,
        "no new handshake"
    );
    assert_eq!(after.endpoint, before.endpoint);
    assert!(a.reaches(&b, TIMEOUT));
}

#[test]
fn survives_interface_down_and_up() {
    let (a, b) = pair();
    assert!(a.reaches(&b, TIMEOUT));
    a.home.ip("link set hepto0 down");
    assert!(!b.reaches(&a, NEGATIVE_TIMEOUT));
    a.home.ip("link set hepto0 up");
    a.home.ip("addr replace fd44::1/64 dev hepto0 nodad");
    assert!(a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT));
}

#[test]
fn session_survives_recreated_uplink() {
    let (a, b) = pair();
    a.tunnel
        .set_uplink(Some(a.home.link_index("wire")))
        .expect("the link exists");
    assert!(a.reaches(&b, TIMEOUT));
    a.home.ip("link del wire");
    a.home.ip(&format!(
        "link add wire type veth peer name wire netns {}",
        b.home.path()
    ));
    a.home.configure_wire(1);
    b.home.configure_wire(2);
    a.tunnel
        .set_uplink(Some(a.home.link_index("wire")))
        .expect("the new link exists");
    assert!(
        a.reaches(&b, TIMEOUT) && b.reaches(&a, TIMEOUT),
        "the same session"
    );
}

#[test]
fn stop_releases_socket_and_interface() {
    let (a, b) = pair();
    let datagram_sender = a.tunnel.datagram_sender();
    let Node {
        home,
        tunnel,
        number,
        sink_datagrams,
    } = a;
    tunnel.stop();
    let restarted = home.run(|| {
        Socket::open(51820)
            .map(drop)
            .expect_err("the datagram sender still holds the socket");
        drop(datagram_sender);
        // The interface and its addresses persist for the next run.
        let tun = reopen(|| Tun::open("hepto0"));
        let socket = reopen(|| Socket::open(51820));
        let options = Options::new(Zeroizing::new(private(1)));
        let restarted = Tunnel::start(options, tun, socket, Box::new(|_| {})).expect("threads");
        assert!(
            matches!(Tun::open("hepto0"), Err(error) if error.code() == Code::E_TUNNEL_TUN_BUSY)
        );
        restarted.set_peer(config(2, PSK));
        assert!(restarted.handshake(&public(2), address("192.0.2.2:51820")));
        restarted
    });
    let restarted = Node {
        home,
        tunnel: restarted,
        number,
        sink_datagrams,
    };
    assert!(restarted.reaches(&b, TIMEOUT) && b.reaches(&restarted, TIMEOUT));
}

#[test]
fn invalid_interface_names_are_rejected() {
    for name in ["", "sixteen-letters!", "a b", "a/b"] {
        assert_eq!(
            Tun::open(name).expect_err("refused").code(),
            Code::E_TUNNEL_TUN_NAME
        );
    }
}

#[test]
fn survives_interface_deletion() {
    let (a, b) = pair();
    a.home.ip("link del hepto0");
    // The network side still works: a new session can be established.
    b.tunnel.remove_peer(&public(1));
    b.add_peer(1, PSK);
    b.connect(1, "192.0.2.1:51820");
    a.tunnel.stop();
}

/// Other programs cache the index.
#[test]
fn recreated_interface_keeps_its_index() {
    let home = Home::new();
    let index = |name: &str| {
        let _tun = home.run(|| Tun::open(name)).expect("a TUN");
        home.link_index(name)
    };
    let before = index("hepto0");
    assert_ne!(
        index("other"),
        before,
        "a second interface gets another index"
    );
    home.ip("link del hepto0");
    assert_eq!(index("hepto0"), before);
}

/// All request the same index, and only one gets it.
#[test]
fn concurrent_interface_creation_succeeds() {
    let home = Home::new();
    let names = ["hepto0", "hepto1", "hepto2", "hepto3"];
    for _ in 0..20 {
        home.run(|| {
            std::thread::scope(|scope| {
                let open = |name| scope.spawn(move || Tun::open(name).map(drop));
                for thread in names.map(open) {
                    thread.join().expect("no panic").expect("a TUN");
                }
            });
        });
        for name in names {
            home.ip(&format!("link del {name}"));
        }
    }
}
