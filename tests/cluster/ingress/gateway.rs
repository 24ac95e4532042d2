//! Sites by HTTPRoute, in a cluster that gets the Gateway API after `ingress enable`.

use std::path::Path;

use hepto_tests::{ensure, find_by};
use serde_json::Value;

use super::charts::CHARTS_ENV;
use super::outages::{self, VENUS};
use super::site::{HOST, NAME, Site, ingress};
use super::start_three_homes;
use super::visitor::Family;
use crate::apps::apply_manifest;
use crate::check::{retry_or_panic, time_until, verdict, wait_for};
use crate::report::Report;

/// The Gateway API's release file, beside the charts.
const CRDS: &str = "standard-install.yaml";
/// Served by hepto-node's Gateway, by a user's Gateway, and by an Ingress.
const HOSTS: [&str; 3] = [HOST, "own.example.org", "old.example.org"];

pub fn check(report: &mut Report) {
    let crds = Path::new(&std::env::var(CHARTS_ENV).expect(CHARTS_ENV)).join(CRDS);
    assert!(crds.exists(), "{CHARTS_ENV} lacks the Gateway API's {CRDS}");
    let (mut site, homes) = start_three_homes(["mars", "venus"], |_| {});
    site.prepare();
    site.enable().unwrap_or_else(|error| panic!("{error}"));
    deploy(&site, &crds);
    report.check("a route that no Gateway serves is reported", || {
        wait_for(|| {
            let text = site.master().run(&["cluster", "status"]).stdout;
            let line = text.lines().find(|line| line.contains("no Gateway serves"));
            line.map(String::from).ok_or(text.clone())
        })
    });
    site.enable().unwrap_or_else(|error| panic!("{error}"));
    for host in HOSTS {
        report.check(&format!("{host} gets HTTPS, and HTTP redirects"), || {
            let time = time_until(|| get(&site, host))?;
            let url = format!("http://{host}/");
            let arguments = ["-o/dev/null", "-w%{redirect_url}", &url];
            let location = site.visitor.get_with(Family::Ipv4, &arguments)?;
            verdict(location == format!("https://{host}/"), time)
        });
    }
    report.check("`ingress status` and `cluster status` list them", || {
        time_until(|| check_listed(&site))
    });
    report.check(
        "the home in the DNS record goes offline: all recover",
        || {
            let result = outages::active_home_offline(&site, &homes, VENUS)?;
            HOSTS.iter().try_for_each(|host| get(&site, host))?;
            Ok(result)
        },
    );
    let recovered = site.wait_until_healthy(2);
    recovered.expect("the home is back");
    site.cluster.stop(report);
}

fn deploy(site: &Site, crds: &Path) {
    let master = site.master();
    let crds = std::fs::read_to_string(crds).expect("read the CRDs");
    let crds = crate::pods::write_file(master, CRDS, &crds).expect("copy the CRDs");
    let applied = master.kubectl(&["apply", "--server-side", "-f", &crds]);
    applied.expect("apply the CRDs");
    for host in HOSTS {
        site.services.dns.set(host, "CNAME", &[&format!("{NAME}.")]);
    }
    for node in site.replicas {
        let manifest = include_str!("replica.yaml").replace("NODE_NAME", node);
        apply_manifest(master, "replica.yaml", &manifest).expect("apply a replica");
    }
    retry_or_panic("the API server has the new kinds", || {
        let route = include_str!("../../../examples/httproute.yaml");
        apply_manifest(master, "httproute.yaml", route)?;
        apply_manifest(master, "gateway.yaml", include_str!("gateway.yaml"))
    });
}

fn get(site: &Site, host: &str) -> Result<(), String> {
    for family in Family::BOTH {
        let page = site.visitor.get(family, &format!("https://{host}/"))?;
        ensure(page.ends_with(family.visitor_address()), page)?;
    }
    Ok(())
}

fn check_listed(site: &Site) -> Result<(), String> {
    let text = ingress(site.master(), &["status"])?;
    let json = site.master().run(&["cluster", "status", "--json"]).stdout;
    let status: Value = serde_json::from_str(&json).map_err(|_| json)?;
    for host in HOSTS {
        let is_row = |line: &str| line.contains(host) && line.contains("valid");
        ensure(text.lines().any(is_row), &text)?;
        let found = find_by(&status["inventory"]["sites"], "host", host);
        let is_up = |host: &Value| host["down_s"].is_null() && host["certificate"] == "valid";
        ensure(found.is_some_and(is_up), &status["inventory"])?;
    }
    Ok(())
}
