//! The real Synapse, from its example, never issues a one-time key twice.

use std::env;

use anyhow::{Context, Error, Result, ensure};
use serde_json::json;

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::survival::application::CTR;
use crate::{pods, terminal};

/// A directory with `synapse.tar` and `postgresql.tar`.
pub const IMAGES_ENV: &str = "HEPTO_SYNAPSE_IMAGES";
const EXAMPLE: &str = include_str!("../../../examples/synapse.yaml");
const CLIENT: &str = include_str!("rewind/client.py");
const POSTGRES: &str = include_str!("rewind/postgres.sh");

pub fn synapse(cluster: &mut Cluster) -> Result<String> {
    let app = Application {
        cluster,
        namespace: "matrix",
    };
    let result = install(app).and_then(|()| restore_move_and_fail_over(app));
    let pods = app.kubectl("get pods --output=wide")?;
    app.kubectl("delete namespace matrix --ignore-not-found --wait=false")?;
    result.context(pods)?;
    Ok("the step ran after two restores and a failover, and not after a move".into())
}

fn restore_move_and_fail_over(app: Application) -> Result<()> {
    client(app, &["register"])?;
    client(app, &["upload", "first"])?;
    back_up(app, &["mars", "pluto"])?;
    let history = app.volume("history matrix/database")?;
    let snapshot = history[0]["snapshot"].as_str().context("no backup")?;
    check_claim(app, "first")?;
    // Synapse's pod does not mount the claim of the first restore.
    for target in ["matrix/database", "matrix --objects"] {
        app.volume(&format!("restore {target} --snapshot {snapshot} --yes"))?;
        check_used_key_is_deleted(app).context(target)?;
    }

    client(app, &["upload", "second"])?;
    app.volume("move matrix pluto --yes")?;
    back_up(app, &["mars", "venus"])?;
    check_claim(app, "second").context("move")?;
    app.volume("failover matrix --to mars --force --yes")?;
    check_used_key_is_deleted(app).context("failover")
}

fn install(app: Application) -> Result<()> {
    let images = env::var(IMAGES_ENV).context(IMAGES_ENV)?;
    for node in &app.cluster.nodes {
        for name in ["synapse", "postgresql"] {
            let import = format!("{CTR} images import - <{images:?}/{name}.tar >/dev/null");
            terminal::run(node, &import)?;
        }
    }
    let file = pods::write_file(app.cluster.master(), "synapse.yaml", &manifest()?);
    app.kubectl(&format!("apply --filename={}", file.map_err(Error::msg)?))?;
    app.kubectl("create secret generic database --from-literal=password=secret")?;
    app.kubectl("annotate namespace matrix hepto-node/backup-interval=1d")?;
    app.kubectl("rollout status deployment/synapse --timeout=5m")
        .map(drop)
}

/// Returns the example with the tests' images, and its claims on venus.
fn manifest() -> Result<String> {
    let image = |name: &str| {
        let found = EXAMPLE.split_whitespace().find(|word| word.contains(name));
        found.with_context(|| format!("the example has no image {name}"))
    };
    let postgresql = [
        "hepto.test/postgresql:1",
        &format!("args: {}", json!(["-ec", POSTGRES])),
        // The stop signal of the official image.
        "lifecycle: {preStop: {exec: {command: [bash, -c, kill -INT 1]}}}",
    ]
    .join("\n          ");
    let claim = "kind: PersistentVolumeClaim\nmetadata: {";
    let annotations = "annotations: {volume.kubernetes.io/selected-node: venus}, ";
    Ok(EXAMPLE
        .replace(image("/synapse:")?, "hepto.test/synapse:1")
        .replace(image("postgres:")?, &postgresql)
        .replace(": 999", ": 1000")
        .replace(claim, &format!("{claim}{annotations}")))
}

fn back_up(app: Application, nodes: &[&str]) -> Result<()> {
    let master = app.cluster.master();
    for name in ["matrix/data", "matrix/database"] {
        eventually(|| master.check_backups(name, nodes).map_err(Error::msg))?;
    }
    app.volume("backup matrix").map(drop)
}

fn client(app: Application, arguments: &[&str]) -> Result<String> {
    let exec = "exec --namespace matrix deployment/synapse --container synapse -- python -c";
    let mut command: Vec<&str> = exec.split(' ').collect();
    command.push(CLIENT);
    command.extend(arguments);
    app.cluster.master().kubectl(&command).map_err(Error::msg)
}

fn check_claim(app: Application, expected: &str) -> Result<()> {
    let key = client(app, &["claim"])?;
    ensure!(key.trim() == expected, "got {key:?}, not {expected:?}");
    Ok(())
}

fn check_used_key_is_deleted(app: Application) -> Result<()> {
    check_claim(app, "")?;
    // This shows that the backup had the key.
    let log = app.kubectl("logs deployment/synapse --container rewind")?;
    ensure!(log.contains("deleted one-time keys: 1"), "{log}");
    Ok(())
}
