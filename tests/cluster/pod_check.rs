//! Nodes that cannot start pods, set up by `create` and `join`. Docker Hub is replaced by a mirror
//! on each node's loopback interface, which is absent or responds with 429.

use std::fs;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hepto_tests::{
    Addressing, Families, Lan, Machine, Node, Outcome, Provider, ensure, enter, serve_http,
};
use serde_json::json;

use crate::check::{time_until, verdict, wait_for};
use crate::cluster::{Cluster, TEST_IMAGES_ENV, install_images, this_k3s};
use crate::node::{data_dir, k3s_log_tail, set_config, stop, wait_for_diagnostic, wait_for_state};
use crate::objects::{get, has_condition};
use crate::pods::{self, DATA};
use crate::report::Report;

const CODE: &str = "W-K3S-PODS";
const MIRROR: &str = "127.0.0.1:5000";
const NO_DOCKER_HUB: &str = "--disable-default-registry-endpoint";
/// Long enough for two checks after another pod's failure.
const QUIET_PERIOD: Duration = Duration::from_secs(45);

pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&[]);
    cluster.lab.serve_dns_roots();
    let provider = Provider::new(&cluster.lab);
    let server = provider.rent(10, Addressing::OnLinkGateway);
    let server = Machine::new(&cluster.lab, "server", server.home.clone());
    let lan = Lan::new(&cluster.lab, 2, "192.168.1");
    let machine = lan.machine(&cluster.lab, 2, Families::Ipv4);
    let k3s = format!("--k3s={}", this_k3s().display());

    let create = || server.create("mars", &[&k3s]);
    create().assert(0, &[]);
    use_mirror(&server.node("mars"), &[NO_DOCKER_HUB]);
    let mut master = server.start("mars");
    check_create(&mut master, create, report);

    let token = server.invite(&master, &["venus"]).token();
    let join = || machine.join(&token, &[&k3s]);
    join().assert(0, &[]);
    // The taint keeps CoreDNS away, so that the agent has no pod.
    let args = [NO_DOCKER_HUB, "--node-taint=test=idle:NoSchedule"];
    use_mirror(&machine.node("venus"), &args);
    let mut agent = machine.start("venus");
    check_join(&master, &agent, join, report);
    check_own_mistake(&master, &agent, report);
    check_programs(&master, &mut agent, report);
    cluster.nodes = vec![master, agent];
    cluster.stop(report);
}

fn check_create(master: &mut Node, create: impl Fn() -> Outcome, report: &mut Report) {
    report.check("create names the pause image and its registry", || {
        expect(
            &create(),
            &[CODE, "mirrored-pause", "registry is unreachable"],
        )
    });
    report.check("after that fix, create names CoreDNS's image", || {
        let archive = format!("{:?}", test_images());
        set_config(master, "k3s", "airgap_images", &archive)?;
        restart(master)?;
        expect(
            &create(),
            &["W-WORKLOAD-DNS", "coredns-coredns", "unreachable"],
        )
    });
    report.check("with all images, create reports success", || {
        stop(master)?;
        install_images(master);
        master.start();
        wait_for_state(master, "ready");
        wait_for(|| expect(&create(), &["mars is its master."]))
    });
}

fn check_join(master: &Node, agent: &Node, join: impl Fn() -> Outcome, report: &mut Report) {
    let requests = serve_rate_limit(agent);
    report.check("join names the pause image and the rate limit", || {
        let output = expect(&join(), &[CODE, "mirrored-pause", "HTTP 429"])?;
        let requests = requests.load(Ordering::Relaxed);
        Ok(format!("after {requests} requests: {output}"))
    });
    report.check(
        "k3s is ready, and cluster status has the problem once",
        || {
            let k3s = agent.field("/k3s");
            ensure(k3s["ready"] == true && k3s["pod_check"] == "failed", k3s)?;
            let status = master.run(&["cluster", "status"]).text;
            ensure(status.matches(CODE).count() == 1, status).map(|()| "yes".to_owned())
        },
    );
    report.check("it clears once the image is imported", || {
        let archive = data_dir(agent).join("test-images.tar");
        fs::copy(test_images(), archive).map_err(|error| error.to_string())?;
        let ctr = format!("{DATA}/data/current/bin/ctr");
        let archive = format!("{DATA}/test-images.tar");
        agent.exec(&[&ctr, "images", "import", &archive])?;
        let time = time_until(|| check_passed(agent))?;
        let containers = agent.exec(&[&ctr, "containers", "list", "--quiet"])?;
        ensure(
            containers.trim().is_empty(),
            format!("a test pod remains: {containers}"),
        )?;
        Ok(time)
    });
    report.check("join then reports success", || {
        expect(&join(), &["2 of 2 nodes reachable."])
    });
}

