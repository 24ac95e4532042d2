//! The master moves to another home as in the guide: stop, snapshot, restore, start. The agents are
//! not reconfigured.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use hepto_tests::{Home, Node, ensure};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::check::{seconds_since, wait_for};
use crate::cluster::{Cluster, ready_nodes};
use crate::lifecycle::{assert_undisturbed, restart, wait_for_response};
use crate::node::{
    data_dir, generate_operator_key, k3s_pids, reload, restore_master, set_config, stop,
    take_master_snapshot, wait_for_master_snapshot_copies, wait_for_state,
};
use crate::objects::{elements, get};
use crate::pods::{self, DATA, PodState};
use crate::process::run;
use crate::report::Report;

/// The CAs that existing clients need in order to trust the new master.
const CA_FILES: [&str; 2] = ["server-ca.crt", "client-ca.crt"];

/// State that must be unchanged after the move.
struct Baseline {
    /// The pods on the agents.
    pod_states: Vec<PodState>,
    /// PIDs of the agents' k3s.
    processes: Vec<i32>,
    overlay: [std::net::IpAddr; 2],
    /// Kind, name and UID of each object.
    objects: Vec<Value>,
    cas: Vec<Vec<u8>>,
    /// The administrator's certificate and key, which may have been copied elsewhere.
    administrator: [String; 2],
    /// A service account token, as a pod would use.
    token: String,
}

/// Moves the master to another home, which must be empty.
pub fn check(cluster: &mut Cluster, home: &Arc<Home>, report: &mut Report) {
    report.check(
        "after a reload with the snapshot key, the master takes a snapshot and its agents store it",
        || {
            configure_operator_key(cluster.master())?;
            let status = wait_for_master_snapshot_copies(cluster.master())?;
            Ok(format!("on {}", status["on"]).replace('"', ""))
        },
    );
    let before = match Baseline::capture(cluster) {
        Ok(before) => before,
        Err(error) => return report.check("the master can be moved", || Err(error)),
    };
    let mut old = None;
    report.check(
        "the master moves to another home and other addresses: stop, snapshot, restore, start",
        || move_master(cluster, home, &mut old),
    );
    report.check(
        "its agents reconnect on their own: k3s keeps running, 0 pod restarts",
        || check_agents_reconnect(cluster, &before),
    );
    report.check(
        "objects, CAs, certificates and tokens are unchanged",
        || before.verify(cluster),
    );
    report.check("its own pod comes back in the new home", || {
        let start = Instant::now();
        wait_for_response(cluster, cluster.master())?;
        Ok(format!("after {} more", seconds_since(start)))
    });
    report.check("the master is schedulable again", || schedulable(cluster));
    let node = &cluster.nodes[1];
    let what = format!(
        "k3s of {} is killed: it joins the moved master with its token, 0 pod restarts",
        node.name()
    );
    report.check(&what, || {
        let start = Instant::now();
        restart(node)?;
        let took = start.elapsed().as_secs_f64();
        assert_undisturbed(cluster, &before.pod_states)?;
        Ok(format!("after {took:.1} s"))
    });
    report.check(
        "the old machine is powered on, reports the move and exits: 0 pod restarts",
        || start_old_master(cluster, &mut old.ok_or("the master was not moved")?),
    );
}

/// Generates the snapshot key and configures its public key on the master.
fn configure_operator_key(master: &Node) -> Result<String, String> {
    let line = generate_operator_key();
    let (key, public) = line.split_once(" = ").ok_or("no recipient line")?;
    set_config(master, "snapshot", key, public)?;
    reload(master)
}

impl Baseline {
    fn capture(cluster: &Cluster) -> Result<Baseline, String> {
        let master = cluster.master();
        let read = |name: &str| fs::read(tls(master, name)).map_err(|error| error.to_string());
        let text = |name: &str| read(name).map(|read| String::from_utf8_lossy(&read).into_owned());
        let mut pod_states = pods::list(master)?;
        pod_states.retain(|pod_state| pod_state.node != master.name());
        Ok(Baseline {
            pod_states,
            processes: k3s_pids(&cluster.nodes[1..])?,
            overlay: master.try_overlay()?,
            objects: objects(master)?,
            cas: CA_FILES
                .iter()
                .map(|name| read(name))
                .collect::<Result<_, _>>()?,
            administrator: [text("client-admin.crt")?, text("client-admin.key")?],
            token: master
                .kubectl(&["create", "token", "default"])?
                .trim()
                .to_owned(),
        })
    }

