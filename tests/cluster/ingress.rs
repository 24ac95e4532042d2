//! Websites that stay online when a home does not: real Traefik and cert-manager, routers with
//! miniupnpd, DNS with a caching resolver, an ACME server, and a visitor who verifies certificates.

pub mod alerts;
mod causes;
mod charts;
pub mod dns;
pub mod gateway;
pub mod homes;
mod https;
pub mod maintenance;
mod masters;
mod outages;
pub mod procedures;
mod removal;
pub mod requests;
pub mod services;
mod site;
mod streams;
pub mod takeover;
pub mod tutorial;
pub mod visitor;

use hepto_tests::{Addressing, Families, Machine, Provider, ensure};

use self::homes::Homes;
use self::outages::{MARS, PLUTO, VENUS};
use self::services::Services;
use self::site::{Site, ingress, labeled_nodes, start_nodes, wait_for_opt_in};
use self::streams::Streams;
use self::visitor::Visitor;
use crate::check::verdict;
use crate::cluster::Cluster;
use crate::report::{ROWS_ENV, Report, selected_rows};

const APPROVED_LABEL: &str = "node-restriction.kubernetes.io/hepto-ingress";
/// All scenarios, in an order in which each leaves the DNS record where the next needs it. The
/// streams run from `streams` to `streams-end`, through mars to its own replica.
const ROWS: &str = "streams,causes,pod-offline,partition,streams-end,master-offline,renewal,\
                    address-change,prefix-change,standby-master-offline,agent-offline";

/// Runs the scenarios on three homes. Every node is an ingress node, but pluto is behind CGNAT.
pub fn check_three_homes(report: &mut Report) {
    // The broken router also makes mars the first active node.
    let (mut site, homes) = start_three_homes(["mars", "pluto"], causes::break_router);
    site.publish(report);
    report.check(
        "only the master runs cert-manager and the Helm jobs",
        || site.check_privileged_pods(),
    );
    let is_automatic = homes.use_slaac(&site.cluster.nodes[VENUS]);
    is_automatic.expect("venus has an automatic IPv6 address");
    report.check("a running node opts in, and needs approval", || {
        ingress(&site.cluster.nodes[VENUS], &["opt-in"])?;
        site.wait_for_status_row("venus", &["awaiting approval"])?;
        let unconfirmed = ingress(site.master(), &["enable"])
            .err()
            .unwrap_or_default();
        ensure(unconfirmed.contains("E-INGRESS-OPTION"), unconfirmed)?;
        let before = labeled_nodes(site.master(), APPROVED_LABEL)?;
        ensure(before == "mars pluto", before)?;
        site.enable()?;
        let after = labeled_nodes(site.master(), APPROVED_LABEL)?;
        verdict(after == "mars pluto venus", after)
    });

    let mut streams = None;
    let mut is_router_broken = true;
    for row in selected_rows(ROWS) {
        if is_router_broken && !["streams", "causes"].contains(&row.as_str()) {
            causes::repair_router(&homes);
            is_router_broken = false;
        }
        match row.as_str() {
            "streams" => streams = Some(Streams::start(&site.visitor, homes.public_ipv4(MARS))),
            "streams-end" => streams.take().expect("`streams` ran").finish(report),
            "causes" => causes::check(&site, report),
            _ => check_outage(&row, &site, &homes, report),
        }
    }
    if let Some(streams) = streams {
        streams.finish(report);
    }
    site.cluster.stop(report);
}

/// Runs the outages again after the cluster has grown to three masters, which keep their quorum
/// when one home is offline and lose it in a partition.
pub fn check_three_masters(report: &mut Report) {
    let (mut site, homes) = start_three_homes(["mars", "venus"], |_| {});
    site.publish(report);
    report.check("both agents become masters: no request fails", || {
        masters::promote_agents(&site, &homes)
    });
    for row in ["pod-offline", "partition", "master-offline"] {
        check_outage(row, &site, &homes, report);
    }
    report.check(
        "a certificate is issued although the home of its solver pod goes offline",
        || masters::lose_solver_home(&site, &homes),
    );
    let recovered = site.wait_until_healthy(2);
    recovered.expect("the first master is back");
    site.cluster.stop(report);
}

