//! Expiring and expired certificates, with a real k3s. OpenSSL re-signs them with the cluster's
//! CAs, so that no clock has to change.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use hepto_tests::Node;

use crate::check::retry;
use crate::cluster::Cluster;
use crate::lifecycle::assert_undisturbed;
use crate::node::{data_dir, k3s_pids, run_cli};
use crate::report::Report;
use crate::{TIMEOUT, pods};

/// The CAs, relative to a master's `server/tls`.
const CAS: [&str; 5] = [
    "client-ca",
    "server-ca",
    "request-header-ca",
    "etcd/server-ca",
    "etcd/peer-ca",
];
const DAY: Duration = Duration::from_hours(24);

/// Runs all checks on a master and an agent.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars", "venus"]);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_for_ready_status();
    pods::start(&cluster, report);
    let [master, agent] = [&cluster.nodes[0], &cluster.nodes[1]];
    report.check(
        "status and kubeconfig report the dates that OpenSSL reads",
        || reported_dates(master),
    );
    for (node, role) in [(agent, "an agent"), (master, "the master")] {
        let what = format!("{role} with 30 days left renews at a reload: 0 pod restarts");
        report.check(&what, || check_renewal(&cluster, &[node], 30));
        let what =
            format!("{role} whose certificates have expired recovers by itself: 0 pod restarts");
        report.check(&what, || check_renewal(&cluster, &[node], -1));
    }
    cluster.stop(report);
}

/// Runs the checks for several masters. All nodes of `cluster` must be masters.
pub fn check_masters(cluster: &Cluster, report: &mut Report) {
    let masters: Vec<&Node> = cluster.nodes.iter().collect();
    report.check(
        "three masters with 30 days left renew one at a time: 0 pod restarts",
        || check_renewal(cluster, &masters, 30),
    );
    report.check(
        "three masters whose certificates have all expired recover by themselves: 0 pod restarts",
        || check_renewal(cluster, &masters, -1),
    );
}

/// Makes all leaf certificates of `nodes` expire in `days`, and waits until they are renewed. If
/// `days` is positive, the nodes are reloaded to skip the wait for the periodic check, and at most
/// one may be down at a time.
fn check_renewal(cluster: &Cluster, nodes: &[&Node], days: i32) -> Result<String, String> {
    let pod_states = pods::list(cluster.master())?;
    let before = k3s_pids(nodes.iter().copied())?;
    let tls = data_dir(cluster.master()).join("server/tls");
    let files: Vec<PathBuf> = nodes
        .iter()
        .flat_map(|node| leaf_certificates(&data_dir(node)))
        .collect();
    files.iter().try_for_each(|file| resign(file, &tls, days))?;
    let start = Instant::now();
    if days > 0 {
        nodes
            .iter()
            .try_for_each(|node| run_cli(node, &["reload"]).map(drop))?;
    }
    let mut renewed = BTreeSet::new();
    let (outcome, _) = retry(3 * TIMEOUT, || {
        let mut down = 0;
        for (node, before) in nodes.iter().zip(&before) {
            let k3s = node.status()?["k3s"].clone();
            let is_new = k3s["pid"] != *before;
            if is_new && k3s["ready"] == true {
                renewed.insert(node.name());
            }
            // A restarted master may fail a probe while the next one causes an election.
            let is_starting = is_new && !renewed.contains(node.name());
            down += usize::from(k3s["state"] == "restarting" || is_starting);
        }
        let restarted = renewed.len();
        if days > 0 && down > 1 {
            return Ok(Err(format!("{down} nodes are without k3s at once")));
        }
        if restarted == nodes.len() {
            Ok(Ok(()))
        } else {
            Err(format!("{restarted} have restarted\n{}", cluster.logs()))
        }
    })?;
    outcome?;
    let took = start.elapsed().as_secs_f64();
    let almost_a_year = (364 * DAY).as_secs().to_string();
    for file in &files {
        inspect(text(file), &["-checkend", &almost_a_year])
            .map_err(|_| format!("{} was not renewed", file.display()))?;
    }
    assert_undisturbed(cluster, &pod_states)?;
    for node in nodes {
        let problems = node.status()?["problems"].to_string();
        if problems.contains("K3S-CERT") || node.log().contains("k3s hung") {
            return Err(format!("{problems}\n{}", node.log()));
        }
    }
    Ok(format!("{} certificates, after {took:.0} s", files.len()))
}