fn check_own_mistake(master: &Node, agent: &Node, report: &mut Report) {
    report.check(
        "an unknown runtime handler is not blamed on the node",
        || {
            let class = json!({
                "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass",
                "metadata": { "name": "absent" }, "handler": "absent",
            });
            pods::apply(master, &[class])?;
            let mut pod = pods::pod(agent.name(), None);
            pod["metadata"]["name"] = "mistake".into();
            pod["spec"]["runtimeClassName"] = "absent".into();
            wait_for(|| pods::apply(master, std::slice::from_ref(&pod)))?;
            let selector =
                "--field-selector=reason=FailedCreatePodSandBox,involvedObject.name=mistake";
            wait_for(|| {
                let events = master.kubectl(&["get", "events", selector, "--output=name"])?;
                ensure(!events.trim().is_empty(), "no Event")
            })?;
            let start = Instant::now();
            while start.elapsed() < QUIET_PERIOD {
                check_passed(agent)?;
                std::thread::sleep(Duration::from_secs(1));
            }
            master.kubectl(&["delete", "pod", "mistake"])
        },
    );
}

/// Damages a program of the running node, and applies the fix that the problem gives.
fn check_programs(master: &Node, agent: &mut Node, report: &mut Report) {
    for (name, damage, cause) in [
        ("cni", "rm cni/flannel", "CNI plugin flannel is missing"),
        (
            "runc",
            "echo damaged >current/bin/runc",
            "container runtime",
        ),
    ] {
        report.check(&format!("after `{damage}`, a restart helps"), || {
            agent.exec(&["sh", "-c", &format!("cd {DATA}/data && {damage}")])?;
            let mut pod = pods::pod(agent.name(), None);
            pod["metadata"]["name"] = name.into();
            pods::apply(master, &[pod.clone()])?;
            let problem = wait_for_diagnostic(agent, CODE)?;
            master.kubectl(&["delete", "pod", name, "--force"])?;
            restart(agent)?;
            wait_for(|| check_passed(agent))?;
            pods::apply(master, &[pod])?;
            wait_for(|| {
                let pod = get(master, &format!("pod/{name}"))?;
                ensure(has_condition(&pod, "Ready"), &pod["status"])
            })?;
            master.kubectl(&["delete", "pod", name])?;
            verdict(problem.contains(cause), problem)
        });
    }
}

fn test_images() -> String {
    std::env::var(TEST_IMAGES_ENV).expect("the test images")
}

fn use_mirror(node: &Node, args: &[&str]) {
    set_config(node, "k3s", "args", &format!("{args:?}")).expect("a config");
    node.claim();
    let directory = node.spec.storage.join(node.name()).join("etc-rancher/k3s");
    fs::create_dir_all(&directory).expect("a directory");
    let config = format!("mirrors:\n  docker.io:\n    endpoint: [\"http://{MIRROR}\"]\n");
    fs::write(directory.join("registries.yaml"), config).expect("a file");
}

/// Returns the number of requests so far.
fn serve_rate_limit(node: &Node) -> Arc<AtomicUsize> {
    let listener = enter(&node.space(), || TcpListener::bind(MIRROR));
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    serve_http(listener, None, move |_, _, stream| {
        counter.fetch_add(1, Ordering::Relaxed);
        // containerd quotes the reason phrase.
        stream.write_all(b"HTTP/1.0 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n")
    });
    requests
}

fn restart(node: &mut Node) -> Result<(), String> {
    stop(node)?;
    node.start();
    wait_for_state(node, "ready");
    Ok(())
}

fn check_passed(node: &Node) -> Result<(), String> {
    let status = node.status()?;
    let details = format!("{} {}", status["problems"], k3s_log_tail(node));
    ensure(status["k3s"]["pod_check"] == "passed", details)
}

/// Checks that a command has succeeded with these texts. Returns the line with the first.
fn expect(outcome: &Outcome, parts: &[&str]) -> Result<String, String> {
    let text = &outcome.text;
    let has_all = parts.iter().all(|part| text.contains(part));
    ensure(outcome.code == 0 && has_all, text)?;
    let line = text.lines().find(|line| line.contains(parts[0]));
    Ok(line.unwrap_or_default().to_owned())
}