/// Starts a node in each home, of which two opt in. `prepare` runs before the first node starts.
fn start_three_homes(mut ingress_nodes: [&str; 2], prepare: fn(&Homes)) -> (Site, Homes) {
    let mut cluster = Cluster::new(&[]);
    let services = Services::start(&cluster.lab);
    let homes = Homes::new(&cluster.lab);
    prepare(&homes);
    let [mars, venus, pluto] = homes.machines(&cluster.lab);
    let nodes = [(&mars, "mars"), (&venus, "venus"), (&pluto, "pluto")];
    cluster.nodes = start_nodes(&nodes.map(|(machine, name)| {
        let options: &[&str] = if ingress_nodes.contains(&name) {
            &["--ingress"]
        } else {
            &[]
        };
        (machine, name, options)
    }));
    let site = Site {
        visitor: Visitor::new(&cluster.lab),
        replicas: &["mars", "pluto"],
        cluster,
        services,
    };
    ingress_nodes.sort_unstable();
    wait_for_opt_in(site.master(), &ingress_nodes.join(" "));
    (site, homes)
}

fn check_outage(row: &str, site: &Site, homes: &Homes, report: &mut Report) {
    match row {
        "pod-offline" => report.check(
            "a home with a replica, not in the DNS record, goes offline: the site recovers without a DNS change",
            || outages::other_home_offline(site, homes, PLUTO),
        ),
        "standby-master-offline" => report.check(
            "the master's home, not in the DNS record, goes offline: the site recovers without a DNS change",
            || outages::other_home_offline(site, homes, MARS),
        ),
        "master-offline" => report.check(
            "the home in the DNS record, the master's, goes offline: the site recovers",
            || outages::active_home_offline(site, homes, MARS),
        ),
        "agent-offline" => report.check(
            "the home in the DNS record, an agent's, goes offline: the site recovers",
            || outages::active_home_offline(site, homes, VENUS),
        ),
        "address-change" => report.check(
            "the public IPv4 address in the DNS record changes: the site recovers",
            || outages::address_change(site, homes),
        ),
        "prefix-change" => report.check(
            "the IPv6 prefix in the DNS record changes: the site recovers",
            || outages::prefix_change(site, homes),
        ),
        "partition" => report.check("the homes are partitioned: the name does not flap", || {
            outages::partition(site, homes)
        }),
        "renewal" => report.check("a certificate is renewed after a failover", || {
            outages::renewal(site, homes)
        }),
        _ => panic!("{ROWS_ENV}: {row:?} is not one of {ROWS}"),
    }
}

/// Publishes a site in a home behind CGNAT through a one-address server, then replaces the
/// controller.
pub fn check_one_address_server(report: &mut Report) {
    let mut cluster = Cluster::new(&[]);
    let lab = &cluster.lab;
    let services = Services::start(lab);
    let homes = Homes::new(lab);
    let provider = Provider::new(lab);
    let server = provider.rent(10, Addressing::OnLinkGateway);
    let mars = Machine::new(lab, "server", server.home.clone());
    // The home needs IPv6 to check that family.
    let pluto = homes.lans[PLUTO].machine(lab, 2, Families::Both);
    cluster.nodes = start_nodes(&[(&mars, "mars", &["--ingress"]), (&pluto, "pluto", &[])]);
    let mut site = Site {
        visitor: Visitor::new(&cluster.lab),
        replicas: &["pluto"],
        cluster,
        services,
    };
    site.publish(report);
    report.check("the record has the server's addresses", || {
        site.wait_until_healthy(1)?;
        let published = site.published();
        verdict(published == server.addresses, format!("{published:?}"))
    });
    report.check("`ingress disable` undoes the setup", || {
        removal::disable(&site)
    });
    report.check(
        "a cluster keeps its own controller, and gets checks and DNS",
        || removal::own_controller(&site, &server.addresses),
    );
    site.cluster.stop(report);
}
