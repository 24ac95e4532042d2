//! Kubernetes' conformance suite, on three homes with the defaults of `create` and `join`.
//! `conformance_suite.py` runs the suite and reports its results.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::DNS_ROOTS;
use serde_json::json;

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::node::data_dir;
use crate::onboarding::{self, Options};
use crate::pods::DATA;
use crate::process::Daemon;
use crate::report::{RESULT_DIR_ENV, Report, selected_rows};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/cluster/conformance_suite.py"
);
const REGISTRY: &str = "registry.k8s.io";
const PULLED_IMAGE: &str = "e2e-test-images/kitten";
/// Only guards against a hang: the suite's tests have their own timeouts.
pub const TIMEOUT: Duration = Duration::from_hours(12);

/// Runs the suite once for each row, which is a regular expression that selects tests by name.
pub fn check(report: &mut Report) {
    let output = PathBuf::from(env::var_os(RESULT_DIR_ENV).expect(RESULT_DIR_ENV));
    let mut cluster = Cluster::new(&[]);
    let homes = onboarding::homes(&cluster.lab);
    onboarding::create_and_join(&mut cluster, &homes, &Options::default()).expect("three nodes");
    cluster.wait_until_ready();
    let _registry = serve_registry(&cluster).expect("a registry");
    for pattern in selected_rows(".") {
        let what = format!("the conformance tests that match `{pattern}` pass");
        report.step(&what, || run_suite(&cluster, &pattern));
        cluster.save_logs(&output.join("nodes"));
    }
    cluster.stop(report);
}

/// Stands in for the suite's registry, from which one test pulls although the nodes have the image.
fn serve_registry(cluster: &Cluster) -> Result<Daemon> {
    let address = format!("{}:5000", DNS_ROOTS[0]);
    let directory = cluster.lab.directory.join("registry");
    let config = json!({
        "version": "0.1",
        "storage": { "filesystem": { "rootdirectory": directory } },
        "http": { "addr": address },
    });
    let registry = Daemon::start(
        cluster.lab.internet.space(),
        Command::new("docker-registry").arg("serve"),
        &directory.with_extension("yaml"),
        &config.to_string(),
    );
    let program = format!("{DATA}/data/current/bin/ctr");
    let ctr = |arguments: &[&str]| {
        let command = [&[program.as_str(), "images"], arguments].concat();
        cluster.master().exec(&command).map_err(Error::msg)
    };
    let images = ctr(&["list", "--quiet"])?;
    let prefix = format!("{REGISTRY}/{PULLED_IMAGE}:");
    let image = images.lines().find(|image| image.starts_with(&prefix));
    let image = image.with_context(|| format!("the conformance images lack {prefix}…"))?;
    let copy = image.replacen(REGISTRY, &address, 1);
    eventually(|| ctr(&["push", "--local", "--plain-http", &copy, image]))?;
    for node in &cluster.nodes {
        // containerd reads this at every pull.
        let hosts = data_dir(node).join("agent/etc/containerd/certs.d");
        fs::create_dir_all(hosts.join(REGISTRY))?;
        let text = format!("server = \"http://{address}\"\n");
        fs::write(hosts.join(REGISTRY).join("hosts.toml"), text)?;
    }
    Ok(registry)
}

/// The suite reaches the API server as a local administrator does, in the master's network namespace.
fn run_suite(cluster: &Cluster, pattern: &str) -> Result<()> {
    let master = cluster.master();
    let kubeconfig = master.kubectl(&["config", "view", "--raw"]);
    let path = cluster.lab.directory.join("kubeconfig");
    fs::write(&path, kubeconfig.map_err(Error::msg)?)?;
    let mut python = Command::new("python3");
    python.args(["-B", SCRIPT, pattern]).env("KUBECONFIG", path);
    let status = master.space().spawn(&mut python)?.wait()?;
    ensure!(status.success(), "see the suite's report");
    Ok(())
}
