//! A real k3s recreates the credentials that a power failure has destroyed.

use std::fs;

use hepto_tests::{Node, isolated_for};

use crate::cluster::Cluster;
use crate::node::{data_dir, wait_for_state};
use crate::report::Report;
use crate::{TEST_TIMEOUT, TIMEOUT};

/// These must come back unchanged from the datastore.
const RESTORED: [&str; 3] = [
    "server/tls/server-ca.crt",
    "server/tls/client-ca.key",
    "server/tls/service.key",
];
const REISSUED: [&str; 5] = [
    "agent/client-kubelet.key",
    "server/cred/scheduler.kubeconfig",
    "server/tls/client-admin.key",
    "server/tls/dynamic-cert.json",
    "server/tls/serving-kube-apiserver.crt",
];

#[test]
fn master_recovers_from_zero_filled_credentials() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A master after a power failure").run(|report| {
            let mut cluster = Cluster::new(&["mars"]);
            cluster.start(report);
            damage_and_restart(&mut cluster.nodes[0]);
            let what = "zero-filled certificates and keys";
            report.record(what, "recreated, with the same CAs");
            cluster.stop(report);
        });
    });
}

fn damage_and_restart(master: &mut Node) {
    assert!(master.stop(TIMEOUT).success(), "{}", master.log());
    let data = data_dir(master);
    let read = |name: &str| fs::read(data.join(name)).expect(name);
    let before = RESTORED.map(read);
    for name in RESTORED.into_iter().chain(REISSUED) {
        fs::write(data.join(name), vec![0; read(name).len()]).expect(name);
    }
    master.start();
    wait_for_state(master, "ready");
    assert!(RESTORED.map(read) == before, "a cluster secret has changed");
    for name in REISSUED {
        assert!(!read(name).contains(&0), "{name} is still damaged");
    }
}
