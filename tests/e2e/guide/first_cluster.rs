//! Follows the guides through the life of one cluster, from joining to uninstalling.

use hepto_lab::Namespaces;
use hepto_tests::{
    Inventory, TIMEOUT, assert_contains, assert_lacks, directory, isolated_for, minutes, until,
};

use super::host::{Host, internet};
use super::k3s_mirror;
use super::page::{
    ACCESS, COMPROMISE, INSTALL, JOIN, LEAVE, LIMITS, MANUAL_SETUP, MASTERS, MONITORING, NETWORK,
    UPGRADE,
};

#[test]
fn guides_work_from_joining_to_uninstalling() {
    isolated_for(minutes(8), || {
        let internet = internet();
        let hosts = [("grumpy", 1), ("sleepy", 2), ("happy", 3)]
            .map(|(name, number)| Host::new(name, number, &internet));
        let [grumpy, sleepy, happy] = &hosts;
        let before = Inventory::of(&happy.machine);

        create_and_join(&hosts);
        check_mesh(&hosts);
        enable_k3s(&hosts, &internet);
        pause_and_resume(happy);
        opt_in_and_out_of_upgrades(happy);
        grant_and_remove_access(grumpy);
        promote_and_demote(&hosts);
        revoke_stolen_node(&hosts);
        uninstall(happy);
        move_master(grumpy, sleepy);

        grumpy.run("hepto-node stop");
        sleepy.run("hepto-node stop");
        let leftovers = Inventory::of(&happy.machine).added_since(&before);
        assert_eq!(leftovers, Vec::<String>::new());
    });
}

fn wait_for_status(host: &Host, expected: &str) {
    until(2 * TIMEOUT, expected, || {
        // The node is briefly unresponsive while it reloads.
        host.run("hepto-node status || true").contains(expected)
    });
}

fn wait_for_k3s(host: &Host) {
    let log = directory().join(format!("{}.log", host.name));
    let wait = "hepto-node wait --for k3s --timeout 120s";
    host.run(&format!("{wait} || {{ cat {}; false; }}", log.display()));
}

fn create_and_join(hosts: &[Host; 3]) {
    let [grumpy, sleepy, happy] = hosts;
    let [install] = INSTALL.section("Install the package");
    for host in hosts {
        host.install(&install);
        host.simulate_systemd();
    }
    grumpy.open_port();
    sleepy.open_port();
    grumpy.run_interactive("hepto-node create acides --name grumpy --no-k3s");

    let [invite] = JOIN.section("Invite a node");
    let [join, summary] = JOIN.section("Join the cluster");
    for host in [sleepy, happy] {
        let invite = invite.replace("sleepy", host.name);
        let printed = grumpy.run(&format!("{} 2>/dev/null", invite.trim()));
        let token = printed.strip_prefix("hepto-node join ").expect(&printed);
        let output = host.run_interactive(&join.replace("TOKEN", token.trim()));
        assert_contains(&output, &[" nodes reachable"]);
        let summary = summary
            .replace("sleepy", host.name)
            .replace(&sleepy.address(), &host.address());
        for line in summary.lines() {
            assert_contains(&output, &[line]);
        }
    }
    let [endpoints, _preflight] = NETWORK.section("Open the UDP port");
    grumpy.edit_config(&endpoints);
    grumpy.run("hepto-node reload --wait");
}

/// Splits a status into lines of words, without what depends on the time, the kernel or the router.
fn comparable_status(status: &str) -> Vec<Vec<&str>> {
    let mut lines: Vec<Vec<&str>> = status
        .lines()
        .filter(|line| !line.contains(" the router "))
        .map(|line| line.split_whitespace().collect())
        .collect();
    lines[0].truncate("grumpy (master) of acides: ready, up".split(' ').count());
    lines[1].retain(|word| !["ipvlan", "macvlan"].contains(word));
    lines
}

fn check_mesh(hosts: &[Host; 3]) {
    let [status, sample, peers_and_ping] = MANUAL_SETUP.section("Check the mesh");
    let grumpy = &hosts[0];
    for host in hosts {
        wait_for_status(host, "3 of 3 nodes reachable");
    }
    let mut output = String::new();
    until(2 * TIMEOUT, "status reports no problem", || {
        output = grumpy.run(&status);
        !output.contains("problem")
    });
    assert_eq!(
        comparable_status(&sample),
        comparable_status(&output),
        "{output}"
    );
    assert_contains(
        grumpy.run(&peers_and_ping),
        &["SESSION", "sleepy  up", " 3 received"],
    );
    let [cluster_status] = MONITORING.section("See the whole cluster");
    assert_contains(grumpy.run(&cluster_status), &["3 of 3 nodes online"]);
}

