//! The ipvlan uplink. `make test-all` runs the ignored tests if the kernel has ipvlan; `make vm`
//! always does.

use hepto_diagnostic::Code;
use hepto_net::{Network, Settings, UplinkKind};

use crate::lab::*;

fn ipvlan() -> Settings {
    let mut settings = settings();
    settings.uplink.kind = UplinkKind::Ipvlan;
    settings
}

async fn start(settings: Settings) -> Network {
    let mut network = open(settings).await;
    assert!(is_up(&converge(&mut network).await));
    network
}

#[test]
fn driver_is_reported_missing_only_if_it_is() {
    isolated(async || {
        setup_lan();
        let probe = try_run("ip", "link add link ens1 name probe type ipvlan mode l2");
        try_run("ip", "link delete probe");
        let mut network = open(ipvlan()).await;
        let code = network.converge().await.err().map(|error| error.code());
        let expected = (!probe.status.success()).then_some(Code::E_NET_IPVLAN);
        assert_eq!(code, expected);
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn ipvlan_reaches_its_neighbor_and_is_adopted() {
    isolated(async || {
        setup_lan();
        let mut network = start(ipvlan()).await;
        wait_until_usable(&mut network).await;
        for address in ["192.0.2.254", "2001:db8::ffff"] {
            inside(&format!("ping -c 1 -w 45 {address}"));
        }
        drop(network);
        let mut network = open(ipvlan()).await;
        assert_eq!(converge_steps(&mut network).await, "");
        ip("link set ens1 mtu 1450");
        converge(&mut network).await;
        assert!(inside("ip link show uplink").contains("mtu 1450"));
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn ipvlan_mode_is_reset_to_l2() {
    isolated(async || {
        setup_lan();
        let mut network = start(ipvlan()).await;
        // The mode is shared by all ipvlans on a parent.
        ip("link add link ens1 name other type ipvlan mode l3");
        assert!(inside("ip -d link show uplink").contains("mode l3"));
        assert_eq!(
            converge_steps(&mut network).await,
            "uplink: put back to L2 mode\n"
        );
        assert!(inside("ip -d link show uplink").contains("mode l2"));
        ip("link delete other");
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn conflict_is_reported_until_it_ends() {
    isolated(async || {
        setup_lan();
        let network = start(ipvlan()).await;
        crate::conflict::assert_conflict_lifecycle(&network, &ipvlan());
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn an_address_of_another_ipvlan_is_refused() {
    isolated(async || {
        setup_lan();
        let network = start(ipvlan()).await;
        let mut twin = ipvlan();
        twin.namespace = "hepto-other.mars".into();
        twin.marker = "hepto:other:mars".into();
        let mut other = open(twin).await;
        let error = other.converge().await.unwrap_err();
        assert_eq!(error.code(), Code::E_NET_ADDR_DUP, "{error}");
        assert_eq!(codes(&other.close().await), []);
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn macvlan_is_rejected_beside_a_hidden_or_visible_ipvlan() {
    isolated(async || {
        setup_lan();
        let network = start(ipvlan()).await;
        let mut twin = settings();
        twin.namespace = "hepto-other.mars".into();
        twin.marker = "hepto:other:mars".into();
        twin.uplink.addresses = vec!["192.0.2.3/24".parse().unwrap()];
        let mut other = open(twin).await;
        for _ in 0..2 {
            let error = other.converge().await.unwrap_err();
            assert_eq!(error.code(), Code::E_NET_PARENT_KIND, "{error}");
            assert!(
                error
                    .diagnostic()
                    .fix()
                    .unwrap()
                    .contains("network.mode = \"ipvlan\"")
            );
            // In the second round the ipvlan is visible in the host's namespace.
            try_run("ip", "link add link ens1 name seen type ipvlan mode l2");
        }
        assert_eq!(codes(&other.close().await), []);
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn host_link_works_with_an_ipvlan() {
    isolated(async || {
        setup_lan();
        for address in ["192.0.2.10/24", "2001:db8::10/64"] {
            ip(&format!("address add {address} dev ens1 nodad"));
        }
        let both = Settings {
            host_link: true,
            ..ipvlan()
        };
        let mut network = start(both).await;
        wait_until_usable(&mut network).await;
        for address in ["192.0.2.1", "2001:db8::1"] {
            run("ping", &format!("-c 1 -w 45 {address}"));
        }
        for address in ["192.0.2.10", "2001:db8::10", "192.0.2.254"] {
            inside(&format!("ping -c 1 -w 45 {address}"));
        }
        assert_eq!(converge_steps(&mut network).await, "");
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with ipvlan"]
fn pods_stay_off_the_lan() {
    isolated(|| crate::lan_filter::check_filter(ipvlan(), true));
}
