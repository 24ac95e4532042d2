//! Nodes with a real k3s boot after a power failure, and with damaged files.

use std::fs;
use std::path::PathBuf;

use hepto_tests::{Damage, Node, ensure, files_under, isolated_for};

use crate::TEST_TIMEOUT;
use crate::check::retry_or_panic;
use crate::cluster::{Cluster, check_same_cluster, cluster_id};
use crate::node::{
    data_dir, generate_operator_key, operator_key, stop, wait_for_diagnostic, wait_for_state,
};
use crate::pods;
use crate::report::Report;

/// These must come back unchanged from the datastore.
const RESTORED: [&str; 4] = [
    "server/tls/server-ca.crt",
    "server/tls/client-ca.key",
    "server/tls/service.key",
    "server/cred/encryption-config.json",
];
/// Paths in the node directory that cannot be rebuilt, or that a test damages separately.
const SPARED: [&str; 9] = [
    "identity",
    "snapshots",
    "log",
    "etc-rancher/node/password",
    "rancher/agent/containerd",
    "rancher/agent/images",
    "rancher/data",
    "rancher/server/db",
    "rancher/storage",
];
const SNAPSHOTTER: &str = "agent/containerd/io.containerd.snapshotter.v1.overlayfs";
const IMAGES_RESET: &str = "W-K3S-IMAGES-RESET";

fn restart_ready(node: &mut Node) {
    node.start();
    wait_for_state(node, "ready");
}

/// Waits until the master's test pod responds. A stop evicts it, so it is created again.
fn wait_for_pod(master: &Node) {
    retry_or_panic("the pod responds", || {
        pods::apply(master, &[pods::pod("mars", None)])?;
        pods::request(master, "mars", [127, 0, 0, 1].into(), pods::PORT)
    });
}

fn rebuildable_files(node: &Node) -> Vec<PathBuf> {
    let directory = node.spec.storage.join(node.name());
    let mut files = files_under(&directory);
    files.retain(|file| {
        !SPARED
            .iter()
            .any(|spared| file.starts_with(directory.join(spared)))
    });
    let programs = files_under(&data_dir(node).join("data")).into_iter();
    files.extend(programs.filter(|file| file.ends_with("bin/runc")));
    files
}

#[test]
fn master_rebuilds_its_files_and_images() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master after a power failure").run(|report| {
            let mut cluster = Cluster::new(&["mars"]);
            cluster.start(report);
            let id = cluster_id(&cluster.nodes).unwrap();
            let master = &mut cluster.nodes[0];
            let data = data_dir(master);
            let secrets = || RESTORED.map(|name| fs::read(data.join(name)).expect(name));
            let before = secrets();
            wait_for_pod(master);
            master.power_off();
            restart_ready(master);
            wait_for_pod(master);
            assert!(!master.log().contains(IMAGES_RESET), "{}", master.log());
            report.record(
                "a power failure right after an unpack",
                "the layers are intact",
            );

            for (damage, of_containerd) in [
                (
                    Damage::PartlyZeroed,
                    "agent/containerd/io.containerd.grpc.v1.cri".to_owned(),
                ),
                (Damage::Empty, format!("{SNAPSHOTTER}/snapshots")),
                (
                    Damage::Missing,
                    "agent/containerd/io.containerd.metadata.v1.bolt".to_owned(),
                ),
            ] {
                master.power_off();
                let mut files = rebuildable_files(master);
                files.extend(files_under(&data.join(of_containerd)));
                files.iter().for_each(|file| damage.apply(file));
                restart_ready(master);
                wait_for_pod(master);
                assert!(secrets() == before, "a cluster secret has changed");
                report.record(&format!("{} files are {damage:?}", files.len()), "rebuilt");
            }
            check_same_cluster(&cluster.nodes, &id).unwrap();
            cluster.stop(report);
        });
    });
}

fn check_pods_connect(master: &Node) -> Result<(), String> {
    pods::apply(master, &[pods::pod("mars", None), pods::pod("venus", None)])?;
    let addresses = pods::addresses(master, "venus")?;
    ensure(addresses.len() == 2, "the pod on venus does not run")?;
    for address in addresses {
        pods::request(master, "mars", address, pods::PORT)?;
    }
    Ok(())
}

