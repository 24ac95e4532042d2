//! The test workload: one pod per node, and a Service that selects all of them.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;

use hepto_tests::Node;
use serde_json::{Value, json};

use crate::check::retry_or_panic;
use crate::cluster::Cluster;
use crate::node::data_dir;
use crate::objects::{elements, get};
use crate::report::Report;

/// The port on which every pod listens.
pub const PORT: u16 = 8080;
/// The Service's NodePort.
pub const NODE_PORT: u16 = 30_080;
/// The hostPort of the second node's pod.
pub const HOST_PORT: u16 = 8081;
/// Name of the Service, and the `app` label of its pods.
pub const SERVICE: &str = "test-pods";

/// k3s's data directory, as seen inside the node.
pub const DATA: &str = "/var/lib/rancher/k3s";

/// The state of a pod that must survive restarts of k3s and the supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodState {
    /// Pod name.
    pub name: String,
    /// Name of the node that runs it.
    pub node: String,
    /// Restart count of its container.
    pub restarts: u64,
    /// Container ID.
    pub container: String,
    /// Pod IPs, IPv4 first. Empty unless the container is running.
    pub addresses: Vec<IpAddr>,
}

/// Creates a pod on every node and the Service, and waits until all pods run.
///
/// # Panics
/// On timeout, because no further check could run.
pub fn start(cluster: &Cluster, report: &mut Report) {
    let mut items: Vec<Value> = cluster
        .nodes
        .iter()
        .enumerate()
        .map(|(number, node)| pod(node.name(), (number == 1).then_some(HOST_PORT)))
        .collect();
    items.push(service());
    create(cluster.master(), &items);
    let count = cluster.nodes.len();
    let (_, took) = retry_or_panic("the pods run", || {
        let pod_states = list(cluster.master())?;
        let running = pod_states.iter().filter(|state| state.addresses.len() == 2);
        if running.count() == count {
            return Ok(());
        }
        let error = cluster.master().kubectl(&["get", "events"]);
        Err(format!("{pod_states:?}\n{}\n{}", error?, cluster.logs()))
    });
    report.record(
        "a pod runs on every node, with an address of each family",
        &format!("{:.1} s after its creation", took.as_secs_f64()),
    );
}

/// Applies objects, with retries: the default service account appears shortly after the API.
///
/// # Panics
/// On timeout.
pub fn create(master: &Node, items: &[Value]) {
    retry_or_panic("the API accepts pods", || apply(master, items));
}

/// Applies objects with `kubectl apply`.
pub fn apply(master: &Node, items: &[Value]) -> Result<String, String> {
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    let file = write_file(master, "test.json", &list.to_string())?;
    master.kubectl(&["apply", "-f", &file])
}

/// Writes a file with mode 0600 to k3s's data directory. Returns its path inside the node.
pub fn write_file(node: &Node, name: &str, content: &str) -> Result<String, String> {
    let path = data_dir(node).join(name);
    let written = fs::write(&path, content)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o600)));
    written.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(format!("{DATA}/{name}"))
}

/// Builds the test pod for a node.
pub fn pod(node: &str, host_port: Option<u16>) -> Value {
    let mut port = json!({ "containerPort": PORT });
    if let Some(host_port) = host_port {
        port["hostPort"] = host_port.into();
    }
    let mut spec = spec();
    spec["nodeName"] = node.into();
    spec["containers"][0]["ports"] = json!([port]);
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name(node), "labels": { "app": SERVICE } },
        "spec": spec,
    })
}

/// Builds the spec of a test pod that can run on any node.
pub fn spec() -> Value {
    json!({
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 5,
        "containers": [{
            "name": "pod", "image": "hepto.test/pod:1", "imagePullPolicy": "Never",
            "args": ["serve", PORT.to_string()],
        }],
    })
}

/// Like [`spec`], for a pod that prefers a node.
pub fn spec_preferring(node: &str) -> Value {
    let hostname = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let mut spec = spec();
    spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
        json!([{ "weight": 100, "preference": { "matchExpressions": [hostname] } }]);
    spec
}

