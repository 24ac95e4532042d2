//! Running the same command again continues, and keeps the owner's edits.

use std::fs;

use hepto_tests::{
    Addressing, DNS_ROOTS, Families, Inventory, Lan, Machine, Provider, TIMEOUT, isolated,
    isolated_for, minutes, until, within,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Master, lab_with_internet, wait_for_peer};

#[test]
fn failed_check_spends_no_invitation_and_a_rerun_keeps_the_edits() {
    isolated_for(minutes(5), || {
        let lab = &lab_with_internet();
        let mut mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.1");
        let [machine, other] = [2, 99].map(|host| lan.machine(lab, host, Families::Ipv4));
        let token = mars.invite("venus");
        let join = || machine.join(&token, &["--address=192.168.1.99"]);
        join().assert(1, &["E-NET-ADDR-DUP", "E-SETUP-PREFLIGHT"]);
        let open = || mars.machine.invite(&mars.node, &["--list"]);
        open().assert(0, &["venus"]);

        // The edits contradict an option and a setting of the token.
        machine.edit("venus", "1.99/24\"]", "1.98/24\"] # .99 is the printer");
        machine.edit("venus", "anchors = [", "anchors = [\"11.0.9.9\", ");
        let edited = machine.config("venus");
        join().assert(0, &[]);
        assert_eq!(machine.config("venus"), edited);
        open().assert(0, &["nobody is invited"]);
        other.join(&token, &[]).assert(1, &["E-JOIN-USED"]);
        assert!(!other.file("venus.toml").exists());

        // Once redeemed, the invitation is not needed again, even if the data moves elsewhere.
        mars.node.shut_down();
        let disk = lab.directory.join("disk");
        fs::create_dir(&disk).expect("a directory");
        machine.edit("venus", "storage = ", &format!("storage = {disk:?} # was "));
        join().assert(0, &[]);
        mars.node.start();
        wait_for_peer(&machine.start("venus"), "mars");
    });
}

#[test]
fn home_inside_the_pod_network_is_refused_first_and_the_advised_edit_is_kept() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mut mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "10.42.0");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        let token = mars.invite("venus");
        machine.join(&token, &[]).assert(78, &["E-NET-OVERLAP"]);
        let open = mars.machine.invite(&mars.node, &["--list"]);
        open.assert(0, &["venus"]);

        let pods = "[cluster]\npod_cidrs = [\"10.52.0.0/16\", \"fd52::/56\"]\n";
        mars.machine.edit("mars", "[cluster]\n", pods);
        mars.node.shut_down();
        mars.node.start();
        machine.edit("venus", "[cluster]\n", pods);
        machine.join(&token, &[]).assert(0, &[]);
        assert!(machine.config("venus").contains(pods));
        wait_for_peer(&machine.start("venus"), "mars");
    });
}

#[test]
fn create_moves_the_pod_network_out_of_its_home_and_follows_a_new_lan() {
    isolated(|| {
        let lab = &lab_with_internet();
        let lan = Lan::new(lab, 1, "10.42.0");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        machine.set_resolver("10.42.0.254");
        let create = || machine.create("mars", &["--no-k3s"]);
        create().assert(1, &["pod_cidrs = [\"10.52.0.0/16\"", "E-PREFLIGHT-DNS"]);

        // Later, the machine is in another network.
        machine.run("ip address flush dev lan0 scope global");
        machine.run("ip address add 192.168.5.2/24 dev lan0");
        machine.run("ip route add default via 192.168.5.254");
        let router = ["192.168.5.254/24".parse().expect("an address")];
        lan.router().address("lab0", &router).expect("an address");
        machine.set_resolver(DNS_ROOTS[0]);
        create().assert(0, &["gateways = [\"192.168.5.254\"]", "10.52.0.0/16"]);
    });
}

#[test]
fn new_token_gives_a_running_node_the_masters_new_address() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mut mars = Master::with_ipv6(lab, &["--address", "2001:db8:1::10"]);
        let lan = Lan::new(lab, 2, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Ipv6);
        let first = mars.invite("venus");
        machine.join(&first, &[]).assert(0, &[]);
        mars.node.shut_down();
        mars.machine.edit("mars", "1::10/64", "1::11/64");
        mars.node = mars.machine.start("mars");

        let _venus = machine.start("venus");
        // The new address is usable once duplicate address detection has finished.
        let (token, _) = within(TIMEOUT, "the token has another address", || {
            let token = mars.invite("venus");
            if token.len() > first.len() {
                Ok(token)
            } else {
                Err("no")
            }
        });
        let joined = machine.join(&token, &["--port=4000"]);
        joined.assert(0, &["its settings stay", "2 of 2 nodes reachable"]);
    });
}

#[test]
fn corrected_interface_keeps_the_other_options() {
    isolated(|| {
        let lab = &lab_with_internet();
        let lan = Lan::new(lab, 1, "192.168.1");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        let create =
            |name| machine.create("mars", &["--no-k3s", "--mode=nat", "--interface", name]);
        create("lna0").assert(1, &["E-SETUP-PREFLIGHT"]);
        create("lan0").assert(0, &["interface = \"lan0\"", "mode = \"nat\""]);
    });
}

#[test]
fn interrupted_join_leaves_nothing_on_a_server() {
    isolated(|| {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let provider = Provider::new(lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let server = Machine::new(lab, "server", server.home);
        let before = Inventory::of(&server.home);
        let leftovers = || Inventory::of(&server.home).added_since(&before);
        let token = mars.invite("venus");
        // Otherwise `join` could finish before the signal.
        mars.node.signal(Signal::SIGSTOP);
        let interrupt = |signal| {
            let mut join = server.spawn_join(&token);
            until(TIMEOUT, "the NAT uplink exists", || {
                leftovers()
                    .iter()
                    .any(|leftover| leftover.contains("heptonat"))
            });
            let pid = Pid::from_raw(join.id().cast_signed());
            kill(pid, signal).expect("it runs");
            assert!(!join.wait().expect("it exits").success());
        };
        interrupt(Signal::SIGHUP);
        assert_eq!(leftovers(), [""; 0]);
        interrupt(Signal::SIGKILL);
        let removed = server.node("venus").cli(&["uninstall", "--purge", "--yes"]);
        assert!(removed.status.success(), "{removed:?}");
        assert_eq!(leftovers(), [""; 0]);
        assert!(!server.file("venus.toml.setup").exists());
    });
}
