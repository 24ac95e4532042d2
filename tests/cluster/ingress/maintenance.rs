//! What happens to a site over time: failed Helm upgrades, another ACME server, a closed port 80.
//!
//! The cluster has one home, so no checker notices the closed port. Its machine has a search domain
//! with a wildcard record.

use std::time::Instant;

use hepto_tests::{DNS_ROOTS, Families, ensure};
use serde_json::{Value, json};

use super::homes::Homes;
use super::services::Services;
use super::site::{NAME, Site, URL, ingress, start_nodes, wait_for_opt_in};
use super::visitor::{Family, Visitor};
use crate::check::{retry, retry_or_panic, seconds_since, verdict, wait_for};
use crate::cluster::Cluster;
use crate::process::nft;
use crate::report::Report;
use crate::{TIMEOUT, pods};

pub const SHOP: &str = "shop.example.org";
const CLOSE_PORT_80: &str = "
table inet closed {
    chain forward {
        type filter hook forward priority -1;
        iifname wan0 tcp dport 80 reject with tcp reset
    }
}";

/// Starts the only node, and makes it ready for `ingress enable`.
pub fn start_one_home() -> (Site, Homes) {
    let mut cluster = Cluster::new(&[]);
    let services = Services::start(&cluster.lab);
    let homes = Homes::new(&cluster.lab);
    let machine = homes.lans[0].machine(&cluster.lab, 2, Families::Both);
    machine.set_resolver(&format!("{}\nsearch home.test", DNS_ROOTS[0]));
    services.dns.set("*.home.test", "A", &["127.0.0.1"]);
    cluster.nodes = start_nodes(&[(&machine, "mars", &["--ingress"])]);
    let site = Site {
        visitor: Visitor::new(&cluster.lab),
        replicas: &["mars"],
        cluster,
        services,
    };
    wait_for_opt_in(site.master(), "mars");
    site.prepare();
    (site, homes)
}

pub fn check(report: &mut Report) {
    let (mut site, homes) = start_one_home();
    // Helm and cert-manager resolve public names for this.
    let staging = site.enable_with(site.services.staging_flags());
    staging.unwrap_or_else(|error| panic!("{error}"));
    site.deploy();
    let (_, took) = retry_or_panic("the site has a staging certificate", || {
        let status = status(&site)?;
        ensure(status["sites"][0]["certificate"] == "valid", status)?;
        site.visitor.get_with(Family::Ipv4, &["--insecure", URL])
    });
    report.record(
        "pods resolve public names despite a wildcard in the host's search domain",
        &format!("a certificate after {} s", took.as_secs()),
    );
    report.check("a new ACME server replaces the certificate", || {
        switch_server(&site)
    });
    report.check(
        "a request above its limit fails the upgrade, and the site stays up",
        || {
            let values = "resources: {requests: {memory: 2Gi}, limits: {memory: 1Gi}}";
            fail_upgrade(&site, values, "memory limit")
        },
    );
    report.check("so does a value that the chart rejects", || {
        fail_upgrade(&site, "misspelled: true", "misspelled")
    });
    report.check("a corrected HelmChartConfig is applied", || {
        correct_config(&site)
    });
    report.check("a failed validation is retried after port 80 opens", || {
        close_port(&site, &homes)
    });
    site.cluster.stop(report);
}

fn status(site: &Site) -> Result<Value, String> {
    let text = ingress(site.master(), &["status", "--json"])?;
    serde_json::from_str(&text).map_err(|error| error.to_string())
}

/// Waits for a problem whose text has all `parts`.
fn wait_for_problem(site: &Site, parts: &[&str]) -> Result<String, String> {
    let find = || {
        let status = ingress(site.master(), &["status"])?;
        let mut problems = status.split("\n\n");
        let problem = problems.find(|text| parts.iter().all(|part| text.contains(part)));
        problem.map(|text| text.replace('\n', "")).ok_or(status)
    };
    wait_for(find)
}

