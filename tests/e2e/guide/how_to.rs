//! The guides that need no k3s: manual setup, changes of the network, two nodes on one host, and
//! migrating from hepto on Podman.

use hepto_tests::{
    TIMEOUT, assert_contains, ensure, isolated, isolated_for, minutes, until, within,
};

use super::host::{Host, internet};
use super::page::{
    ACCESS, FROM_PODMAN, INSTALL, JOIN, LEAVE, LIMITS, MAINTENANCE, MANUAL_SETUP, MONITORING,
    NETWORK, SYSTEMD, TRUST, blocks,
};

/// The code blocks that install a node and set it up manually.
struct SetupBlocks {
    install: String,
    keys: String,
    send: String,
    install_keys: String,
    default: String,
    config: String,
    agent_line: String,
    start: String,
}

fn setup_blocks() -> SetupBlocks {
    let [install] = INSTALL.section("Install the package");
    let [keys, send, install_keys] = MANUAL_SETUP.section("Generate the keys");
    let [default, config, agent_line] = MANUAL_SETUP.section("Write the config");
    let [start] = MANUAL_SETUP.section("Start the nodes");
    SetupBlocks {
        install,
        keys,
        send,
        install_keys,
        default,
        config,
        agent_line,
        start,
    }
}

fn wait_until_reachable(hosts: &[&Host], count: usize) {
    let expected = format!("{count} of {count} nodes reachable");
    for host in hosts {
        until(2 * TIMEOUT, &expected, || {
            host.run("hepto-node status").contains(&expected)
        });
    }
}

fn stop(hosts: &[&Host]) {
    for host in hosts {
        host.run("hepto-node stop");
    }
}

#[test]
fn manual_setup_and_network_guides_work() {
    isolated_for(minutes(5), || {
        let internet = internet();
        let [mut grumpy, sleepy, bashful] = [("grumpy", 1), ("sleepy", 2), ("bashful", 3)]
            .map(|(name, number)| Host::new(name, number, &internet));
        let setup = setup_blocks();
        for host in [&grumpy, &sleepy] {
            host.install(&setup.install);
        }
        grumpy.run(&setup.keys);
        sleepy.receive_keys(&grumpy, &setup.send);
        sleepy.run_in_home_dir(&setup.install_keys);
        for host in [&grumpy, &sleepy] {
            host.run(&setup.default);
            host.write_config(&setup.config, &setup.agent_line);
            host.open_port();
            assert_contains(host.run(&setup.start), &["is a valid config"]);
            host.wait_until_up();
        }
        wait_until_reachable(&[&grumpy, &sleepy], 2);

        let [_status, show_page] = JOIN.section("Check the node");
        let [page] = MONITORING.section("Set up Prometheus");
        let [limits] = LIMITS.section("Set limits");
        let derive = setup.keys.lines().last().expect("derive-agent");
        grumpy.run(&format!(
            "mv /etc/hepto/acides.agent.key /srv/before; {derive}; cmp /etc/hepto/acides.agent.key /srv/before"
        ));
        bashful.install(&setup.install);
        bashful.receive_keys(&grumpy, &setup.send);
        let config = bashful.render_config(&setup.config, &setup.agent_line);
        bashful.run_in_home_dir(&setup.install_keys);
        bashful.write(
            "/etc/hepto/bashful.toml",
            &format!("{config}{page}{limits}"),
        );
        bashful.run(&setup.start);
        bashful.wait_until_up();
        wait_until_reachable(&[&grumpy, &sleepy, &bashful], 3);
        let (local, shared) = show_page.split_once('\n').expect("two commands");
        assert_eq!(bashful.run(local), "http://127.0.0.1:9586/\n");
        within(TIMEOUT, "the page is served on the LAN", || {
            let output = bashful.run(&format!("(timeout 3 {shared}) || true"));
            ensure(output.contains("http://192.168."), output)
        });

        inspect_network(&grumpy);
        open_the_lan_and_host_link(&sleepy);
        switch_to_nat_mode(&bashful);
        wait_until_reachable(&[&grumpy, &sleepy, &bashful], 3);

        let [apply, _restart_coredns] = NETWORK.section("New router, ISP or home");
        grumpy.replace_router(9, &internet);
        grumpy.run(
            "sed -i 's/2001:db8:1::10\\/64/2001:db8:9::10\\/64/; s/192\\.168\\.1\\./192.168.9./g' /etc/hepto/grumpy.toml",
        );
        let output = grumpy.run(&apply);
        assert_contains(&output, &["2001:db8:9::10/64, 192.168.9.123/24"]);
        wait_until_reachable(&[&grumpy, &sleepy, &bashful], 3);
        for host in [&sleepy, &bashful] {
            until(2 * TIMEOUT, "peers learn the new address", || {
                host.run("hepto-node peers")
                    .contains("[2001:db8:9::10]:51820")
            });
        }

        stop(&[&bashful]);
        let [_remove, forget] = LEAVE.section("Remove the node");
        grumpy.run_confirmed(&forget.replace("happy", "bashful"));
        wait_until_reachable(&[&grumpy, &sleepy], 2);
        require_operator_key(&grumpy);
        change_anchors(&sleepy);
        stop(&[&grumpy, &sleepy]);
    });
}

