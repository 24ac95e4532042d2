//! Kubernetes' conformance suite, on three homes with the defaults of `create` and `join`.
//! `conformance_suite.py` runs the suite and reports its results.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Error, Result, ensure};

use crate::cluster::Cluster;
use crate::onboarding::{self, Options};
use crate::report::{RESULT_DIR_ENV, Report, selected_rows};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/cluster/conformance_suite.py"
);
/// Only guards against a hang: the suite's tests have their own timeouts.
pub const TIMEOUT: Duration = Duration::from_hours(12);

/// Runs the suite once for each row, which is a regular expression that selects tests by name.
pub fn check(report: &mut Report) {
    let output = PathBuf::from(env::var_os(RESULT_DIR_ENV).expect(RESULT_DIR_ENV));
    let mut cluster = Cluster::new(&[]);
    let homes = onboarding::homes(&cluster.lab);
    onboarding::create_and_join(&mut cluster, &homes, &Options::default()).expect("three nodes");
    cluster.wait_until_ready();
    for pattern in selected_rows(".") {
        let what = format!("the conformance tests that match `{pattern}` pass");
        report.step(&what, || run_suite(&cluster, &pattern));
        cluster.save_logs(&output.join("nodes"));
    }
    cluster.stop(report);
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
