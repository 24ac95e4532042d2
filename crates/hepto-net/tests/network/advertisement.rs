//! Router advertisements are accepted only with `auto`.

use hepto_net::{Event, Network};

use crate::lab::*;

#[test]
fn kernel_generates_no_addresses() {
    isolated(async || {
        setup_lan();
        let network = open_converged(settings()).await;
        for (setting, value) in [("accept_ra", "0"), ("autoconf", "0"), ("use_tempaddr", "0")] {
            let found = inside(&format!("cat /proc/sys/net/ipv6/conf/uplink/{setting}"));
            assert_eq!(found.trim(), value, "{setting}");
        }
        // Only the derived link-local address exists.
        let local = inside("ip -6 -o address show dev uplink scope link");
        assert_eq!(local.lines().count(), 1, "{local}");
        close(network).await;
    });
}

/// Sends a router advertisement for a /64 from the LAN, with lifetimes in seconds (RFC 4861).
pub fn advertise(prefix: &str, router: u16, preferred: u32) {
    wait_until("the node's address", || {
        !inside("ip -6 address show dev uplink tentative").contains("fe80")
    });
    send_advertisement(prefix, router, preferred);
}

/// Like `advertise`, but does not wait for the node's link-local address.
pub fn send_advertisement(prefix: &str, router: u16, preferred: u32) {
    use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket, sockopt};
    let prefix: std::net::Ipv6Addr = prefix.parse().unwrap();
    // The source is a link-local address, which must be usable first.
    wait_until("the router's address", || {
        ip("-n lan -6 address show dev ens1 -tentative").contains("fe80")
    });
    let mut message = vec![134, 0, 0, 0, 64, 0];
    message.extend(router.to_be_bytes());
    message.extend([0; 8]);
    // The on-link and autonomous flags.
    message.extend([3, 4, 64, 0b1100_0000]);
    message.extend(7200_u32.to_be_bytes());
    message.extend(preferred.to_be_bytes());
    message.extend([0; 4]);
    message.extend(prefix.octets());
    within("lan", move || {
        let socket = socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6)).unwrap();
        sockopt::set_ipv6_multicast_hops(&socket, 255).unwrap();
        let link = std::fs::read_to_string("/proc/net/if_inet6").unwrap();
        let link = link.lines().find(|line| line.ends_with("ens1")).unwrap();
        let link = u32::from_str_radix(link.split_whitespace().nth(1).unwrap(), 16).unwrap();
        let all: std::net::Ipv6Addr = "ff02::1".parse().unwrap();
        sendto(
            &socket,
            &message,
            SendFlags::empty(),
            &std::net::SocketAddrV6::new(all, 0, 0, link),
        )
        .unwrap();
    });
}

#[test]
fn advertisements_are_followed_with_auto() {
    isolated(async || {
        setup_lan();
        let mut settings = settings();
        settings.uplink.addresses = vec![];
        settings.uplink.gateways = vec![];
        settings.uplink.auto = true;
        let mut network = open_converged(settings).await;
        assert_eq!(converge_steps(&mut network).await, "");
        let token = inside("ip token get dev uplink");
        let identifier = token
            .trim_start_matches("token ::")
            .split(' ')
            .next()
            .unwrap()
            .to_owned();
        let local = inside("ip -6 -o address show dev uplink scope link");
        assert!(
            local.contains(&format!("fe80::{identifier}/64")),
            "{token} {local}"
        );

        let expect =
            |prefix: &str| Event::Addresses(vec![format!("{prefix}{identifier}").parse().unwrap()]);
        let wait = async |network: &mut Network, prefix| {
            let wanted = expect(prefix);
            expect_event(network, wanted).await;
            assert_eq!(
                converge_steps(network).await,
                "",
                "advertised addresses are kept"
            );
        };
        advertise("2001:db8:7::", 1800, 3600);
        wait(&mut network, "2001:db8:7::").await;
        let route = inside("ip -6 route show default");
        assert!(route.contains("proto ra"), "{route}");
        // The ISP assigns a new prefix, and the router withdraws the old one.
        advertise("2001:db8:7::", 1800, 0);
        expect_event(&mut network, Event::Addresses(vec![])).await;
        advertise("2001:db8:8::", 1800, 3600);
        wait(&mut network, "2001:db8:8::").await;
        // After a power loss the router does not withdraw the old prefix.
        advertise("2001:db8:9::", 1800, 3600);
        expect_event(&mut network, Event::Renumbered).await;
        let steps = converge_steps(&mut network).await;
        let expected = "uplink: deprecate the address 2001:db8:8:";
        assert!(steps.starts_with(expected), "{steps}");
        assert_eq!(steps.lines().count(), 1, "{steps}");
        wait(&mut network, "2001:db8:9::").await;
        // Another router still advertises it.
        advertise("2001:db8:8::", 1800, 3600);
        let both = |event: &Event| matches!(event, Event::Addresses(all) if all.len() == 2);
        event(&mut network, both).await;
        assert_eq!(converge_steps(&mut network).await, "");
        close(network).await;
    });
}

#[test]
fn advertisements_are_ignored_without_auto() {
    isolated(async || {
        setup_lan();
        let network = open_usable(settings()).await;
        advertise("2001:db8:7::", 1800, 3600);
        // The ping is sent after the advertisement, so its reply proves that both arrived.
        ip("netns exec lan ping -c 1 -w 45 2001:db8::1");
        let all = inside("ip -6 address show dev uplink") + &inside("ip -6 route show");
        assert!(
            !all.contains("2001:db8:7:") && !all.contains("proto ra"),
            "{all}"
        );
        close(network).await;
    });
}
