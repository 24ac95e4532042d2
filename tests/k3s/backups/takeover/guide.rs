//! Follows "A node is lost" on a terminal, in a home behind CGNAT.

use std::fs;
use std::process::Command;

use hepto_tests::{
    Families, Lab, Lan, Machine, Node, Outcome, guide, isolated_for, shell, stand_in, until,
};

use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};
use crate::PROGRAM;
use crate::k3s_node::{ZONE, generate_operator_key, ready_nodes};
use crate::master_snapshot::{create_master_snapshot, wait_for_copies};

/// Runs a script in the lab's directory. It must succeed, and print these texts.
fn run(lab: &Lab, machine: &Machine<'_>, script: &str, texts: &[&str]) -> Outcome {
    let script = format!("cd {:?} && PATH=.:$PATH && {script}", lab.directory);
    let outcome = Outcome::in_space(
        machine.home.space(),
        Command::new("sh").args(["-c", &script]),
    );
    println!("$ {script}\n{}", outcome.text);
    outcome.assert(0, texts);
    outcome
}

fn wait_for_nodes(master: &Node, count: usize) {
    until(OPERATION_TIMEOUT, "the nodes are Ready", || {
        ready_nodes(master).len() == count
    });
}

fn zone(master: &Node, name: &str) -> Option<String> {
    let node = master
        .kubectl(&["raw", "GET", &format!("/api/v1/nodes/{name}"), "null"])
        .ok()?;
    let node: serde_json::Value = serde_json::from_str(&node).ok()?;
    Some(node["metadata"]["labels"][ZONE].as_str()?.into())
}

#[test]
#[ignore = "sets up five nodes with their preflight checks: make test-slow"]
fn home_behind_cgnat_takes_over_and_invites_the_old_machine() {
    isolated_for(2 * TEST_TIMEOUT, || {
        let takeover = guide::block("recover/lost-node.md#take-over-the-master");
        let dry_run = guide::command(
            "backups/configure.md#enable-snapshots-of-the-master",
            "--dry-run",
        );
        let lab = &Lab::new(PROGRAM);
        lab.serve_dns_roots();
        fs::copy(PROGRAM, lab.directory.join("hepto-node")).unwrap();
        let mut lans = [1, 2, 3].map(|number| Lan::new(lab, number, "192.168.1"));
        lans[0].enable_upnp(lab);
        lans[1].randomize_ports();
        lans[2].enable_upnp(lab);
        let [first, second, third] = &lans
            .each_ref()
            .map(|lan| lan.machine(lab, 2, Families::Ipv4));
        let k3s = &format!("--k3s={}", stand_in(PROGRAM).display());
        let join = |host, machine: &Machine<'_>, name: &str| {
            let token = run(lab, host, &format!("hepto-node invite {name}"), &[]).token();
            machine.join(&token, &[k3s]).assert(0, &[]);
            machine.start(name)
        };
        let (_, recipient) = generate_operator_key(lab, "operator.key");
        let recipient = recipient.split('"').nth(1).unwrap();
        first
            .create("grumpy", &[k3s, "--snapshot-recipient", recipient])
            .assert(0, &[]);
        let mut old = first.start("grumpy");
        wait_for_nodes(&old, 1);
        let mut agents = vec![join(first, second, "sleepy"), join(first, third, "happy")];
        wait_for_nodes(&old, 3);
        until(OPERATION_TIMEOUT, "the master has a zone", || {
            zone(&old, "grumpy").is_some()
        });
        fs::copy(
            create_master_snapshot(&old),
            lab.directory.join("grumpy.age"),
        )
        .unwrap();
        wait_for_copies(&old, &["happy", "sleepy"]);
        let unprivileged = "mkdir user && ln hepto-node user && cp operator.key grumpy.age user && chown nobody user/*.* && \
            cd user && setpriv --reuid=nobody --regid=nogroup --clear-groups";
        run(
            lab,
            third,
            &format!("{unprivileged} {dry_run}"),
            &["intact"],
        );

        shell(
            lans[0].router(),
            "nft 'add table inet outage; add chain inet outage lost { type filter hook forward priority -1; policy drop; }'",
        );
        until(OPERATION_TIMEOUT, "only the master is unreachable", || {
            !run(lab, second, &format!("{takeover} --dry-run"), &[])
                .text
                .contains("refused")
        });
        let dialog = format!(r"printf 'yes\n\n' | script -qec '{takeover}' /dev/null");
        run(lab, second, &dialog, &["type yes", "is the master of"]);
        let master = second.node("grumpy");
        master.wait_for_status(OPERATION_TIMEOUT, "both agents follow", |status| {
            status["mesh"]["reachable"] == 3
        });

        until(OPERATION_TIMEOUT, "the master is in its new zone", || {
            zone(&master, "grumpy").is_some_and(|own| Some(own) == zone(&master, "sleepy"))
        });

        shell(lans[0].router(), "nft delete table inet outage");
        assert!(!old.wait_for_exit(OPERATION_TIMEOUT).success());
        run(
            lab,
            first,
            &format!("hepto-node node uninstall --yes --config {:?}", old.config),
            &[],
        );
        agents.push(join(second, first, "doc"));
        wait_for_nodes(&master, 4);
        agents.iter_mut().for_each(Node::shut_down);
        master.run(&["stop"]).success();
    });
}
