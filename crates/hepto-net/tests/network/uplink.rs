//! The uplink: its parent, its addresses and its routes.

use std::time::Duration;

use hepto_diagnostic::{Code, diagnostic};
use hepto_net::{Event, Network, ParentChange, UplinkState};

use crate::lab::*;

#[test]
fn node_reaches_its_neighbor_and_converge_is_idempotent() {
    isolated(async || {
        setup_lan();
        let mut network = open(settings()).await;
        let converged = converge(&mut network).await;
        assert!(is_up(&converged), "{converged:?}");
        assert_eq!(converge_steps(&mut network).await, "");
        wait_until_usable(&mut network).await;
        for address in ["192.0.2.254", "2001:db8::ffff"] {
            inside(&format!("ping -c 1 -w 45 {address}"));
        }
        let link = inside("ip -d link show uplink");
        assert!(
            link.contains("macvlan mode bridge") && link.contains("mtu 1500"),
            "{link}"
        );
        for route in [
            inside("ip route show default"),
            inside("ip -6 route show default"),
        ] {
            assert!(
                route.contains("dev uplink proto static metric 100"),
                "{route}"
            );
        }
        close(network).await;
    });
}

#[test]
fn uplink_is_recreated_when_the_parent_returns() {
    isolated(async || {
        ip("netns add lan");
        let mut network = open(settings()).await;
        assert_eq!(
            converge(&mut network).await.uplink,
            UplinkState::WaitingForParent
        );
        for _ in 0..2 {
            parent();
            expect_event(&mut network, Event::Parent(ParentChange::Appeared)).await;
            assert!(is_up(&converge(&mut network).await));
            wait_until_usable(&mut network).await;
            ip("link delete ens1");
            expect_event(&mut network, Event::Parent(ParentChange::Gone)).await;
            expect_event(&mut network, Event::UplinkGone).await;
            expect_event(&mut network, Event::Addresses(vec![])).await;
            assert_eq!(
                converge(&mut network).await.uplink,
                UplinkState::WaitingForParent
            );
        }
        close(network).await;
    });
}

#[test]
fn carrier_and_mtu_of_the_parent_are_followed() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(settings()).await;
        expect_event(&mut network, Event::Parent(ParentChange::Appeared)).await;
        ip("-n lan link set ens1 down");
        expect_event(&mut network, Event::Parent(ParentChange::Down)).await;
        let state = converge(&mut network).await.uplink;
        assert!(
            matches!(
                state,
                UplinkState::Up {
                    parent_up: false,
                    ..
                }
            ),
            "{state:?}"
        );
        ip("-n lan link set ens1 up");
        expect_event(&mut network, Event::Parent(ParentChange::Up)).await;
        ip("link set ens1 mtu 1450");
        expect_event(&mut network, Event::Parent(ParentChange::Mtu(1450))).await;
        converge(&mut network).await;
        assert!(inside("ip link show uplink").contains("mtu 1450"));
        ip("link set ens1 mtu 1600");
        expect_event(&mut network, Event::Parent(ParentChange::Mtu(1600))).await;
        converge(&mut network).await;
        assert!(inside("ip link show uplink").contains("mtu 1600"));
        close(network).await;
    });
}

#[test]
fn small_mtu_is_set_on_the_uplink() {
    isolated(async || {
        setup_lan();
        let mut settings = settings();
        settings.uplink.mtu = Some(1300);
        let mut network = open_converged(settings).await;
        assert!(inside("ip link show uplink").contains("mtu 1300"));
        assert_eq!(converge_steps(&mut network).await, "");
        close(network).await;
    });
}

#[test]
fn overlay_comes_up_despite_an_unsuitable_parent() {
    isolated(async || {
        setup_lan();
        ip("link add br0 type bridge");
        ip("link set ens1 master br0");
        let mut network = open(settings()).await;
        inside("ip tuntap add hepto0 mode tun");
        let error = network.converge().await.unwrap_err();
        let expected = diagnostic!(E_NET_PARENT_PORT, interface = "ens1", bridge = "br0");
        assert_eq!(error.diagnostic(), expected);
        assert!(
            inside("ip address show hepto0").contains("10.44.7.9/16"),
            "the overlay does not depend on the uplink"
        );
        ip("link set ens1 nomaster");
        ip("link set ens1 mtu 1300");
        assert_eq!(
            network.converge().await.unwrap_err().code(),
            Code::E_NET_MTU_PARENT
        );
        ip("link set ens1 mtu 1500");
        assert!(is_up(&converge(&mut network).await));
        close(network).await;
    });
}

#[test]
fn failed_convergence_is_retried() {
    isolated(async || {
        setup_lan();
        ip("link add br0 type bridge");
        ip("link set ens1 master br0");
        let mut network = open(settings()).await;
        assert!(network.converge().await.is_err());
        ip("link set ens1 nomaster");
        advance_time(Duration::from_secs(10)).await;
        expect_event(&mut network, Event::RetryDue).await;
        assert!(is_up(&converge(&mut network).await));
        close(network).await;
    });
}

#[test]
fn parent_with_a_passthru_macvlan_is_rejected() {
    isolated(async || {
        setup_lan();
        // The link is in another namespace, and so is not visible here.
        ip("netns add other");
        ip("link add link ens1 netns other name taken type macvlan mode passthru");
        let mut network = open(settings()).await;
        let error = network.converge().await.unwrap_err();
        assert_eq!(error.code(), Code::E_NET_PARENT_KIND, "{error}");
        close(network).await;
    });
}

