//! A move and a promotion after `master takeover --new-keys`, while a former master is offline.

use std::thread;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{LAN, Machine, Node, Outcome, serve_dns, shell};

use super::site::Site;
use super::{NODES, check_voters, consent, create, master, migrate, wait_until_agent};
use crate::check::eventually;
use crate::cluster::{Cluster, install_images};
use crate::node::{data_dir, operator_key, wait_for_state};
use crate::objects::elements;
use crate::report::Report;

pub fn check(report: &mut Report) {
    let mut cluster = create(&NODES[..3]);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let mut confirmation = String::new();
    report.step(
        "mars is stolen, pluto is offline, and venus takes over",
        || {
            confirmation = take_over(&mut cluster)?;
            Ok(())
        },
    );
    let site = Site::deploy(&cluster);
    report.scenario("the new master moves to venus", || {
        let mars = cluster.master();
        consent(&cluster, mars, "move venus")?;
        let mut versions = String::new();
        let observed = site.observe(mars, || {
            versions = migrate(mars, "promote venus")?;
            check_voters(mars, &NODES[..2])
        })?;
        let venus = cluster.node("venus");
        let moved = site.observe(venus, || {
            master(mars, "move venus")?;
            check_voters(venus, &["venus"])
        })?;
        Ok(format!("promote: {versions}; {observed}. move: {moved}"))
    });
    report.step("pluto returns, confirms, and is an agent", || {
        let pluto = cluster.node_mut("pluto");
        pluto.start();
        eventually(|| pluto.status().map_err(Error::msg))?;
        master(pluto, &confirmation)?;
        wait_until_agent(pluto)
    });
    for node in cluster.nodes.iter().rev() {
        node.run(&["stop"]).success();
    }
}

/// Replaces the first node. Returns the command with which pluto confirms that.
fn take_over(cluster: &mut Cluster) -> Result<String> {
    // On a master, the takeover uses that master's snapshot.
    master_snapshot(cluster.node("venus"))?;
    for name in ["mars", "pluto"] {
        cluster.node_mut(name).power_off();
    }
    let home = cluster.node("venus").home().clone();
    cluster.lab.serve_dns_roots();
    serve_dns(cluster.lab.internet.space(), &["192.168.77.254"]);
    let route = format!("ip route replace default via 192.168.77.254 dev {LAN}");
    shell(home.space(), &route);
    let new = Machine::new(&cluster.lab, "next", home.clone()).node("mars");
    let mut command = new.command(&["master", "takeover", "--new-keys", "--stolen=mars", "--yes"]);
    command.arg("--identity").arg(operator_key());
    command.arg("--storage").arg(&new.spec.storage);
    command
        .arg("--out")
        .arg(new.config.parent().context("no directory")?);
    let outcome = thread::scope(|scope| {
        let running = scope.spawn(|| Outcome::in_space(home.space(), &mut command));
        eventually(|| {
            ensure!(data_dir(&new).exists() || running.is_finished(), "not yet");
            Ok(())
        })?;
        if data_dir(&new).exists() {
            install_images(&new);
        }
        Ok::<_, Error>(running.join().expect("the command does not panic"))
    })?;
    println!("{}", outcome.text);
    ensure!(outcome.code == 0, outcome.text);
    cluster.nodes[0] = new;
    let confirmation = |node: &str| {
        let commands = outcome
            .stdout
            .lines()
            .filter_map(|line| line.split_once("hepto-node master "));
        let mut commands = commands.map(|(_, command)| command.trim().to_owned());
        let found = commands.find(|command| command.contains(&format!(".{node}.")));
        found.with_context(|| format!("no command for {node}"))
    };
    master(cluster.node("ceres"), &confirmation("ceres")?)?;
    for name in ["mars", "venus", "ceres"] {
        wait_for_state(cluster.node(name), "ready");
    }
    confirmation("pluto")
}

/// Takes a snapshot, and waits until the agent stores it.
fn master_snapshot(master: &Node) -> Result<()> {
    master.run(&["snapshot", "now"]).success();
    eventually(|| {
        let status = master.status().map_err(Error::msg)?["snapshot"].take();
        ensure!(elements(&status["on"]).any(|node| node == "ceres"), status);
        Ok(())
    })
}
