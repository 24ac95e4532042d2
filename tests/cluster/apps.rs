//! The applications from the guides and k3s's bundled add-ons, on three nodes, two of which share a
//! host.

pub mod images;
mod metallb;
mod prometheus;
mod web;

use std::net::{IpAddr, SocketAddr};

use hepto_tests::{Node, ensure};

use self::images::Images;
use self::prometheus::Prometheus;
use crate::check::{retry, time_until, verdict, wait_for};
use crate::cluster::Cluster;
use crate::node::{reload, set_config, wait_for_state};
use crate::objects::{elements, get};
use crate::report::Report;
use crate::{TIMEOUT, pods};

/// Home number and name of each node. The first is the master.
const LAYOUT: [(u8, &str); 3] = [(1, "mars"), (1, "venus"), (2, "pluto")];
/// Metrics port of the first node. The other nodes use the following ports.
const METRICS_PORT: u16 = 9586;
/// Host name and contents of the test website.
const SITE: &str = "www.example.org";
const PAGE: &str = "still here";
/// kubectl arguments that select Traefik's Service.
const TRAEFIK: &str = "--namespace kube-system service traefik";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let images = Images::read();
    let mut cluster = Cluster::with_layout(&LAYOUT, |number, spec| {
        let listen = format!(
            "listen = \"127.0.0.1:{}\"",
            METRICS_PORT + u16::from(number) - 1
        );
        let spec = spec.with("metrics", &listen);
        match number {
            // Traefik is installed from a manifest, as on any other cluster, not by k3s's Helm
            // controller.
            1 => spec.with("k3s", "args = [\"--disable=traefik\"]"),
            _ => spec,
        }
    });
    for node in &cluster.nodes {
        // MetalLB needs each node to have its own MAC address.
        set_config(node, "network", "mode", "\"macvlan\"").expect("edit the config");
    }
    let visitor = cluster.lab.home(9);
    cluster.start(report);
    report.record("images", &images.list());
    let monitors = start_monitors(&cluster);
    check_bundled_addons(&cluster, report);
    pods::start(&cluster, report);
    check_service_dns(&cluster, report);
    check_dns_while_offline(&cluster, report);
    check_local_path(&cluster, &images, report);
    report.check("Traefik runs", || {
        apply_manifest(
            cluster.master(),
            "traefik.yaml",
            &images.fill(include_str!("apps/traefik.yaml")),
        )?;
        wait_for_available(&cluster, "kube-system", "deployment/traefik")
    });
    let fetch_page = |address| web::get(visitor.space(), SocketAddr::new(address, 80), SITE, "/");
    report.check(
        "with ServiceLB, Traefik's Service has every node's addresses, and each serves the site to another home",
        || {
            let mut expected: Vec<_> = cluster.nodes.iter().flat_map(|node| node.spec.uplink).collect();
            expected.sort();
            wait_for_published(&cluster, |addresses| addresses == expected, fetch_page)
        },
    );
    report.check(
        "MetalLB replaces it and assigns a pool address of each family",
        || {
            disable_servicelb(&cluster)?;
            metallb::install(&cluster, &images)?;
            let pool = |address: &IpAddr| {
                let text = address.to_string();
                text.starts_with("192.168.77.20") || text.starts_with("2001:db8:77::20")
            };
            wait_for_published(
                &cluster,
                |addresses| addresses.len() == 2 && addresses.iter().all(pool),
                fetch_page,
            )
        },
    );
    report.check("a Service created under ServiceLB can be deleted", || {
        cluster
            .master()
            .kubectl(&["delete", "service", "earlier", "--timeout=60s"])
    });
    report.check("kubectl top nodes reports every node", || {
        let table = wait_for(|| {
            let table = cluster
                .master()
                .kubectl(&["top", "nodes", "--no-headers"])?;
            let known = table
                .lines()
                .filter(|line| !line.contains("<unknown>"))
                .count();
            verdict(known == LAYOUT.len(), table)
        })?;
        let first = table.lines().next().unwrap_or_default();
        Ok(first.split_whitespace().collect::<Vec<_>>().join(" "))
    });
    report.check(
        "Prometheus scrapes every node, and has only the expected alerts",
        || check_alerts(&monitors),
    );
    drop(monitors);
    cluster.stop(report);
}