fn enable_k3s(hosts: &[Host; 3], internet: &Namespaces) {
    let [k3s, restart] = MANUAL_SETUP.section("Enable k3s");
    let k3s = k3s_mirror::publish(internet, &k3s);
    for host in hosts {
        let path = format!("/etc/hepto/{}.toml", host.name);
        let config = host.run(&format!("cat {path}"));
        host.write(&path, &config.replace("[k3s]\nenabled = false\n", &k3s));
        // The `systemctl` mock cannot give the sandbox a systemd scope.
        host.run("rmdir /run/systemd/system");
        host.run(&restart);
        wait_for_k3s(host);
    }
    assert_contains(
        hosts[0].run("hepto-node kubectl get nodes"),
        &["grumpy", "sleepy", "happy"],
    );
}

fn pause_and_resume(host: &Host) {
    let [pause, resume] = LIMITS.section("Pause the node");
    host.run(&pause);
    wait_for_status(host, "paused");
    host.run(&resume);
    wait_for_k3s(host);
}

/// `tests/k3s/rollout.rs` covers the upgrade itself.
fn opt_in_and_out_of_upgrades(host: &Host) {
    let [opt_in, _upgrade] = UPGRADE.section("k3s");
    let [opt_out] = UPGRADE.section("Downgrade k3s");
    let read_config = format!("cat /etc/hepto/{}.toml", host.name);
    host.run(&opt_in);
    assert_contains(host.run(&read_config), &["cluster_upgrades = true"]);
    host.run(&opt_out);
    assert_lacks(host.run(&read_config), &["cluster_upgrades = true"]);
    wait_for_k3s(host);
}

/// `tests/cluster/admin.rs` covers the laptop's side.
fn grant_and_remove_access(master: &Host) {
    let [add, _connect, _remote] = ACCESS.section("Full access");
    let [list_and_remove] = ACCESS.section("Renew or remove access");
    master.run_in_home_dir(&add);
    master.run_in_home_dir("test -s alice/acides-1.conf; test -s alice/acides.yaml");
    assert_contains(master.run(&list_and_remove), &["alice"]);
    assert_lacks(master.run("hepto-node admin list"), &["alice"]);
}

fn promote_and_demote([grumpy, sleepy, happy]: &[Host; 3]) {
    let [accept, promote] = MASTERS.section("Set up three masters");
    let [demote] = MASTERS.section("Remove a master");
    for host in [sleepy, happy] {
        host.run_confirmed(&accept);
    }
    for (command, role) in [(promote, "master"), (demote, "agent")] {
        grumpy.run_confirmed(&command);
        for host in [sleepy, happy] {
            wait_for_status(host, &format!("({role}) of acides: ready"));
        }
    }
    happy.run("ls -d /srv/happy/rancher/server-until-*");
}

fn revoke_stolen_node([grumpy, sleepy, happy]: &[Host; 3]) {
    let [revoke, list] = COMPROMISE.section("Stolen agent");
    let [rotate] = COMPROMISE.section("Rotate the overlay key");
    let wait_on_both = |expected: &str| {
        wait_for_status(grumpy, expected);
        wait_for_status(sleepy, expected);
    };
    grumpy.run_confirmed(&revoke);
    wait_on_both("2 of 2 nodes reachable");
    assert_contains(grumpy.run(&list), &["revoked"]);
    grumpy.run_confirmed(&rotate);
    wait_on_both("all nodes have the new overlay key");
    sleepy.run("hepto-node reload --wait");
    wait_on_both("2 of 2 nodes reachable");
    happy.run("! hepto-node exec --net -- ping -c 1 -W 2 grumpy");
}

/// Does a dry run, then confirms on a terminal.
fn uninstall(happy: &Host) {
    let [remove, _forget] = LEAVE.section("Remove the node");
    let remove = remove.trim();
    happy.simulate_systemd();
    assert_contains(
        happy.run(&format!("{remove} --dry-run")),
        &["/etc/hepto/happy.toml"],
    );
    happy.run("test -e /etc/hepto/happy.toml");
    happy.run(&format!("echo happy | script -qec '{remove}' /dev/null"));
    happy.run("test ! -e /etc/hepto/happy.toml; test ! -e /srv/happy");
}

fn move_master(grumpy: &Host, sleepy: &Host) {
    let [command] = MASTERS.section("Move the master");
    wait_for_k3s(grumpy);
    wait_for_k3s(sleepy);
    sleepy.run_confirmed("hepto-node master accept");
    assert_contains(
        grumpy.run_confirmed(&command),
        &["sleepy has replaced grumpy"],
    );
}
