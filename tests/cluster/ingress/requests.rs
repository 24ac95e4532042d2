//! Requests to sites from inside the cluster: the ingress nodes' checks, and a confined pod's calls.

use hepto_tests::{ensure, find_by, guide};
use serde_json::Value;

use super::homes::{Homes, Outage};
use super::outages::{MARS, PLUTO, activate};
use super::site::{HOST, Site, URL};
use super::start_three_homes;
use crate::apps::apply_manifest;
use crate::check::{retry_or_panic, time_until, verdict, wait_for};
use crate::objects::{get, kubectl};
use crate::report::Report;
use crate::{guides, pods};

const PATH: &str = "hepto-node/check-path";
pub const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
pub const UP: &str = "it is up";
const CALLS: usize = 20;
const PODS: &str = include_str!("callers.yaml");

/// Enables ingress on mars and venus. The Secret `site-tls` has a trusted certificate.
pub fn start(namespace: &str) -> (Site, Homes) {
    let (mut site, homes) = start_three_homes(["mars", "venus"], |_| {});
    site.replicas = &["pluto"];
    site.prepare();
    site.enable().unwrap_or_else(|error| panic!("{error}"));
    let secret = site.services.certificate_secret(namespace, "site-tls");
    let applied = apply_manifest(site.master(), "certificate.json", &secret);
    applied.expect("create the Secret");
    (site, homes)
}

pub fn check(report: &mut Report) {
    let (mut site, homes) = start("default");
    site.deploy();
    apply_manifest(site.master(), "callers.yaml", PODS).expect("create the pods");
    let cases = create_routes(&site).expect("create the routes");
    retry_or_panic("a pod reaches the site", || call(&site));
    report.check("a confined pod reaches no other application", || {
        confine(&site)
    });
    report.check("a confined pod reaches its site", || call(&site));
    for (host, expected) in cases {
        report.check(&format!("the state of {host}"), || {
            wait_for(|| {
                let state = state(&site, &host)?;
                verdict(expected.iter().all(|part| state.contains(part)), state)
            })
        });
    }
    report.check(
        "a confined pod reaches its site while the only master is offline",
        || {
            activate(&site, &homes, MARS)?;
            let _outage = Outage::offline(&site.cluster.lab, MARS);
            let recovery = time_until(|| call(&site))?;
            Ok(format!("{}, {recovery}", call(&site)?))
        },
    );
    site.wait_until_healthy(2).expect("the master is back");
    site.cluster.stop(report);
}

/// Publishes the test site under more names. Returns each with the parts of its expected state.
fn create_routes(site: &Site) -> Result<Vec<(String, &'static [&'static str])>, String> {
    kubectl(site.master(), "create service clusterip closed --tcp=80:81")?;
    kubectl(site.master(), "set selector service closed app=site")?;
    let path = |path| format!("--annotation={PATH}={path}");
    let middleware = format!("--annotation={MIDDLEWARES}=password@kubernetescrd");
    let mut cases = vec![(HOST.to_owned(), &[UP][..])];
    for (name, options, expected) in [
        ("own-404", path("/missing"), &[UP][..]),
        ("off", path("off"), &["is unchecked"]),
        ("error", path("/broken"), &["status 500", "logs service/"]),
        ("middleware", middleware, &["default-password@"]),
        ("class", "--class=nginx".into(), &["IngressClass nginx"]),
        ("closed", String::new(), &["status 502", "targetPort"]),
        ("uncovered.name", String::new(), &["untrusted issuer"]),
    ] {
        let host = format!("{name}.example.org");
        let service = if name == "closed" { name } else { "site" };
        let rule = format!("--rule={host}/*={service}:80,tls=site-tls");
        let command = format!("create ingress {name} {rule} {options}");
        kubectl(site.master(), command.trim())?;
        cases.push((host, expected));
    }
    Ok(cases)
}

/// Returns the site's problem with its fix, or else whether it is up, down or unchecked.
pub fn state(site: &Site, host: &str) -> Result<String, String> {
    let output = site.master().run(&["cluster", "status", "--json"]).stdout;
    let status: Value = serde_json::from_str(&output).map_err(|error| error.to_string())?;
    let master = find_by(&status["nodes"], "name", site.master().name()).ok_or("no master")?;
    let problems = master["summary"]["problems"].as_array().into_iter();
    let is_own = |problem: &&Value| {
        problem["code"] == "W-SITE-DOWN" && problem["subjects"]["site"][0] == host
    };
    if let Some(problem) = problems.flatten().find(is_own) {
        return Ok(format!("{}; {}", problem["what"], problem["fix"]));
    }
    let entry = find_by(&status["inventory"]["sites"], "host", host).ok_or("not listed")?;
    Ok(match (&entry["down_s"], &entry["checked_by"]) {
        (Value::Null, Value::Null) => "it is unchecked",
        (Value::Null, _) => UP,
        _ => "it is down",
    }
    .into())
}

/// Requests the public name from the caller's pod. All requests must succeed.
fn call(site: &Site) -> Result<String, String> {
    let pluto = &site.cluster.nodes[PLUTO];
    // A name that leads nowhere takes a timeout for each request.
    for count in [1, CALLS] {
        let result = pods::exec_locally(pluto, &format!("visit {URL} {count}"))?;
        ensure(result == format!("{count} of {count}"), result)?;
    }
    Ok(format!("{CALLS} of {CALLS} calls"))
}

fn confine(site: &Site) -> Result<String, String> {
    let master = site.master();
    let address = |object, field: &str| {
        let object = get(master, object)?;
        let address = object.pointer(field).and_then(Value::as_str);
        address.map(str::to_owned).ok_or(object.to_string())
    };
    let service = address("-nother service other", "/spec/clusterIP")?;
    let pod = wait_for(|| address("-nother pod other", "/status/podIP"))?;
    let traefik = "-nhepto-ingress pods -lapp.kubernetes.io/name=traefik";
    let traefik = address(traefik, "/items/0/status/podIP")?;
    let urls = [
        format!("http://{service}/"),
        format!("http://{pod}:8080/"),
        format!("http://{traefik}:9100/metrics"),
    ];
    let expect = |expected: &str| {
        urls.iter().try_for_each(|url| {
            let result = pods::exec_locally(&site.cluster.nodes[PLUTO], &format!("visit {url} 1"))?;
            ensure(result == expected, format!("{url}: {result}"))
        })
    };
    wait_for(|| expect("1 of 1"))?;
    let block = guide::block("apps/deploy.md#confine-an-application").replace("blog", "default");
    guides::run(master, &block).map_err(|error| error.to_string())?;
    time_until(|| expect("0 of 1"))
}
