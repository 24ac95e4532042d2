//! Runs every code block of the first-cluster tutorial in order, then the guides to revoking a
//! stolen node and to uninstalling.

use hepto_tests::{Inventory, TIMEOUT, directory, isolated_for, minutes, until};

use super::host::{Host, internet};
use super::k3s_mirror;
use super::page::{FIRST_CLUSTER, STOLEN, UNINSTALL, blocks};

/// Splits a table row at whitespace.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn first_cluster_stolen_node_and_uninstall_guides_work() {
    isolated_for(minutes(5), || {
        // `how_to` covers the manual setup.
        let [
            dist,
            install,
            create,
            summary,
            invite,
            endpoints,
            status,
            status_output,
            peers,
            peers_output,
            ping,
            k3s,
            restart,
            get_nodes,
            snapshot_key,
        ] = blocks(FIRST_CLUSTER);
        let internet = internet();
        let hosts = [("grumpy", 1), ("sleepy", 2), ("happy", 3)]
            .map(|(name, number)| Host::new(name, number, &internet));
        let [grumpy, sleepy, happy] = &hosts;
        let before = Inventory::of(&happy.machine);

        // Steps 1 and 2: install the package (tested by `make dist-check`), create the first node.
        assert_eq!(dist, "make dist\n");
        for host in &hosts {
            host.install(&install);
            host.simulate_systemd();
        }
        grumpy.open_port();
        sleepy.open_port();
        let output = grumpy.run_interactive(&create);
        for line in summary.lines() {
            assert!(output.contains(line), "{line}\n{output}");
        }

        // Steps 3 and 4: invite and join the other nodes, and open the port.
        for host in [sleepy, happy] {
            let invite = invite.replace("sleepy", host.name);
            let join = grumpy.run(&format!("{} 2>/dev/null", invite.trim()));
            assert!(join.starts_with("hepto-node join "), "{join}");
            let output = host.run_interactive(&join);
            assert!(output.contains(" nodes reachable"), "{output}");
        }
        let forwarded = grumpy.run("cat /etc/hepto/grumpy.toml") + &endpoints;
        grumpy.write("/etc/hepto/grumpy.toml", &forwarded);
        grumpy.run("hepto-node reload --wait");

        // Step 5: check the cluster.
        check_output(
            &hosts,
            [&status, &status_output, &peers, &peers_output, &ping],
        );

        // Step 6: enable k3s, on the master first.
        let k3s = k3s_mirror::publish(&internet, &k3s);
        for host in &hosts {
            let path = format!("/etc/hepto/{}.toml", host.name);
            let config = host.run(&format!("cat {path}"));
            host.write(&path, &config.replace("[k3s]\nenabled = false\n", &k3s));
            // The `systemctl` mock cannot give the sandbox a systemd scope.
            host.run("rmdir /run/systemd/system");
            host.run(&restart);
            let log = directory().join(format!("{}.log", host.name));
            let wait = "hepto-node wait --for k3s --timeout 120s";
            host.run(&format!("{wait} || {{ cat {}; false; }}", log.display()));
            host.simulate_systemd();
        }
        let nodes = grumpy.run(&get_nodes);
        assert!(hosts.iter().all(|it| nodes.contains(it.name)), "{nodes}");

        assert!(
            grumpy
                .run_in_home_dir(&snapshot_key)
                .starts_with("recipient = \"age1")
        );

        // A node is stolen: revoke it and rotate the overlay key on the others.
        let [revoke, list, rotate, reload, _snapshots] = blocks(STOLEN);
        let wait_until_reachable = || {
            for host in [grumpy, sleepy] {
                until(2 * TIMEOUT, "2 of 2 nodes reachable", || {
                    // The node is briefly unresponsive while it reloads.
                    host.run("hepto-node status || true")
                        .contains("2 of 2 nodes reachable")
                });
            }
        };
        grumpy.run(&format!("{} --yes", revoke.trim()));
        wait_until_reachable();
        assert!(grumpy.run(&list).contains("revoked"));
        grumpy.run(&format!("{} --yes", rotate.trim()));
        for host in [grumpy, sleepy] {
            until(TIMEOUT, "all nodes have the new overlay key", || {
                let status = host.run("hepto-node status");
                status.contains("all nodes have the new overlay key")
            });
        }
        sleepy.run(&reload);
        wait_until_reachable();
        happy.run("! hepto-node exec --net -- ping -c 1 -W 2 grumpy");

        // The stolen host is recovered and uninstalled: a dry run, then confirmation on a terminal.
        let [steps, _forget, variants, _manual, _program] = blocks(UNINSTALL);
        let line = |block: &str, number: usize| {
            let line = block.lines().nth(number).expect("a command");
            line.split(" #").next().unwrap_or(line).to_owned()
        };
        assert!(
            happy
                .run(&line(&variants, 0))
                .contains("/etc/hepto/happy.toml")
        );
        happy.run("test -e /etc/hepto/happy.toml");
        let remove = line(&steps, 1);
        happy.run(&format!("echo happy | script -qec '{remove}' /dev/null"));
        happy.run("! test -e /etc/hepto/happy.toml; ! test -e /srv/happy");
        grumpy.run("hepto-node stop");
        sleepy.run("hepto-node stop");
        let leftovers = Inventory::of(&happy.machine).added_since(&before);
        assert_eq!(leftovers, Vec::<String>::new());
    });
}

/// Step 5: checks that the commands' output matches the guide, except for times and amounts.
fn check_output(hosts: &[Host; 3], [status, status_output, peers, peers_output, ping]: [&str; 5]) {
    let grumpy = &hosts[0];
    until(2 * TIMEOUT, "3 of 3 nodes reachable", || {
        hosts
            .iter()
            .all(|host| host.run(status).contains("3 of 3 nodes reachable"))
    });
    let mut output = String::new();
    until(2 * TIMEOUT, "status reports no problem", || {
        output = grumpy.run(status);
        !output.contains("problem")
    });
    // Ignore lines that depend on the router.
    let is_compared = |line: &&str| !line.contains(" the router ");
    let [mut expected, mut actual]: [Vec<_>; 2] =
        [status_output, &output].map(|text| text.lines().filter(is_compared).map(words).collect());
    for lines in [&mut expected, &mut actual] {
        lines[0].truncate(words("grumpy (master) of acides: ready, up").len());
        lines[1].retain(|word| !["ipvlan", "macvlan"].contains(word));
    }
    assert_eq!(expected, actual, "{output}");

    let output = grumpy.run(peers);
    let columns = |text: &str| words(text.lines().next().expect("table header")).join(" ");
    assert_eq!(columns(peers_output), columns(&output), "{output}");
    for (expected, actual) in peers_output.lines().zip(output.lines()).skip(1) {
        // Name and session; addresses of both families.
        assert_eq!(words(expected)[..2], words(actual)[..2], "{output}");
        let addresses = |line| words(line).split_off(words(line).len() - 2).join(" ");
        assert_eq!(addresses(expected), addresses(actual), "{output}");
    }
    assert!(grumpy.run(ping).contains(" 3 received"));
}