    fn verify(&self, cluster: &Cluster) -> Result<String, String> {
        let master = cluster.master();
        let current = objects(master)?;
        if current != self.objects {
            return Err(format!("{current:?} were {:?}", self.objects));
        }
        for (name, before) in CA_FILES.iter().zip(&self.cas) {
            if fs::read(tls(master, name)).ok().as_ref() != Some(before) {
                return Err(format!("{name} has changed"));
            }
        }
        if master.try_overlay()? != self.overlay {
            return Err("the overlay addresses have changed".into());
        }
        self.old_certificate(master)?;
        self.old_token(master)?;
        Ok(format!(
            "{} objects; the old administrator certificate and pod token are accepted",
            current.len()
        ))
    }

    fn old_certificate(&self, master: &Node) -> Result<(), String> {
        let [certificate, key] = &self.administrator;
        let certificate = pods::write_file(master, "old.crt", certificate)?;
        let key = pods::write_file(master, "old.key", key)?;
        let flags = [
            "--kubeconfig=/dev/null".to_owned(),
            "--server=https://127.0.0.1:6443".to_owned(),
            format!("--certificate-authority={DATA}/server/tls/server-ca.crt"),
            format!("--client-certificate={certificate}"),
            format!("--client-key={key}"),
        ];
        let mut args: Vec<&str> = flags.iter().map(String::as_str).collect();
        args.extend(["get", "nodes"]);
        let result = master.kubectl(&args);
        for name in ["old.crt", "old.key"] {
            fs::remove_file(data_dir(master).join(name)).map_err(|error| error.to_string())?;
        }
        result.map(drop)
    }

    fn old_token(&self, master: &Node) -> Result<(), String> {
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
            "spec": { "token": self.token },
        });
        let file = pods::write_file(master, "review.json", &review.to_string())?;
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let output = master.kubectl(&["create", "--raw", path, "-f", &file]);
        fs::remove_file(data_dir(master).join("review.json")).map_err(|error| error.to_string())?;
        let output = output?;
        let review: Value = serde_json::from_str(&output).map_err(|error| error.to_string())?;
        ensure(review["status"]["authenticated"] == true, output)
    }
}

fn tls(master: &Node, name: &str) -> PathBuf {
    data_dir(master).join("server/tls").join(name)
}

/// Lists objects that only an operator changes.
fn objects(master: &Node) -> Result<Vec<Value>, String> {
    let list = get(master, "configmaps,services,serviceaccounts,pods")?;
    let items = elements(&list["items"]);
    let object = |item: &Value| {
        let metadata = &item["metadata"];
        json!([item["kind"], metadata["name"], metadata["uid"]])
    };
    Ok(items.map(object).collect())
}

fn move_master(
    cluster: &mut Cluster,
    home: &Arc<Home>,
    old: &mut Option<Node>,
) -> Result<String, String> {
    let path = cluster.lab.directory.join("move.age");
    let next = successor(cluster, home)?;
    let start = Instant::now();
    stop(&mut cluster.nodes[0])?;
    take_master_snapshot(cluster.master(), &path)?;
    restore_master(&next, &path, &[])?;
    let restored = start.elapsed().as_secs_f64();
    // The old node is left untouched in its home.
    *old = Some(std::mem::replace(&mut cluster.nodes[0], next));
    cluster.nodes[0].start();
    wait_for_state(cluster.master(), "ready");
    let took = start.elapsed().as_secs_f64();
    wait_for(|| ready_nodes(cluster.master()))?;
    Ok(format!(
        "restored {restored:.1} s after the stop began, ready after {took:.1} s"
    ))
}

/// Creates the master in its new home, from the old config with the storage path and addresses
/// replaced.
fn successor(cluster: &Cluster, home: &Arc<Home>) -> Result<Node, String> {
    let old = cluster.master();
    let spec = hepto_tests::NodeSpec {
        lines: old.spec.lines.clone(),
        ..cluster.lab.spec(4, old.name())
    };
    let mut text = fs::read_to_string(&old.config).map_err(|error| error.to_string())?;
    let path = |path: &Path| format!("{path:?}");
    let storages = [path(&old.spec.storage), path(&spec.storage)];
    let addresses =
        |spec: &hepto_tests::NodeSpec| spec.uplink.map(|address| format!("\"{address}/"));
    let pairs = addresses(&old.spec).into_iter().zip(addresses(&spec));
    for (from, to) in pairs.chain([storages.into()]) {
        ensure(text.contains(&from), format!("{from} is not in {text}"))?;
        text = text.replace(&from, &to);
    }
    let config = cluster.lab.directory.join("moved.toml");
    let node = cluster.lab.node_at(home, spec, config);
    fs::write(&node.config, text).map_err(|error| error.to_string())?;
    Ok(node)
}

