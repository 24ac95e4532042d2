//! The scenarios for three masters: the promotion of two agents, and the loss of a solver pod's home.

use std::time::Instant;

use super::homes::{Homes, Outage};
use super::outages::{MARS, activate};
use super::services::ACME;
use super::site::{NAME, Site, URL, labeled_nodes};
use super::visitor::Family;
use crate::TIMEOUT;
use crate::check::{retry, seconds_since, verdict, wait_for};
use crate::node::{config_line, replace_config_line, run_cli, set_masters};

const MASTERS: [&str; 3] = ["mars", "venus", "pluto"];
const SECOND_HOST: &str = "cloud.example.org";
const SOLVER_LABEL: &str = "acme.cert-manager.io/http01-solver";

/// Promotes both agents by editing their configs, while a visitor watches.
pub fn promote_agents(site: &Site, homes: &Homes) -> Result<String, String> {
    activate(site, homes, MARS)?;
    let cluster_key_line = config_line(site.master(), "cluster_key_file");
    set_masters(&site.cluster.nodes, &MASTERS);
    for agent in &site.cluster.nodes[1..] {
        replace_config_line(agent, "agent_key_file", &cluster_key_line);
    }
    let watch = site.visitor.watch(URL);
    for node in &site.cluster.nodes {
        run_cli(node, &["reload"])?;
    }
    retry(3 * TIMEOUT, || {
        let members = labeled_nodes(site.master(), "node-role.kubernetes.io/etcd")?;
        verdict(members == "mars pluto venus", members)
    })?;
    site.wait_until_healthy(2)?;
    let took = seconds_since(watch.start);
    let summary = watch.observe(watch.start.elapsed());
    verdict(
        summary.failures == 0,
        format!("after {took}; {summary} {}", summary.last_error),
    )
}

/// Publishes a second site with the guide's command. Its challenge is pending, with the solver pod
/// on the first master, when that home goes offline. The DNS record points to it too.
pub fn lose_solver_home(site: &Site, homes: &Homes) -> Result<String, String> {
    activate(site, homes, MARS)?;
    let master = site.master();
    let dns = &site.services.dns;
    // Nothing listens on port 80 there, so the challenge stays pending.
    dns.set(SECOND_HOST, "CNAME", &[&format!("{ACME}.")]);
    master.kubectl(&["cordon", "venus", "pluto"])?;
    let rule = format!("--rule={SECOND_HOST}/*=site:80,tls=cloud-tls");
    let annotation = "--annotation=kubernetes.io/tls-acme=true";
    master.kubectl(&["create", "ingress", "cloud", &rule, annotation])?;
    wait_for(|| {
        let path = "-ojsonpath={.items[*].spec.nodeName}";
        let node = master.kubectl(&["get", "pods", "-l", SOLVER_LABEL, path])?;
        verdict(node.trim() == "mars", format!("the solver is on {node:?}"))
    })?;
    master.kubectl(&["uncordon", "venus", "pluto"])?;

    let _outage = Outage::offline(&site.cluster.lab, MARS);
    let start = Instant::now();
    dns.set(SECOND_HOST, "CNAME", &[&format!("{NAME}.")]);
    let url = format!("https://{SECOND_HOST}/");
    retry(2 * TIMEOUT, || site.visitor.get(Family::Ipv4, &url))?;
    Ok(format!("after {}", seconds_since(start)))
}