/// Waits until ranges are allocated. A Node without a machine may be deleted before that.
fn wait_for_pod_cidr(master: &Node) {
    let condition = "--for=jsonpath={.spec.podCIDR}";
    retry_or_panic("the master has a pod CIDR", || {
        master.kubectl(&["wait", condition, "node/mars"])
    });
}

#[test]
fn empty_datastore_is_restored_and_a_later_node_changes_its_pod_cidr() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master with an empty datastore").run(|report| {
            let recipient = generate_operator_key();
            let layout = [(1, "mars"), (2, "venus")];
            let mut cluster = Cluster::with_layout(&layout, |_, spec| spec.with("snapshot", &recipient));
            let [master, agent] = &mut cluster.nodes[..] else {
                panic!("two nodes");
            };
            restart_ready(master);
            master.wait_for_field("/snapshot/kept", 1);
            let first = master.field("/snapshot/last");
            let first = data_dir(master).with_file_name("snapshots").join(first.as_str().expect("a name"));
            let id = cluster_id(std::slice::from_ref(master)).unwrap();
            wait_for_pod_cidr(master);
            // It takes the range that venus gets after the restore.
            let other = serde_json::json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "pluto" } });
            pods::create(master, &[other]);
            restart_ready(agent);
            retry_or_panic("the pods connect", || check_pods_connect(master));

            master.power_off();
            Damage::Empty.apply(&data_dir(master).join("server/db/state.db"));
            master.start();
            report.check("the damage is reported", || wait_for_diagnostic(master, "E-DATASTORE-DAMAGED"));
            stop(master).unwrap();
            let from = format!("--from={}", first.display());
            let identity = format!("--identity={}", operator_key().display());
            retry_or_panic("the restore", || master.run(&["restore", "--in-place", &from, &identity]).into_result());
            restart_ready(master);
            check_same_cluster(std::slice::from_ref(master), &id).unwrap();
            report.record("the first snapshot", "restores the cluster");

            agent.wait_for_log("W-K3S-POD-CIDR", crate::TIMEOUT);
            wait_for_state(agent, "ready");
            retry_or_panic("the pods connect again", || check_pods_connect(master));
            let bridge = agent.exec_net(&["ip", "-o", "address", "show", "cni0", "scope", "global"]).unwrap();
            assert_eq!(bridge.lines().count(), 2, "{bridge}");
            report.record("the agent", "uses only its new pod CIDRs");
            cluster.stop(report);
        });
    });
}

#[test]
fn etcd_survives_a_power_failure_and_a_damaged_member_rejoins() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master with a damaged etcd").run(|report| {
            let names = ["mars", "venus", "pluto"];
            let mut cluster = Cluster::with_masters(&names, &names, |spec| spec);
            cluster.nodes.iter_mut().for_each(Node::start);
            cluster.wait_until_ready();
            let id = cluster_id(&cluster.nodes).unwrap();
            let pluto = &mut cluster.nodes[2];
            let etcd = data_dir(pluto).join("server/db/etcd");
            pluto.power_off();
            Damage::Empty.apply(&etcd.join("name"));
            restart_ready(pluto);
            assert!(
                !pluto.log().contains("E-DATASTORE-DAMAGED")
                    && !pluto.log().contains("W-K3S-REJOINS")
            );
            report.record(
                "a power failure that empties the member name",
                "the member continues",
            );

            pluto.power_off();
            let segment = etcd.join("member/wal/0000000000000000-0000000000000000.wal");
            let mut log = fs::read(&segment).expect("the log");
            log[4096..8192].fill(0);
            fs::write(segment, log).expect("the log");
            pluto.start();
            pluto.wait_for_log("W-K3S-REJOINS", crate::TIMEOUT);
            pluto.wait_for_log("kubectl delete node", crate::TIMEOUT);
            cluster
                .master()
                .kubectl(&["delete", "node", "pluto"])
                .unwrap();
            cluster.wait_until_ready();
            check_same_cluster(&cluster.nodes, &id).unwrap();
            report.record("a zeroed block in the log", "the member rejoins");
            cluster.stop(report);
        });
    });
}