fn reported_dates(master: &Node) -> Result<String, String> {
    let date = |file: &str| -> Result<String, String> {
        let line = inspect(file, &["-enddate", "-dateopt", "iso_8601"])?;
        let date = line.trim_start_matches("notAfter=").split(' ').next();
        Ok(date.unwrap_or_default().to_owned())
    };
    let k3s = master.status()?["k3s"].clone();
    let file = |key: &str| k3s[key]["file"].as_str().ok_or_else(|| k3s.to_string());
    let leaf = date(file("certificate")?)?;
    let ca = date(file("ca_certificate")?)?;
    let line = format!("certificates valid until {leaf}, CA until {ca}");
    let status = String::from_utf8_lossy(&master.cli(&["status"]).stdout).into_owned();
    let admin = date(text(&data_dir(master).join("server/tls/client-admin.crt")))?;
    let kubeconfig = run_cli(master, &["kubeconfig", "mars.example"])?;
    if status.contains(&line) && kubeconfig.contains(&admin) {
        Ok(format!("{line}; {kubeconfig}"))
    } else {
        Err(format!(
            "{line} and {admin} are not in {status} and {kubeconfig}"
        ))
    }
}

/// Lists every leaf certificate that k3s has written, independently of hepto-node's own list.
fn leaf_certificates(data: &Path) -> Vec<PathBuf> {
    let directories = [
        "agent",
        "server/tls",
        "server/tls/etcd",
        "server/tls/kube-controller-manager",
        "server/tls/kube-scheduler",
    ];
    let entries = directories
        .iter()
        .filter_map(|directory| fs::read_dir(data.join(directory)).ok());
    let is_leaf = |path: &PathBuf| {
        let name = text(path);
        name.ends_with(".crt") && !name.ends_with("-ca.crt") && !name.ends_with("-ca.nochain.crt")
    };
    let files = entries.flatten().flatten().map(|entry| entry.path());
    files.filter(is_leaf).collect()
}

/// Signs a certificate again, with the same subject, key and extensions, to expire in `days`.
fn resign(file: &Path, tls: &Path, days: i32) -> Result<(), String> {
    let issued = |ca: &&str| {
        let ca = tls.join(format!("{ca}.crt"));
        openssl(&["verify", "-no_check_time", "-CAfile", text(&ca), text(file)]).is_ok()
    };
    let ca = CAS.into_iter().find(issued);
    let ca = ca.ok_or_else(|| format!("no CA has issued {}", file.display()))?;
    let [certificate, key] = ["crt", "key"].map(|extension| tls.join(format!("{ca}.{extension}")));
    // OpenSSL signs a request, or a certificate that is self-signed.
    let own_key = file.with_extension("key");
    let request = file.with_extension("csr");
    let x509 = |input: &Path, options: &[&str]| {
        let common = ["x509", "-copy_extensions", "copy", "-in", text(input)];
        openssl(&[&common[..], options].concat())
    };
    x509(
        file,
        &["-x509toreq", "-key", text(&own_key), "-out", text(&request)],
    )?;
    let days = days.to_string();
    let signer = ["-CA", text(&certificate), "-CAkey", text(&key)];
    let signed = x509(&request, &[&["-req", "-days", &days], &signer[..]].concat())?;
    let chain = fs::read_to_string(&certificate).map_err(|error| error.to_string())?;
    fs::write(file, signed + &chain).map_err(|error| error.to_string())
}

fn inspect(certificate: &str, options: &[&str]) -> Result<String, String> {
    openssl(&[&["x509", "-noout", "-in", certificate], options].concat())
}

fn openssl(arguments: &[&str]) -> Result<String, String> {
    hepto_tests::stdout(Command::new("openssl").args(arguments))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the tests' paths are UTF-8")
}