fn check_agents_reconnect(cluster: &Cluster, before: &Baseline) -> Result<String, String> {
    let start = Instant::now();
    wait_for(|| cluster.check_nodes_ready())?;
    let took = start.elapsed().as_secs_f64();
    let processes = k3s_pids(&cluster.nodes[1..])?;
    if processes != before.processes {
        return Err(format!(
            "k3s was {:?} and is {processes:?}",
            before.processes
        ));
    }
    pods::check_unchanged(&before.pod_states, &pods::list(cluster.master())?)?;
    for pod_state in &before.pod_states {
        let output = pods::exec(cluster.master(), &pod_state.node, &["echo", "127.0.0.1"])?;
        if output.is_empty() {
            return Err(format!("no output from {}", pod_state.name));
        }
    }
    Ok(format!(
        "{} Ready nodes {took:.1} s later",
        cluster.nodes.len()
    ))
}

/// Checks that no node is cordoned. The stop before the move had cordoned the master.
fn schedulable(cluster: &Cluster) -> Result<String, String> {
    let nodes = get(cluster.master(), "nodes")?;
    let cordoned: Vec<&Value> = elements(&nodes["items"])
        .filter(|node| node["spec"]["unschedulable"] == true)
        .map(|node| &node["metadata"]["name"])
        .collect();
    if cordoned.is_empty() {
        Ok("no node is cordoned".to_owned())
    } else {
        Err(format!("cordoned nodes: {cordoned:?}"))
    }
}

/// Starts the old master, which has the same identity, keys and datastore as the new one.
fn start_old_master(cluster: &Cluster, old: &mut Node) -> Result<String, String> {
    let pod_states = pods::list(cluster.master())?;
    let before = k3s_pids(&cluster.nodes)?;
    let result = start_replaced_node(old)?;
    assert_undisturbed(cluster, &pod_states)?;
    let current = k3s_pids(&cluster.nodes)?;
    if current == before {
        Ok(result)
    } else {
        Err(format!("k3s was {before:?} and is {current:?}"))
    }
}

/// Starts a node that now runs on another machine, and checks that it exits for that reason.
pub fn start_replaced_node(old: &mut Node) -> Result<String, String> {
    let cgroup = format!("hepto-{}.old", old.spec.cluster);
    let home = old.home().clone();
    cgroups(&home, ENTER, &cgroup)?;
    let start = Instant::now();
    old.start();
    let status = old.wait_for_exit(TIMEOUT);
    let took = start.elapsed().as_secs_f64();
    cgroups(&home, LEAVE, &cgroup)?;
    if status.code() != Some(78) || !old.log().contains("E-MESH-MOVED") {
        return Err(format!("{status}\n{}", old.log()));
    }
    Ok(format!("`E-MESH-MOVED`, exited after {took:.1} s"))
}

/// Gives a home a private subtree of each cgroup hierarchy, as a separate machine would have. On a
/// shared kernel, two nodes with the same name would otherwise use the same cgroups.
const ENTER: &str = r#"for root in $roots; do
    [ -e "$root/cgroup.procs" ] && [ ! -L "$root" ] || continue
    mkdir "$root/$name" || exit 1
    for file in cpuset.cpus cpuset.mems; do
        [ ! -e "$root/$file" ] || cat "$root/$file" >"$root/$name/$file" || exit 1
    done
    mount --bind "$root/$name" "$root" || exit 1
done"#;
const LEAVE: &str = r#"for root in $roots; do
    [ -e "$root/cgroup.procs" ] && [ ! -L "$root" ] || continue
    umount "$root" || exit 1
    find "$root/$name" -depth -type d -delete || exit 1
done"#;

fn cgroups(home: &Home, script: &str, name: &str) -> Result<(), String> {
    let roots = "roots=/sys/fs/cgroup; [ -e $roots/cgroup.procs ] || roots=$(echo $roots/*)";
    let mut command = Command::new("sh");
    command.args(["-c", &format!("name={name}; {roots}; {script}")]);
    run(home, &mut command).map(drop)
}