fn switch_server(site: &Site) -> Result<String, String> {
    let before = site
        .visitor
        .get(Family::Ipv4, URL)
        .err()
        .unwrap_or_default();
    ensure(
        before.contains("certificate"),
        format!("with the staging server: {before}"),
    )?;
    let start = Instant::now();
    site.enable()?;
    wait_for(|| site.visitor.get(Family::Ipv4, URL))?;
    Ok(format!("trusted after {}", seconds_since(start)))
}

/// Applies a HelmChartConfig, and returns the failure policy that the API server has stored.
fn configure(site: &Site, values: &str) -> Result<String, String> {
    let config = json!({
        "apiVersion": "helm.cattle.io/v1", "kind": "HelmChartConfig",
        "metadata": { "name": "hepto-traefik", "namespace": "kube-system" },
        "spec": { "valuesContent": values },
    });
    let file = pods::write_file(site.master(), "config.json", &config.to_string())?;
    site.master()
        .kubectl(&["apply", "-f", &file, "-ojsonpath={.spec.failurePolicy}"])
}

fn traefik_pod(site: &Site, field: &str) -> Result<String, String> {
    let path = format!("-ojsonpath={{.items[0].{field}}}");
    let selector = "-lapp.kubernetes.io/name=traefik";
    site.master()
        .kubectl(&["-nhepto-ingress", "get", "pods", selector, &path])
}

fn fail_upgrade(site: &Site, values: &str, error: &str) -> Result<String, String> {
    let pod = traefik_pod(site, "metadata.uid")?;
    let watch = site.visitor.watch_families(&[Family::Ipv4], URL);
    let policy = configure(site, values)?;
    ensure(policy.trim() == "abort", policy)?;
    wait_for_problem(site, &["W-INGRESS-HELM", error])?;
    // The uninstallation would happen in a later run of the job.
    wait_for(|| {
        let selector = "-ljob-name=helm-install-hepto-traefik";
        let path = "-ojsonpath={.items[0].status.containerStatuses[0].restartCount}";
        let restarts = site
            .master()
            .kubectl(&["-nkube-system", "get", "pods", selector, path])?;
        verdict(
            restarts.trim().parse().unwrap_or(0) >= 2,
            format!("{restarts} restarts"),
        )
    })?;
    let problem = wait_for_problem(site, &["W-INGRESS-HELM", error])?;
    let summary = watch.observe(watch.start.elapsed());
    let is_intact = summary.failures == 0 && traefik_pod(site, "metadata.uid")? == pod;
    verdict(is_intact, format!("{summary}; {problem}"))
}

fn correct_config(site: &Site) -> Result<String, String> {
    let start = Instant::now();
    configure(site, "resources: {limits: {memory: 1Gi}}")?;
    wait_for(|| {
        let limit = traefik_pod(site, "spec.containers[0].resources.limits.memory")?;
        ensure(limit.trim() == "1Gi", limit)?;
        let problems = status(site)?["problems"].to_string();
        ensure(problems == "[]", problems)?;
        site.visitor.get(Family::Ipv4, URL)
    })?;
    Ok(seconds_since(start))
}

/// Publishes [`SHOP`] with port 80 closed until its validation has failed. Returns the diagnostic.
pub fn fail_validation(site: &Site, homes: &Homes) -> Result<String, String> {
    let router = homes.lans[0].router();
    site.services.dns.set(SHOP, "CNAME", &[&format!("{NAME}.")]);
    nft(router, CLOSE_PORT_80);
    let rule = format!("--rule={SHOP}/*=site:80,tls=shop-tls");
    let annotation = "--annotation=kubernetes.io/tls-acme=true";
    site.master()
        .kubectl(&["create", "ingress", "shop", &rule, annotation])?;
    let problem = wait_for_problem(site, &[SHOP, "next attempt is at", "refused"]);
    nft(router, "delete table inet closed\n");
    problem
}

fn close_port(site: &Site, homes: &Homes) -> Result<String, String> {
    let problem = fail_validation(site, homes)?;
    let start = Instant::now();
    let url = format!("https://{SHOP}/");
    retry(2 * TIMEOUT, || site.visitor.get(Family::Ipv4, &url))?;
    Ok(format!("issued after {}; {problem}", seconds_since(start)))
}
