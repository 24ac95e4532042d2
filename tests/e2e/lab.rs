//! Tests of the test harness itself.

use std::process::Command;
use std::time::{Duration, Instant};

use hepto_lab::LAN;
use hepto_tests::{
    Capture, Echo, Filter, Home, Inventory, SlowDisks, SlowLink, TIMEOUT, assert_contains,
    assert_lacks, echo, enter, isolated, shell, until, within,
};

use crate::timing::record_time;
use crate::{new_lab, seconds};

#[test]
fn inventory_detects_leaks() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        let before = Inventory::of(&home);
        before.assert_no_leaks(&home);
        enter(home.space(), || std::fs::write("/run/left", ""));
        let socket = home
            .space()
            .run(|| std::net::UdpSocket::bind("[::]:4711"))
            .expect("enter the home's namespace");
        let mut sleeper = home
            .space()
            .spawn(Command::new("sleep").arg("infinity"))
            .expect("spawn sleep");
        for kind in ["file /run/left", "socket udp6 ", "process "] {
            until(TIMEOUT, kind, || {
                let leaked = Inventory::of(&home).added_since(&before);
                leaked.iter().any(|item| item.starts_with(kind))
            });
        }
        sleeper.kill().expect("the child process exists");
        sleeper.wait().expect("the child process exists");
        drop(socket);
        enter(home.space(), || std::fs::remove_file("/run/left"));
        before.assert_no_leaks(&home);
    });
}

#[test]
fn filter_drops_packets_only_while_active() {
    isolated(|| {
        let lab = new_lab();
        let homes = [lab.home(1), lab.home(2), lab.home(3)];
        let filter = Filter::partition(&lab.internet, &homes[0], &homes[1]);
        until(TIMEOUT, "home 3 is reachable", || can_ping(&homes[0], 3));
        assert!(!can_ping(&homes[0], 2));
        drop(filter);
        until(TIMEOUT, "the partition heals", || can_ping(&homes[0], 2));
        let filter = Filter::loss(&lab.internet, &homes[0], 99);
        until(TIMEOUT, "the other homes are connected", || {
            can_ping(&homes[1], 3)
        });
        until(TIMEOUT, "a ping is lost", || !can_ping(&homes[0], 3));
        drop(filter);
        until(TIMEOUT, "the loss stops", || can_ping(&homes[0], 3));
    });
}

#[test]
fn bridge_learns_no_address_from_an_offline_home() {
    isolated(|| {
        let lab = new_lab();
        let homes = [lab.home(1), lab.home(2)];
        let offline = Filter::offline(&lab.internet, &homes[0]);
        let mac = "02:00:00:00:47:11";
        shell(
            homes[0].space(),
            &format!("ip link set {LAN} address {mac}"),
        );
        let learned = || shell(lab.internet.space(), "bridge fdb show");
        assert!(!can_ping(&homes[0], 2));
        assert_lacks(learned(), &[mac]);
        drop(offline);
        until(TIMEOUT, "the home is online", || can_ping(&homes[0], 2));
        assert_contains(learned(), &[mac]);
    });
}

#[test]
fn slow_disks_delay_syncs_of_child_processes() {
    isolated(|| {
        let disks = SlowDisks::prepare();
        let sync = || {
            let start = Instant::now();
            let synced = Command::new("sync").arg(hepto_tests::directory()).status();
            assert!(synced.expect("run sync (coreutils)").success());
            start.elapsed()
        };
        sync();
        disks.slow_down(seconds(1));
        assert!(sync() >= seconds(1));
    });
}

#[test]
fn slow_link_delays_both_directions_and_capture_sees_datagrams() {
    isolated(|| {
        let lab = new_lab();
        let homes = [lab.home(1), lab.home(2)];
        let delay = Duration::from_millis(50);
        SlowLink::insert(&lab.internet, &homes[1], delay);
        let ping = || {
            homes[0]
                .space()
                .run(|| echo(Echo::new("192.168.77.2".parse().expect("an address"))))
                .expect("enter the namespace")
        };
        within(TIMEOUT, "the slow link forwards packets", ping);
        // The first ping also waited for ARP.
        let (rtt, _) = within(TIMEOUT, "a second ping succeeds", ping);
        assert!(rtt >= delay * 2, "{rtt:?}");
        record_time("round trip", rtt, delay * 4);

        let capture = Capture::start(&homes[0]);
        let send =
            || std::net::UdpSocket::bind("0.0.0.0:4711")?.send_to(&[7; 1400], "192.168.77.1:4712");
        enter(homes[1].space(), send);
        let datagram = capture.wait_for(TIMEOUT, "the datagram is captured", |datagram| {
            datagram.to.port() == 4712
        });
        assert_eq!(
            (datagram.from.to_string().as_str(), datagram.bytes),
            ("192.168.77.2:4711", vec![7; 1400])
        );
    });
}

#[test]
fn failed_test_is_cleaned_up() {
    let failed = std::panic::catch_unwind(|| {
        isolated(|| {
            let lab = new_lab();
            let home = lab.home(1);
            let mut sleeper = home
                .space()
                .spawn(Command::new("sleep").arg("4711"))
                .expect("spawn sleep");
            println!("sleeper {} under {}", sleeper.id(), lab.directory.display());
            let exit = sleeper.try_wait().expect("the child process exists");
            assert!(exit.is_some(), "on purpose");
        });
    });
    if std::env::var_os("HEPTO_LAB").is_some() {
        std::panic::resume_unwind(failed.expect_err("the test panics"));
    }
    let report = failed.expect_err("the failure is reported");
    let report = report.downcast_ref::<String>().expect("a string");
    assert_contains(report, &["on purpose"]);
    assert_lacks(report, &["timed out"]);
    let directory = report
        .split(" under ")
        .nth(1)
        .and_then(|rest| rest.lines().next())
        .expect("the directory was printed");
    assert!(!std::path::Path::new(directory).exists());
    let alive = std::fs::read_dir("/proc")
        .expect("proc")
        .flatten()
        .any(|entry| {
            std::fs::read(entry.path().join("cmdline"))
                .is_ok_and(|cmdline| cmdline == b"sleep\x004711\x00")
        });
    assert!(!alive, "a process of the failed test survived");
}

fn can_ping(home: &Home, number: u8) -> bool {
    let to = format!("192.168.77.{number}").parse().expect("an address");
    crate::probes::can_ping(home.space(), to)
}