fn inspect_network(host: &Host) {
    let [_endpoints, preflight] = NETWORK.section("Open the UDP port");
    let [mtu] = NETWORK.section("Change the MTU");
    let [counters] = LIMITS.section("Monthly traffic");
    assert_contains(host.run(&preflight), &["anchor.reach-v6"]);
    assert_contains(host.run(&mtu), &["network.mtu is 1400"]);
    assert_contains(host.run(&counters), &["RX", "TX"]);
}

fn open_the_lan_and_host_link(host: &Host) {
    let [lan_access] = TRUST.section("Keep pods off your LAN");
    let [host_link, reload_and_ping] = NETWORK.section("Host link");
    host.edit_config(&lan_access);
    host.edit_config(&host_link);
    host.run(&reload_and_ping);
    let rules = host.run("hepto-node exec --net -- nft list table inet hepto");
    assert_contains(rules, &["192.168.1.20"]);
}

fn switch_to_nat_mode(host: &Host) {
    let [mode, restart] = NETWORK.section("NAT mode");
    host.run(&format!(
        "sed -i '/^addresses/d; /^gateways/d' /etc/hepto/{}.toml",
        host.name
    ));
    host.edit_config(&mode);
    host.run(&restart);
    host.wait_until_up();
}

fn require_operator_key(master: &Host) {
    let [fingerprint, confirm] = ACCESS.section("Require the operator key");
    master.run_in_home_dir("hepto-node keys generate operator --out operator.key");
    let setting = master.run_in_home_dir(&fingerprint);
    master.edit_config(&format!("[cluster]\n{setting}"));
    master.run("hepto-node reload --wait");
    master.run_in_home_dir(confirm.strip_prefix("ssh root@grumpy ").expect(&confirm));
}

fn change_anchors(host: &Host) {
    let [anchors] = MAINTENANCE.section("Anchors");
    host.edit_config(&anchors);
    let status = host.run("hepto-node reload --wait; hepto-node status");
    assert_contains(status, &["203.0.113.5:51820"]);
}