/// Builds a pod that runs `/pod` once with these arguments.
pub fn one_shot(node: &Node, name: &str, args: &[&str]) -> Value {
    let mut pod = pod(node.name(), None);
    pod["metadata"] = json!({ "name": name });
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["containers"][0]["args"] = json!(args);
    pod
}

fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": SERVICE },
        "spec": {
            "type": "NodePort", "ipFamilyPolicy": "RequireDualStack", "selector": { "app": SERVICE },
            "ports": [{ "port": 80, "targetPort": PORT, "nodePort": NODE_PORT }],
        },
    })
}

/// Returns the name of a node's test pod.
pub fn name(node: &str) -> String {
    format!("on-{node}")
}

/// Returns the state of all test pods.
pub fn list(master: &Node) -> Result<Vec<PodState>, String> {
    of_app(master, SERVICE)
}

/// Returns the state of the pods with this `app` label.
pub fn of_app(master: &Node, app: &str) -> Result<Vec<PodState>, String> {
    let pods = get(master, &format!("pods --selector=app={app}"))?;
    let items = pods["items"].as_array().ok_or("no list of pods")?;
    Ok(items.iter().map(parse_state).collect())
}

fn parse_state(pod: &Value) -> PodState {
    let container = &pod["status"]["containerStatuses"][0];
    let running = container["state"]["running"].is_object();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut addresses: Vec<IpAddr> = if running {
        elements(&pod["status"]["podIPs"])
            .filter_map(|address| address["ip"].as_str()?.parse().ok())
            .collect()
    } else {
        Vec::new()
    };
    addresses.sort();
    PodState {
        name: text(&pod["metadata"]["name"]),
        node: text(&pod["spec"]["nodeName"]),
        restarts: container["restartCount"].as_u64().unwrap_or_default(),
        container: text(&container["containerID"]),
        addresses,
    }
}

/// Returns the addresses of a node's pod, IPv4 first.
pub fn addresses(master: &Node, node: &str) -> Result<Vec<IpAddr>, String> {
    let pod_states = list(master)?;
    let state = pod_states
        .into_iter()
        .find(|state| state.name == name(node));
    Ok(state.ok_or("there is no such pod")?.addresses)
}

/// Runs `/pod` with these arguments in a node's pod, through `kubectl exec`.
pub fn exec(master: &Node, node: &str, args: &[&str]) -> Result<String, String> {
    let pod = name(node);
    let output = master.kubectl(&[&["exec", &pod, "--", "/pod"], args].concat())?;
    Ok(output.trim().to_owned())
}

/// Connects to a server from a node's pod, and returns the response.
pub fn request(master: &Node, node: &str, address: IpAddr, port: u16) -> Result<String, String> {
    let server = SocketAddr::new(address, port).to_string();
    exec(master, node, &["ask", &server])
}

/// Like [`exec`], but without the API, which a disconnected home cannot reach.
pub fn exec_locally(node: &Node, args: &str) -> Result<String, String> {
    let find = "for process in /proc/[0-9]*; do tr '\\0' ' ' <$process/cmdline | grep -q '^/pod serve' && echo ${process#/proc/}; done";
    let enter = format!("exec nsenter --net --mount --target $({find} | head -n 1) /pod {args}");
    Ok(node.exec(&["sh", "-c", &enter])?.trim().to_owned())
}

/// Counts the test pods on a node by their processes.
pub fn count_serving(node: &Node) -> Result<usize, String> {
    let script = "cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -c '^serve$'";
    let seen = node.exec(&["sh", "-c", script])?;
    seen.trim().parse().map_err(|_| format!("it sees {seen:?}"))
}

/// Checks that every pod of `before` is in `current`, with the same container and addresses.
pub fn check_unchanged(before: &[PodState], current: &[PodState]) -> Result<(), String> {
    match before.iter().find(|pod| !current.contains(pod)) {
        Some(lost) => Err(format!("{lost:?} is missing from {current:?}")),
        None => Ok(()),
    }
}