/// Checks the add-ons that k3s installs by default.
fn check_bundled_addons(cluster: &Cluster, report: &mut Report) {
    for name in ["coredns", "local-path-provisioner", "metrics-server"] {
        report.check(&format!("the bundled {name} runs"), || {
            wait_for_available(cluster, "kube-system", &format!("deployment/{name}"))
        });
    }
}

fn check_service_dns(cluster: &Cluster, report: &mut Report) {
    report.check("pods on every node reach a Service by name", || {
        for node in &cluster.nodes {
            for name in [
                pods::SERVICE.to_owned(),
                format!("{}.default.svc.cluster.local", pods::SERVICE),
            ] {
                retry(TIMEOUT, || {
                    pods::exec(
                        cluster.master(),
                        node.name(),
                        &["ask", &format!("{name}:80")],
                    )
                })
                .map_err(|error| format!("{name} on {}: {error}", node.name()))?;
            }
        }
        Ok(format!(
            "{0}, and {0}.default.svc.cluster.local",
            pods::SERVICE
        ))
    });
}

/// Checks that DNS keeps working in a home that loses its Internet connection.
fn check_dns_while_offline(cluster: &Cluster, report: &mut Report) {
    report.check("a disconnected home resolves names", || {
        wait_for(|| {
            let ready = get(cluster.master(), "-n kube-system deployment/coredns")?["status"]["readyReplicas"].clone();
            let all = ready.as_u64() == Some(LAYOUT.len() as u64);
            ensure(all, format!("{ready} CoreDNS replicas are ready"))
        })?;
        let isolated = cluster.node("pluto");
        cluster.disconnect(isolated);
        let output = pods::exec_locally(isolated, &format!("names {} 30", pods::SERVICE));
        cluster.reconnect(isolated);
        wait_for_state(isolated, "ready");
        output
    });
}

/// Deploys a website whose page is on a local-path volume.
fn check_local_path(cluster: &Cluster, images: &Images, report: &mut Report) {
    let master = cluster.master();
    report.check(
        "a local-path volume keeps its data when its pod is replaced",
        || {
            apply_manifest(
                master,
                "site.yaml",
                &images.fill(include_str!("apps/site.yaml")),
            )?;
            wait_for_available(cluster, "default", "deployment/site")?;
            let write = format!("echo {PAGE} >/site/index.html");
            master.kubectl(&["exec", "deployment/site", "--", "sh", "-c", &write])?;
            master.kubectl(&["delete", "pod", "--selector", "app=site"])?;
            wait_for_available(cluster, "default", "deployment/site")?;
            master.kubectl(&["exec", "deployment/site", "--", "cat", "/site/index.html"])
        },
    );
}

/// Waits until Traefik's Service and the site's Ingress have the expected addresses, and each
/// address serves the page.
fn wait_for_published(
    cluster: &Cluster,
    expected: impl Fn(&[IpAddr]) -> bool,
    fetch_page: impl Fn(IpAddr) -> Result<String, String>,
) -> Result<String, String> {
    let addresses = wait_for(|| {
        let of = |what: &str| {
            let object = get(cluster.master(), what)?;
            let mut addresses: Vec<IpAddr> = elements(&object["status"]["loadBalancer"]["ingress"])
                .filter_map(|entry| entry["ip"].as_str()?.parse().ok())
                .collect();
            addresses.sort();
            ensure(expected(&addresses), format!("{what} has {addresses:?}")).map(|()| addresses)
        };
        of(TRAEFIK)?;
        of("ingress site")
    })?;
    for address in &addresses {
        wait_for(|| {
            let page = fetch_page(*address)?;
            ensure(page.trim() == PAGE, page)
        })?;
    }
    Ok(addresses
        .iter()
        .map(IpAddr::to_string)
        .collect::<Vec<_>>()
        .join(", "))
}