#[test]
fn several_nodes_guide_works() {
    isolated(|| {
        let internet = internet();
        let host = Host::new("grumpy", 1, &internet);
        let setup = setup_blocks();
        let [manual_install] = SYSTEMD.section("Without a package");
        host.install_manually(&manual_install);
        host.run(&setup.keys);
        host.write_config(&setup.config, "");
        host.run(
            "sed -e 's/name = \"grumpy\"/name = \"sleepy\"/' -e 's/1::10\\/64/1::11\\/64/' -e 's/1\\.123/1.124/' \
             -e 's/^cluster_key_file.*/agent_key_file = \"\\/etc\\/hepto\\/acides.agent.key\"/' \
             /etc/hepto/grumpy.toml >/etc/hepto/sleepy.toml",
        );
        let [query] = JOIN.section("Several nodes on one machine");
        host.run("hepto-node config check /etc/hepto/sleepy.toml");
        host.run("systemctl enable --now hepto-node@grumpy hepto-node@sleepy");
        host.wait_until_up();
        until(2 * TIMEOUT, "both nodes reach each other", || {
            ["grumpy", "sleepy"].iter().all(|name| {
                let status = host.run(&format!("hepto-node status --node {name} || true"));
                status.contains("2 of 2 nodes reachable")
            })
        });
        let output = host.run(&query);
        assert!(output.starts_with("sleepy (agent) of acides"), "{output}");
        host.run("hepto-node stop --config /etc/hepto/sleepy.toml");
        let remaining = host.run("hepto-node status");
        assert!(
            remaining.starts_with("grumpy (master) of acides"),
            "{remaining}"
        );
        stop(&[&host]);
    });
}

#[test]
fn podman_migration_guide_works_including_rollback() {
    isolated(|| {
        let internet = internet();
        let host = Host::new("grumpy", 1, &internet);
        // The blocks that use kubectl are skipped: they need two Kubernetes clusters.
        let [
            _export,
            _list,
            stop,
            name,
            import,
            _claims,
            copy,
            _apply,
            rollback,
            delete,
        ] = blocks(&FROM_PODMAN.text());
        let old = "k3s/storage/pvc-0123-ab_blog_data";
        host.run(&format!(
            "mkdir -p /srv/grumpy/{old}/posts; echo hello >/srv/grumpy/{old}/posts/first"
        ));
        host.run(&stop);

        host.install(&setup_blocks().install);
        let mode = if host.machine.has_ipvlan() {
            "ipvlan"
        } else {
            "macvlan"
        };
        let inventory = format!(
            "[cluster]\n\
            grumpy ansible_host=1.2.3.4 iface=ens1 ip=2001:db8:1::10/64,192.168.1.123/24 gw=fe80::1,192.168.1.254\n\
            sleepy ansible_host=1.2.3.5 iface=ens1 ip=2001:db8:2::10/64,192.168.1.123/24 gw=fe80::1,192.168.1.254\n\
            [cluster:vars]\n{name}\
            storage_base=/srv\n\
            anchors=[\"2001:db8:1::10\",\"2001:db8:2::10\"]\n\
            master=grumpy\n\
            mtu=1400\n\
            overlay_key=0123456789abcdef0123456789abcdef\n\
            cluster_key=fedcba9876543210fedcba9876543210\n\
            network_mode={mode}\n\
            k3s_enabled=false\n"
        );
        host.write_in_home_dir("inventory.ini", &inventory);
        host.run_in_home_dir(&import);
        host.run_in_home_dir(
            "ls acides | tr '\\n' ' ' | grep '^acides.agent.key acides.cluster.key acides.overlay.key grumpy.toml sleepy.toml $'; \
             install -m 0600 acides/grumpy.toml acides/acides.overlay.key acides/acides.cluster.key /etc/hepto/",
        );
        host.run("systemctl enable --now hepto-node@grumpy");
        host.wait_until_up();

        let new = "/srv/grumpy/rancher/storage/pvc-4567-cd_blog_data";
        host.run(&format!("mkdir -p {new} {new}-2"));
        host.run(&copy);
        assert_eq!(host.run(&format!("cat {new}/posts/first")), "hello\n");
        assert_eq!(host.run(&format!("ls {new}-2")), "");

        assert!(host.run(&rollback).ends_with("podman pod start grumpy\n"));
        host.run(&format!("test -e /srv/grumpy/{old}/posts/first"));
        host.run("test -e /srv/grumpy.new/identity; mv /srv/grumpy /srv/grumpy.podman");
        host.run(&delete);
        host.run("! test -e /srv/grumpy.podman");
    });
}
