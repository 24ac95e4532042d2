//! A master with Traefik becomes the first of three, and Traefik stays.

use std::time::Instant;

use hepto_tests::{Node, ensure};

use crate::check::{retry, retry_or_panic, wait_for};
use crate::cluster::{Cluster, cluster_id};
use crate::lifecycle::assert_undisturbed;
use crate::node::{k3s_pid, run_cli, set_config, set_masters, wait_for_state};
use crate::objects::{elements, get};
use crate::report::Report;
use crate::{TIMEOUT, pods};

const NAMES: [&str; 3] = ["mars", "venus", "pluto"];
const WITH_TRAEFIK: &str = r#"["--disable="]"#;

/// Follows the guides for a website and for three masters.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::with_masters(&NAMES, &[], |spec| spec);
    set_config(cluster.master(), "k3s", "args", WITH_TRAEFIK).expect("the master's config");
    cluster.nodes.iter_mut().for_each(Node::start);
    let (chart, _) = retry_or_panic("k3s deploys Traefik", || traefik(cluster.master()));
    cluster.wait_until_ready();
    pods::start(&cluster, report);
    // The first master's API is down for a moment when its k3s moves from SQLite to etcd.
    let keeps_traefik = || {
        let current = wait_for(|| traefik(cluster.master()))?;
        ensure(current == chart, "Traefik was deleted and deployed again")
    };
    report.check(
        "agents without the master's --disable= are refused as masters, and their k3s keeps running",
        || {
            let message = check_promotion_refused(&cluster)?;
            keeps_traefik().map(|()| message)
        },
    );
    report.check(
        "with it they become masters, and Traefik stays: 0 pod restarts",
        || {
            let took = grow(&cluster)?;
            keeps_traefik().map(|()| took)
        },
    );
    report.check(
        "a master that loses the line is warned, and Traefik stays when its k3s restarts",
        || {
            let warning = check_setting_held(&cluster.nodes[1])?;
            keeps_traefik().map(|()| warning)
        },
    );
    cluster.stop(report);
}

/// The UID of Traefik's HelmChart, unless it is missing or being deleted.
fn traefik(master: &Node) -> Result<String, String> {
    let chart = get(master, "-n kube-system helmchart traefik")?;
    let metadata = &chart["metadata"];
    if metadata["deletionTimestamp"].is_null() {
        Ok(metadata["uid"].to_string())
    } else {
        Err("Traefik is being deleted".to_owned())
    }
}

fn check_promotion_refused(cluster: &Cluster) -> Result<String, String> {
    set_masters(&cluster.nodes, &NAMES);
    run_cli(cluster.master(), &["reload"])?;
    for node in &cluster.nodes[1..] {
        let before = k3s_pid(node)?;
        let message = run_cli(node, &["reload"])
            .err()
            .ok_or("the reload is accepted")?;
        if !message.contains("E-K3S-SERVER-SETTINGS") || k3s_pid(node)? != before {
            return Err(message);
        }
    }
    Ok("E-K3S-SERVER-SETTINGS".to_owned())
}

fn grow(cluster: &Cluster) -> Result<String, String> {
    let pod_states = wait_for(|| pods::list(cluster.master()))?;
    let start = Instant::now();
    for node in &cluster.nodes[1..] {
        set_config(node, "k3s", "args", WITH_TRAEFIK)?;
        run_cli(node, &["reload"])?;
    }
    retry(3 * TIMEOUT, || cluster_id(&cluster.nodes))?;
    cluster.wait_until_ready();
    let took = start.elapsed().as_secs_f64();
    assert_undisturbed(cluster, &pod_states)?;
    Ok(format!("after {took:.0} s"))
}

/// Replaces `--disable=` with another argument, which restarts k3s, then adds it again.
fn check_setting_held(master: &Node) -> Result<String, String> {
    let before = k3s_pid(master)?;
    set_config(master, "k3s", "args", r#"["--node-label=site=attic"]"#)?;
    run_cli(master, &["reload"])?;
    let (warning, _) = retry(2 * TIMEOUT, || {
        let status = master.status()?;
        let warning = elements(&status["problems"])
            .find(|problem| problem["code"] == "W-K3S-SERVER-SETTINGS");
        let has_restarted = status["k3s"]["pid"] != before && status["k3s"]["ready"] == true;
        match warning {
            Some(problem) if has_restarted => Ok(problem["what"].to_string()),
            _ => Err(format!("{} {}", status["k3s"], status["problems"])),
        }
    })?;
    set_config(
        master,
        "k3s",
        "args",
        r#"["--disable=", "--node-label=site=attic"]"#,
    )?;
    run_cli(master, &["reload", "--wait"])?;
    wait_for_state(master, "ready");
    Ok(warning)
}
