//! The parent interface is found by any of its names, and followed across renames.

use hepto_net::{Event, Network, ParentChange, ParentStatus, Settings};

use crate::lab::*;

/// Longer than a primary name can be.
const ALTERNATIVE: &str = "the-card-below-the-stairs";

/// Renames a link while it is down, as kernels before 6.2 require.
fn rename(link: &str, name: &str) {
    ip(&format!("link set {link} down"));
    ip(&format!("link set {link} name {name}"));
    ip(&format!("link set {name} up"));
}

fn on(parent: &str) -> Settings {
    let mut settings = settings();
    settings.uplink.parent = parent.into();
    settings
}

/// The parent's name and its relation to the configured name.
fn parent_state(network: &Network) -> Option<(&str, ParentStatus)> {
    let parent = network.parent()?;
    Some((&parent.name, parent.status))
}

async fn renamed(network: &mut Network) {
    let renamed = Event::Parent(ParentChange::Renamed);
    expect_event(network, renamed).await;
}

#[test]
fn renamed_parent_is_followed_across_restarts() {
    isolated(async || {
        setup_lan();
        let mut network = open_usable(settings()).await;
        let uplink = inside("cat /sys/class/net/uplink/ifindex");
        assert_eq!(parent_state(&network), Some(("ens1", ParentStatus::Named)));
        rename("ens1", "lan0");
        renamed(&mut network).await;
        converge(&mut network).await;
        assert_eq!(
            parent_state(&network),
            Some(("lan0", ParentStatus::Renamed))
        );
        // Another interface takes the old name.
        ip("link add ens1 type veth peer name other netns lan");
        ip("link set ens1 up");
        drop(network);
        let mut network = open(settings()).await;
        assert_eq!(converge_steps(&mut network).await, "");
        assert_eq!(
            parent_state(&network),
            Some(("lan0", ParentStatus::Renamed))
        );
        assert_eq!(inside("cat /sys/class/net/uplink/ifindex"), uplink);
        inside("ping -c 1 -w 45 192.0.2.254");
        ip("link set lan0 mtu 1450");
        converge(&mut network).await;
        assert!(inside("ip link show uplink").contains("mtu 1450"));
        // The config now uses the new name.
        drop(network);
        let network = open_converged(on("lan0")).await;
        assert_eq!(parent_state(&network), Some(("lan0", ParentStatus::Named)));
        assert_eq!(inside("cat /sys/class/net/uplink/ifindex"), uplink);
        close(network).await;
    });
}

#[test]
fn renamed_parent_is_followed_without_an_alias() {
    isolated(async || {
        setup_lan();
        drop(open_converged(settings()).await);
        // Earlier versions set no alias.
        let clear_alias = std::process::Command::new("ip")
            .args(["-n", NAMESPACE, "link", "set", "uplink", "alias", ""])
            .status();
        assert!(clear_alias.unwrap().success());
        rename("ens1", "lan0");
        let mut network = open(settings()).await;
        let steps = converge_steps(&mut network).await;
        assert!(!steps.contains("delete"), "{steps}");
        assert_eq!(
            parent_state(&network),
            Some(("lan0", ParentStatus::Renamed))
        );
        close(network).await;
    });
}

#[test]
fn a_parent_is_found_by_an_alternative_name() {
    isolated(async || {
        setup_lan();
        ip("address add 192.0.2.10/24 dev ens1");
        let mut by_alternative = on(ALTERNATIVE);
        by_alternative.host_link = true;
        by_alternative.uplink.tune = true;
        let mut network = open(by_alternative).await;
        assert!(
            !is_up(&converge(&mut network).await),
            "the altname does not exist yet"
        );
        ip(&format!("link property add dev ens1 altname {ALTERNATIVE}"));
        let appeared = Event::Parent(ParentChange::Appeared);
        expect_event(&mut network, appeared).await;
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(converge_steps(&mut network).await, "");
        assert_eq!(
            parent_state(&network),
            Some((ALTERNATIVE, ParentStatus::Named))
        );
        assert_eq!(network.tuning(), Some(hepto_net::Tuning::On));
        assert!(network.host_link().is_some());
        wait_until_usable(&mut network).await;
        inside("ping -c 1 -w 45 192.0.2.10");
        // The primary name does not matter.
        rename("ens1", "lan0");
        converge(&mut network).await;
        assert_eq!(
            parent_state(&network),
            Some((ALTERNATIVE, ParentStatus::Named))
        );
        let interfaces = hepto_net::interfaces().unwrap();
        let found = interfaces
            .iter()
            .find(|interface| interface.has_name(ALTERNATIVE));
        assert_eq!(found.unwrap().name, "lan0");
        close(network).await;
    });
}

#[test]
fn uplink_stays_until_the_new_parent_appears() {
    isolated(async || {
        setup_lan();
        drop(open_converged(settings()).await);
        let mut network = open(on("ens2")).await;
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(parent_state(&network), Some(("ens1", ParentStatus::Former)));
        ip("link add ens2 type veth peer name ens2 netns lan");
        ip("link set ens2 up");
        expect_event(&mut network, Event::Parent(ParentChange::Appeared)).await;
        let steps = converge_steps(&mut network).await;
        assert!(steps.contains("create a macvlan link on ens2"), "{steps}");
        assert_eq!(parent_state(&network), Some(("ens2", ParentStatus::Named)));
        close(network).await;
    });
}

#[test]
fn interface_with_the_parents_mac_is_reported() {
    isolated(async || {
        setup_lan();
        ip("link set ens1 address 02:00:00:00:00:77");
        let mut network = open_usable(settings()).await;
        ip("link delete ens1");
        expect_event(&mut network, Event::UplinkGone).await;
        converge(&mut network).await;
        assert_eq!(
            (parent_state(&network), network.same_mac_link()),
            (None, None)
        );
        ip("link add enx7 type veth peer name far netns lan");
        ip("link set enx7 address 02:00:00:00:00:77");
        // No uplink is created on an interface that is not configured.
        assert!(!is_up(&converge(&mut network).await));
        assert_eq!(network.same_mac_link(), Some("enx7"));
        close(network).await;
    });
}