#[test]
fn host_address_is_rejected_before_anything_is_created() {
    isolated(async || {
        setup_lan();
        ip("address add 192.0.2.1/24 dev ens1");
        let error = refused(settings()).await;
        let expected = diagnostic!(
            E_NET_ADDR_HOST::assigned_to_host,
            address = "192.0.2.1",
            interface = "ens1"
        );
        assert_eq!(error.diagnostic(), expected);
        assert_nothing_left();
    });
}

#[test]
fn duplicate_address_is_reported_and_retried_when_the_parent_returns() {
    isolated(async || {
        setup_lan();
        ip("-n lan address add 2001:db8::1/64 dev ens1 nodad");
        let mut network = open_converged(settings()).await;
        let duplicate = Event::DuplicateAddress("2001:db8::1".parse().unwrap());
        expect_event(&mut network, duplicate).await;
        assert_eq!(
            converge_steps(&mut network).await,
            "",
            "a duplicate is not retried indefinitely"
        );
        ip("-n lan address delete 2001:db8::1/64 dev ens1");
        ip("link set ens1 down");
        expect_event(&mut network, Event::Parent(ParentChange::Down)).await;
        ip("link set ens1 up");
        expect_event(&mut network, Event::Parent(ParentChange::Up)).await;
        converge(&mut network).await;
        wait_until_usable(&mut network).await;
        close(network).await;
    });
}

#[test]
fn tentative_address_is_reported() {
    isolated(async || {
        setup_lan();
        ip("-n lan link set ens1 down");
        let mut network = open_converged(settings()).await;
        let pending = Event::AddressPending("2001:db8::1".parse().unwrap());
        expect_event(&mut network, pending).await;
        close(network).await;
    });
}

#[test]
fn gateways_may_be_link_local_or_onlink_and_others_are_refused() {
    isolated(async || {
        setup_lan();
        let with = |gateways: &[(&str, bool)]| {
            let mut settings = settings();
            settings.uplink.gateways = gateways
                .iter()
                .map(|(via, onlink)| gateway(via, *onlink))
                .collect();
            settings
        };
        let mut network = open_converged(with(&[("203.0.113.1", true), ("fe80::1", false)])).await;
        assert_eq!(converge_steps(&mut network).await, "");
        assert!(
            inside("ip route show default")
                .contains("via 203.0.113.1 dev uplink proto static metric 100 onlink")
        );
        assert!(inside("ip -6 route show default").contains("via fe80::1 dev uplink"));
        drop(network);
        let mut network = open(with(&[("203.0.113.1", false)])).await;
        let error = network.converge().await.unwrap_err();
        assert_eq!(error.code(), Code::E_NET_GATEWAY);
        assert!(error.to_string().contains("203.0.113.1"), "{error}");
        assert!(
            matches!(network.uplink(), UplinkState::Up { .. }),
            "the uplink exists anyway"
        );
        close(network).await;
    });
}

#[test]
fn ipv4_works_on_a_kernel_without_ipv6() {
    isolated(async || {
        setup_lan();
        std::fs::create_dir("/run/empty").unwrap();
        run("mount", "--bind /run/empty /proc/sys/net/ipv6");
        let mut network = open(settings()).await;
        inside("ip tuntap add hepto0 mode tun");
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(converge_steps(&mut network).await, "");
        let addresses = inside("ip -o address show scope global");
        assert!(
            addresses.contains("192.0.2.1/24") && addresses.contains("10.44.7.9/16"),
            "{addresses}"
        );
        assert!(!addresses.contains("inet6"), "{addresses}");
        close(network).await;
        let mut both = settings();
        both.uplink.auto = true;
        let mut network = open(both).await;
        let steps = converge_steps(&mut network).await;
        assert!(
            !steps.contains("identifier"),
            "the token is IPv6-only: {steps}"
        );
        close(network).await;
    });
}

#[test]
fn drift_is_detected_and_corrected() {
    isolated(async || {
        setup_lan();
        let mut network = open_usable(settings()).await;
        for change in [
            "ip address delete 2001:db8::1/64 dev uplink",
            "ip address add 198.51.100.1/24 dev uplink",
            "ip route delete default dev uplink",
            "ip route add default via 192.0.2.253 dev uplink metric 50",
            "ip -6 route add default via fe80::77 dev uplink proto ra metric 50",
            "ip link set uplink down",
        ] {
            inside(change);
            expect_event(&mut network, Event::Drift).await;
            assert_ne!(converge_steps(&mut network).await, "", "{change}");
            assert_eq!(converge_steps(&mut network).await, "", "{change}");
        }
        inside("ip link delete uplink");
        expect_event(&mut network, Event::UplinkGone).await;
        assert!(is_up(&converge(&mut network).await));
        close(network).await;
    });
}

#[test]
fn interfaces_are_listed_with_their_addresses() {
    isolated(async || {
        setup_lan();
        ip("address add 192.0.2.7/24 dev ens1");
        let found = hepto_net::interfaces().unwrap();
        let has = |name: &str, address: &str| {
            let mut called = found.iter().filter(|interface| interface.has_name(name));
            called.any(|interface| interface.addresses.contains(&address.parse().unwrap()))
        };
        assert!(has("ens1", "192.0.2.7/24"), "{found:?}");
        assert!(has("lo", "127.0.0.1/8"), "{found:?}");
    });
}

#[test]
fn closures_run_inside_the_namespace() {
    isolated(async || {
        let network: Network = open(settings()).await;
        let names = || std::fs::read_link("/proc/thread-self/ns/net").unwrap();
        let netns = network.netns();
        assert_ne!(netns.run(names).unwrap(), names());
        assert_eq!(netns.spawn(names).await.unwrap(), netns.run(names).unwrap());
        assert!(netns.run(|| -> () { panic!("intentional") }).is_err());
        close(network).await;
    });
}