/// Creates a LoadBalancer Service, then disables ServiceLB by returning to the default settings.
fn disable_servicelb(cluster: &Cluster) -> Result<(), String> {
    let master = cluster.master();
    let earlier = "{\"apiVersion\": \"v1\", \"kind\": \"Service\", \"metadata\": {\"name\": \"earlier\"}, \
        \"spec\": {\"type\": \"LoadBalancer\", \"ports\": [{\"port\": 8088}], \"selector\": {\"app\": \"test-pods\"}}}";
    apply_manifest(master, "earlier.yaml", earlier)?;
    wait_for(|| {
        let service = get(master, "service earlier")?;
        let has_address = service["status"]["loadBalancer"]["ingress"].is_array();
        ensure(has_address, "it has no address")
    })?;
    set_config(master, "k3s", "args", "[]")?;
    reload(master)?;
    wait_for_state(master, "ready");
    Ok(())
}

/// Starts one Prometheus per home, because the metrics are served on loopback only.
fn start_monitors(cluster: &Cluster) -> Vec<Prometheus> {
    let homes = [&cluster.nodes[..2], &cluster.nodes[2..]];
    let mut port = METRICS_PORT..;
    let mut start = |nodes: &[Node]| {
        let targets: Vec<(&str, u16)> = nodes.iter().map(Node::name).zip(&mut port).collect();
        let dir = cluster
            .lab
            .directory
            .join(format!("prometheus-{}", targets[0].0));
        Prometheus::start(nodes[0].home(), &dir, &targets)
    };
    homes.into_iter().map(&mut start).collect()
}

/// This cluster has neither snapshots nor backups.
fn check_alerts(monitors: &[Prometheus]) -> Result<String, String> {
    wait_for(|| {
        let mut seen = 0;
        let mut alerts = Vec::new();
        for monitor in monitors {
            for (node, value) in monitor.query("up%20*%20on(instance)%20hepto_node_ready")? {
                ensure(value == "1", format!("{node} is not up and ready"))?;
                seen += 1;
            }
            for (labels, _) in monitor.query("ALERTS")? {
                let name = labels.get("code").unwrap_or(&labels["alertname"]);
                alerts.push(name.as_str().unwrap_or_default().to_owned());
            }
        }
        // Traefik reads all Secrets, and the scheduler may have placed it on an agent.
        alerts.retain(|name| name != "W-WORKLOAD-PRIVILEGED");
        alerts.sort();
        let expected = ["HeptoVolumeWithoutBackup", "W-SNAPSHOT-NONE"];
        ensure(alerts == expected, format!("{alerts:?}"))?;
        ensure(seen == LAYOUT.len(), format!("{seen} nodes are up"))
    })?;
    Ok(format!("{} nodes up and ready", LAYOUT.len()))
}

/// Applies a manifest with kubectl.
pub fn apply_manifest(master: &Node, name: &str, manifest: &str) -> Result<String, String> {
    let file = pods::write_file(master, name, manifest)?;
    master.kubectl(&["apply", "-f", &file])
}

/// Waits until all pods of a Deployment or DaemonSet are ready.
pub fn wait_for_available(
    cluster: &Cluster,
    namespace: &str,
    what: &str,
) -> Result<String, String> {
    let master = cluster.master();
    time_until(|| {
        let object = get(master, &format!("--namespace {namespace} {what}"))?;
        let status = &object["status"];
        let (ready, expected) = match object["kind"].as_str() {
            Some("DaemonSet") => (&status["numberReady"], &status["desiredNumberScheduled"]),
            _ => (&status["readyReplicas"], &object["spec"]["replicas"]),
        };
        let current = status["observedGeneration"] == object["metadata"]["generation"];
        if current && ready == expected && ready.as_u64() > Some(0) {
            return Ok(());
        }
        Err(format!(
            "{what}: {ready} of {expected} are ready\n{}",
            waiting_reasons(master, namespace)?
        ))
    })
}

/// Lists the reasons why containers are waiting, such as a missing image.
fn waiting_reasons(master: &Node, namespace: &str) -> Result<String, String> {
    let pods = get(master, &format!("pods --namespace {namespace}"))?;
    let containers =
        elements(&pods["items"]).flat_map(|pod| elements(&pod["status"]["containerStatuses"]));
    let reasons = containers.filter_map(|container| {
        let error = container["state"]["waiting"].as_object()?;
        Some(format!("{}: {error:?}\n", container["image"]))
    });
    Ok(reasons.collect())
}
