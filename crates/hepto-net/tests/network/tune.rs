//! Enabling and restoring `rx-udp-gro-forwarding` on the host's interface.

use std::fs;
use std::path::Path;

use hepto_net::ethtool::{Ethtool, Feature, UDP_GRO_FORWARDING};
use hepto_net::{Settings, Tuning, teardown};

use crate::lab::*;

const STEP: &str = "parent: enable UDP GRO forwarding on ens1\n";

fn tuned() -> Settings {
    let mut settings = settings();
    settings.uplink.tune = true;
    settings
}

/// A second node on the same parent.
fn neighbor() -> Settings {
    let mut settings = tuned();
    settings.namespace = "hepto-acides.venus".into();
    settings.marker = "hepto:acides:venus".into();
    settings.uplink.mac = Some(hepto_net::stable_address::mac_for("acides", "venus"));
    settings.uplink.addresses = vec!["192.0.2.3/24".parse().unwrap()];
    settings.uplink.gateways.clear();
    settings
}

fn feature() -> Feature {
    let ethtool = Ethtool::here().unwrap();
    ethtool.feature("ens1", UDP_GRO_FORWARDING).unwrap()
}

fn set(on: bool) {
    let ethtool = Ethtool::here().unwrap();
    ethtool.set("ens1", UDP_GRO_FORWARDING, on).unwrap();
}

fn assert_no_lock_file() {
    assert!(
        !Path::new("/run/hepto.tune").exists(),
        "a lock file is left"
    );
}

#[test]
fn parent_is_tuned_until_close() {
    isolated(async || {
        setup_lan();
        assert_eq!(feature(), Feature::Off, "the kernel's default");
        let mut network = open(tuned()).await;
        assert!(converge_steps(&mut network).await.contains(STEP));
        assert_eq!(
            (feature(), network.tuning()),
            (Feature::On, Some(Tuning::On))
        );
        assert!(converge(&mut network).await.steps.is_empty());
        // If someone disables it, it is enabled again, and still disabled on close.
        set(false);
        assert_eq!(converge_steps(&mut network).await, STEP);
        assert_eq!(feature(), Feature::On);
        close(network).await;
        assert_eq!(feature(), Feature::Off);
        assert_no_lock_file();
    });
}

#[test]
fn parent_is_not_tuned_by_default() {
    isolated(async || {
        setup_lan();
        let mut network = open(settings()).await;
        assert!(!converge_steps(&mut network).await.contains("parent:"));
        assert_eq!((feature(), network.tuning()), (Feature::Off, None));
        close(network).await;
    });
}

#[test]
fn tuning_failure_is_reported_and_not_fatal() {
    isolated(async || {
        setup_lan();
        // Nothing may be changed without a lock file.
        fs::write("/run/hepto.tune", "no folder").unwrap();
        let mut network = open(tuned()).await;
        assert!(converge_steps(&mut network).await.contains(STEP));
        let refused = network.tuning();
        assert!(
            matches!(&refused, Some(Tuning::Refused(why)) if why.contains("/run/hepto.tune is not a directory")),
            "{refused:?}"
        );
        assert!(
            converge(&mut network).await.steps.is_empty(),
            "everything else converged, and tuning is not retried"
        );
        assert_eq!(feature(), Feature::Off);
        // Neither closing nor `stop` after a crash fails, and the foreign file is kept.
        close(network).await;
        assert_eq!(teardown(NAMESPACE, MARKER).await.len(), 0);
        assert_eq!(fs::read_to_string("/run/hepto.tune").unwrap(), "no folder");
    });
}

#[test]
fn feature_enabled_by_the_administrator_stays_on() {
    isolated(async || {
        setup_lan();
        set(true);
        let mut network = open(tuned()).await;
        assert!(!converge_steps(&mut network).await.contains(STEP));
        assert_eq!(network.tuning(), Some(Tuning::Owner));
        close(network).await;
        assert_eq!(feature(), Feature::On);
        assert_no_lock_file();
    });
}

#[test]
fn last_node_restores_the_feature() {
    isolated(async || {
        setup_lan();
        let first = open_converged(tuned()).await;
        let mut second = open_converged(neighbor()).await;
        assert_eq!(second.tuning(), Some(Tuning::On));
        assert!(first.close().await.is_empty());
        assert_eq!(feature(), Feature::On, "the other node still uses it");
        assert!(converge(&mut second).await.steps.is_empty());
        assert!(second.close().await.is_empty());
        assert_eq!(feature(), Feature::Off);
        assert_no_lock_file();
    });
}

#[test]
fn next_run_or_teardown_restores_after_a_crash() {
    isolated(async || {
        setup_lan();
        drop(open_converged(tuned()).await);
        assert_eq!(feature(), Feature::On, "a crash restores nothing");
        let mut adopted = open(tuned()).await;
        let steps = converge_steps(&mut adopted).await;
        assert_eq!(steps, STEP, "only the lock is taken");
        drop(adopted);
        assert_eq!(teardown(NAMESPACE, MARKER).await.len(), 0);
        assert_eq!(feature(), Feature::Off);
        assert_no_lock_file();

        drop(open_converged(tuned()).await);
        // Tuning has since been turned off in the config.
        let network = open(settings()).await;
        assert_eq!(feature(), Feature::Off);
        assert_no_lock_file();
        close(network).await;
    });
}

#[test]
fn former_parent_is_restored() {
    isolated(async || {
        setup_lan();
        drop(open_converged(tuned()).await);
        ip("link add ens2 type veth peer name ens2 netns lan");
        let mut moved = tuned();
        moved.uplink.parent = "ens2".into();
        let mut network = open(moved).await;
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(feature(), Feature::Off);
        close(network).await;
        assert_no_lock_file();
    });
}

#[test]
fn replugged_parent_is_tuned_again() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(tuned()).await;
        ip("link delete ens1");
        converge(&mut network).await;
        assert_eq!(network.tuning(), None, "the parent is missing");
        parent();
        assert!(converge_steps(&mut network).await.contains(STEP));
        assert_eq!(feature(), Feature::On);
        ip("link delete ens1");
        close(network).await;
        assert_no_lock_file();
    });
}

#[test]
fn renamed_interface_is_restored() {
    isolated(async || {
        setup_lan();
        let lan0 = || {
            let ethtool = Ethtool::here().unwrap();
            ethtool.feature("lan0", UDP_GRO_FORWARDING).unwrap()
        };
        for crash in [false, true] {
            let network = open_converged(tuned()).await;
            ip("link set ens1 down");
            ip("link set ens1 name lan0");
            assert_eq!(lan0(), Feature::On);
            // The interface that now has the old name is not touched.
            ip("link add ens1 type veth peer name other");
            set(true);
            if crash {
                drop(network);
                assert_eq!(teardown(NAMESPACE, MARKER).await.len(), 0);
            } else {
                close(network).await;
            }
            assert_eq!((lan0(), feature()), (Feature::Off, Feature::On));
            assert_no_lock_file();
            ip("link delete ens1");
            ip("link set lan0 name ens1");
            ip("link set ens1 up");
        }
    });
}

#[test]
fn lock_file_without_an_index_is_honored() {
    isolated(async || {
        setup_lan();
        // A node enabled it and then crashed.
        fs::create_dir("/run/hepto.tune").unwrap();
        fs::write("/run/hepto.tune/ens1", "").unwrap();
        set(true);
        let mut network = open(tuned()).await;
        assert!(converge_steps(&mut network).await.contains(STEP));
        assert_eq!(network.tuning(), Some(Tuning::On));
        close(network).await;
        assert_eq!(feature(), Feature::Off);
        assert_no_lock_file();
    });
}
