//! A cluster whose only reachable node is a one-address server, with two homes behind CGNAT, set
//! up by `create`, `invite` and `join` alone.

use hepto_tests::{Addressing, Families, Inventory, Lan, Machine, Provider};

use crate::check::retry_or_panic;
use crate::cluster::{Cluster, install_images, this_k3s};
use crate::node::{reload, set_config};
use crate::report::Report;
use crate::{network, pods};

pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&[]);
    cluster.lab.serve_dns_roots();
    let provider = Provider::new(&cluster.lab);
    let server = provider.rent(10, Addressing::OnLinkGateway);
    let lans = [2, 3].map(|number| Lan::new(&cluster.lab, number, "192.168.1"));
    let k3s = format!("--k3s={}", this_k3s().display());

    let master = Machine::new(&cluster.lab, "server", server.home.clone());
    let before = Inventory::of(&server.home);
    master
        .create("mars", &[&k3s])
        .assert(0, &["mode = \"nat\""]);
    install_images(&master.node("mars"));
    let mut nodes = vec![master.start("mars")];
    for (lan, name) in lans.iter().zip(["venus", "pluto"]) {
        lan.randomize_ports();
        let machine = lan.machine(&cluster.lab, 2, Families::Ipv4);
        let token = master.invite(&nodes[0], &[name]).token();
        machine.join(&token, &[&k3s]).assert(0, &[]);
        install_images(&machine.node(name));
        nodes.push(machine.start(name));
    }
    cluster.nodes = nodes;
    retry_or_panic("three nodes are Ready", || cluster.check_nodes_ready());
    pods::start(&cluster, report);
    network::check_pod_to_pod(&cluster, report);
    report.check("the server relays between the homes", || {
        let peers = cluster.nodes[1].peers()?;
        let is_relayed = peers.iter().any(|peer| peer["relay"] == "mars");
        if is_relayed {
            Ok("yes".to_owned())
        } else {
            Err(format!("{peers:?}"))
        }
    });
    report.check(
        "a NodePort in network.open is published on the server's address",
        || {
            let open = format!("[\"tcp/{}\"]", pods::NODE_PORT);
            set_config(cluster.master(), "network", "open", &open)?;
            reload(cluster.master())?;
            let home = lans[0].router();
            let address = server.addresses[0];
            network::wait_for_response(home, address, pods::NODE_PORT, "on-")
        },
    );
    cluster.stop(report);
    report.check("nothing is left on the server", || {
        let left = Inventory::of(&server.home).added_since(&before);
        if left.is_empty() {
            Ok("nothing".to_owned())
        } else {
            Err(left.join("\n"))
        }
    });
}
