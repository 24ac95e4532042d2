//! Administrators' laptops behind NAT, with stock WireGuard, kubectl and helm.

mod delegation;
mod limits;
mod removal;
mod tools;

use hepto_tests::{Laptop, Node, NodeSpec, Router, guide};

use crate::check::time_until;
use crate::cluster::{Cluster, install_images, with_k3s};
use crate::masters::NAMES;
use crate::node::{generate_operator_key, wait_for_diagnostic};
use crate::pods;
use crate::report::{Report, selected_rows};

const NO_ADD_ONS: &str =
    r#"args = ["--disable=traefik,servicelb,metrics-server,local-storage,coredns"]"#;

/// One master behind CGNAT, and two agents as gateways.
pub fn behind_cgnat(report: &mut Report) {
    let configure = |mut spec: NodeSpec| {
        spec.anchors = vec!["192.168.77.101".into(), "192.168.77.102".into()];
        spec.with_master("mars")
    };
    let mut cluster =
        Cluster::with_layout(&[(1, "venus"), (2, "pluto")], |_, spec| configure(spec));
    let (router, home) = Router::create(&cluster.lab, 3);
    router.drop_family("ip6");
    router.set_symmetric_nat(true);
    let spec = with_k3s(configure(router.spec(&cluster.lab, "mars"))).with("k3s", NO_ADD_ONS);
    let master = cluster
        .lab
        .node(&home, spec.with("snapshot", &generate_operator_key()));
    install_images(&master);
    cluster.nodes.insert(0, master);
    let [alice, bob, carol] = [7, 8, 9].map(|number| Laptop::new(&cluster.lab, number));
    start(&mut cluster, report);
    alice.enroll(cluster.master(), &["alice"]);
    tools::check_commands(&alice, report);
    for row in selected_rows("tools,load,network,namespace,removal") {
        match &*row {
            "tools" => tools::check(&alice, "mars", "a master behind CGNAT", report),
            "network" => limits::check_network(&cluster, &alice, report),
            "load" => tools::check_load(&alice, report),
            "namespace" => {
                limits::check_namespace(&cluster, &alice, &bob, report);
                delegation::check(&alice, &bob, report);
            }
            "removal" => removal::check(&mut cluster, &alice, &carol, report),
            other => panic!("there is no scenario {other}"),
        }
    }
    drop([alice, bob, carol]);
    cluster.stop(report);
}

/// Three masters as gateways, of which one goes offline and misses a removal.
pub fn three_masters(report: &mut Report) {
    let mut cluster = Cluster::with_masters(&NAMES, &NAMES, |spec| spec.with("k3s", NO_ADD_ONS));
    let [alice, bob] = [7, 8].map(|number| Laptop::new(&cluster.lab, number));
    start(&mut cluster, report);
    let mars = cluster.node("mars");
    let venus = cluster.node("venus");
    alice.enroll(mars, &["alice"]);
    bob.enroll(venus, &["bob"]);
    report.check("both reach the first master", || {
        time_until(|| query(&cluster, &alice, "mars").and(query(&cluster, &bob, "mars")))
    });
    cluster.disconnect(mars);
    alice.shell(&format!(
        "kubectl config use-context {}-venus",
        cluster.lab.cluster
    ));
    report.check(
        "another gateway works while the first master is offline",
        || time_until(|| query(&cluster, &alice, "venus")),
    );
    tools::check(&alice, "pluto", "one of three masters offline", report);
    tools::check_commands(&alice, report);
    report.check("the offline master admits nobody", || {
        wait_for_diagnostic(mars, "W-ADMIN-SUSPENDED")
    });
    report.check("it learns of a removal before it serves again", || {
        let remove = guide::block("recover/compromise.md#stolen-laptop");
        for command in remove.replace("alice", "bob").lines() {
            let arguments: Vec<&str> = command.split(' ').skip(1).collect();
            alice.run(&arguments).into_result()?;
        }
        cluster.reconnect(mars);
        removal::only_one_returns(&cluster, "mars", &alice, &bob)
    });
    drop([alice, bob]);
    cluster.stop(report);
}

fn start(cluster: &mut Cluster, report: &mut Report) {
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    pods::start(cluster, report);
}

/// Sends one request through a gateway.
fn query(cluster: &Cluster, laptop: &Laptop, gateway: &str) -> Result<String, String> {
    let context = format!("{}-{gateway}", cluster.lab.cluster);
    let script = format!(
        "kubectl --context {context} --request-timeout 4s get --raw /api/v1/namespaces/default"
    );
    laptop.try_shell(&script).into_result()
}
