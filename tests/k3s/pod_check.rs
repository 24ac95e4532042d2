//! A node whose k3s is ready, but cannot start pods. The stand-in has no containerd, so the tests
//! put a mock on its socket.

use std::fs;
use std::path::PathBuf;

use hepto_tests::{
    Addressing, CriServer, Families, Lab, Lan, Machine, Node, Provider, assert_contains,
    assert_lacks, isolated_for, minutes, stand_in, until,
};
use serde_json::{Value, json};

use crate::{
    PAIR, PROGRAM, TIMEOUT, cluster, node_path, start_all, start_count, stop_node, wait_for_state,
    write_objects,
};

const CODE: &str = "W-K3S-PODS";
const RATE_LIMIT: &str = "failed to pull image \"rancher/mirrored-pause:3.6\": \
    unexpected status from HEAD request to https://registry.test/v2: 429 Too Many Requests";

/// Waits until k3s is ready, and gives it a containerd.
fn start_containerd(node: &Node, error: Option<&str>) -> CriServer {
    let pid = &wait_for_state(node, "ready")["pid"];
    let socket = format!("/proc/{pid}/root/run/k3s/containerd/containerd.sock");
    CriServer::start(&PathBuf::from(socket), error)
}

/// Replaces containerd's log, as a rotation does, with the failure of another pod.
fn log_failed_sandbox(node: &Node) {
    let directory = node_path(node, "rancher/agent/containerd");
    fs::create_dir_all(&directory).expect("create the directory");
    let line = r#"level=error msg="RunPodSandbox for name:\"web\" failed, error""#;
    fs::write(directory.join("new.log"), line).expect("write the log");
    fs::rename(directory.join("new.log"), directory.join("containerd.log"))
        .expect("replace the log");
}

#[test]
fn agent_reports_a_broken_runtime_without_its_master_but_not_a_broken_pod() {
    isolated_for(minutes(5), || {
        let (_lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        let agent = nodes.remove(1);
        assert_eq!(agent.field("/k3s/pod_check"), json!(null));
        let containerd = start_containerd(&agent, None);
        agent.wait_for_field("/k3s/pod_check", "passed");
        nodes.into_iter().for_each(stop_node);

        log_failed_sandbox(&agent);
        until(TIMEOUT, "a second test pod is removed", || {
            containerd.requests("RemovePodSandbox").len() == 2
        });
        assert_eq!(agent.problem(CODE), None);

        containerd.set_error(Some("fork/exec runc: exec format error"));
        log_failed_sandbox(&agent);
        let problem = agent.wait_for_problem(CODE, TIMEOUT);
        assert_contains(&problem["what"], &["container runtime"]);
        assert_contains(&problem["fix"], &["hepto-node@venus", "exec format error"]);
        assert_eq!(agent.field("/k3s/state"), "degraded");

        containerd.set_error(None);
        agent.wait_for_no_problem(CODE, TIMEOUT);
        assert_eq!(start_count(&agent), 1);
        stop_node(agent);
    });
}

#[test]
fn create_and_join_report_images_that_cannot_be_pulled() {
    isolated_for(minutes(5), || {
        let lab = Lab::new(PROGRAM);
        lab.serve_dns_roots();
        let provider = Provider::new(&lab);
        let server = provider.rent(10, Addressing::OnLinkGateway);
        let server = Machine::new(&lab, "server", server.home.clone());
        let k3s = format!("--k3s={}", stand_in(PROGRAM).display());
        let create = || server.create("mars", &[&k3s]);
        create().assert(0, &[]);
        let master = server.start("mars");
        start_containerd(&master, None);
        write_dns_without_image(&master);
        let dns = [
            "W-WORKLOAD-DNS",
            "coredns:1",
            "unreachable",
            "airgap_images",
        ];
        let outcome = create();
        outcome
            .assert(0, &["its master, but it cannot"])
            .assert(0, &dns);

        let lan = Lan::new(&lab, 2, "192.168.1");
        let machine = lan.machine(&lab, 2, Families::Ipv4);
        let token = server.invite(&master, &["venus"]).token();
        let join = || machine.join(&token, &[&k3s]);
        join().assert(0, &[]);
        let agent = machine.start("venus");
        let containerd = start_containerd(&agent, Some(RATE_LIMIT));
        let pause = [CODE, "mirrored-pause:3.6", "HTTP 429", "airgap_images"];
        let outcome = join();
        outcome
            .assert(0, &["reachable, but it cannot"])
            .assert(0, &pause);
        assert_eq!(agent.field("/k3s/ready"), true);
        assert_eq!(agent.field("/k3s/pod_check"), "failed");
        assert_contains(agent.run(&["status"]).text, &pause);
        let status = master.run(&["cluster", "status"]).text;
        assert_eq!(status.matches(CODE).count(), 1, "{status}");
        assert_lacks(master.run(&["status"]).text, &[CODE]);

        containerd.set_error(None);
        agent.wait_for_no_problem(CODE, TIMEOUT);
        join().assert(0, &dns);
        stop_node(agent);
        stop_node(master);
    });
}

/// The pod is on a node that does not exist, so that no kubelet overwrites its status.
fn write_dns_without_image(master: &Node) {
    let metadata = json!({ "namespace": "kube-system", "name": "coredns" });
    let deployment =
        json!({ "kind": "Deployment", "metadata": metadata, "spec": { "replicas": 1 } });
    write_objects(master, &json!([deployment]));
    let request = |method: &str, path: &str, body: Value| {
        let path = format!("/api/v1/namespaces/kube-system/pods{path}");
        master
            .kubectl(&["raw", method, &path, &body.to_string()])
            .expect("the API accepts the pod");
    };
    let owner =
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "coredns", "uid": "1" });
    let metadata = json!({ "name": "coredns-1", "ownerReferences": [owner] });
    request(
        "POST",
        "",
        json!({ "metadata": metadata, "spec": { "nodeName": "pluto" } }),
    );
    let waiting = json!({ "reason": "ErrImagePull", "message": "dial tcp: i/o timeout" });
    let container = json!({ "image": "rancher/coredns:1", "state": { "waiting": waiting } });
    let status = json!({ "containerStatuses": [container] });
    request("PATCH", "/coredns-1/status", json!({ "status": status }));
}
