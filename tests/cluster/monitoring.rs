//! Notifications, `cluster status` and `logs`, with Gitea on the only master.

pub mod operators;
pub mod workloads;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, Webhook, find_by};
use serde_json::Value;

use crate::check::{eventually, retry};
use crate::cluster::Cluster;
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::replication::homes::{self, Provisioner};
use crate::report::{ROWS_ENV, Report, selected_rows};
use crate::terminal;

const MINUTE: Duration = Duration::from_secs(60);

type Scenario = fn(&Gitea, &Webhook) -> Result<()>;

const ROWS: [(&str, &str, Scenario); 7] = [
    (
        "status",
        "every node shows Gitea, its site and the k3s versions",
        status,
    ),
    ("logs", "only the master reads another node's logs", logs),
    (
        "offline",
        "the master's outage is one message that names Gitea",
        offline,
    ),
    ("return", "its return is one message", reconnect),
    (
        "crash",
        "a crashing workload and its site are one message",
        crash,
    ),
    (
        "pause",
        "a pause of the master and a reload cause no message",
        pause,
    ),
    ("quiet", "no other message follows", |_, webhook| {
        expect_none(webhook, 4 * MINUTE)
    }),
];

const CRASHING: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: broken}
spec:
  selector: {matchLabels: {app: broken}}
  template:
    metadata: {labels: {app: broken}}
    spec:
      containers:
        - {name: main, image: 'hepto.test/pod:1', command: [/pod, no-such-command], readinessProbe: {tcpSocket: {port: 80}}}
";

/// Starts three homes that have nothing to report.
fn start_cluster() -> Cluster {
    let cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    // Volumes without a snapshot are a warning.
    cluster.master().run(&["snapshot", "now"]).success();
    cluster
}

/// Runs the selected rows, with the real delays.
pub fn check(report: &mut Report) {
    let cluster = start_cluster();
    let webhook = Webhook::start(&cluster.lab);
    let mut gitea = Gitea::install(cluster, "forge", "mars", "mars");
    report.step("`notify add` suggests a sender in another home", || {
        gitea.kubectl("create ingress gitea --rule=git.example/=gitea-http:3000")?;
        gitea.wait_for_backups(&[FILES, DATABASE])?;
        let command = format!("hepto-node notify add {}", webhook.url);
        terminal::try_run(gitea.master(), &command)?.require(0, &["Senders: mars, pluto"])?;
        expect_one(&webhook, MINUTE, &["Test message from mars"])
    });
    for row in selected_rows(&ROWS.map(|(name, ..)| name).join(",")) {
        let (_, what, run) = ROWS.iter().find(|(name, ..)| *name == row).expect(ROWS_ENV);
        report.step(what, || run(&gitea, &webhook));
    }
    gitea.cluster.stop(report);
}

fn expect_one(webhook: &Webhook, timeout: Duration, parts: &[&str]) -> Result<()> {
    let receive = || {
        Some(webhook.take())
            .filter(|bodies| !bodies.is_empty())
            .ok_or("no message".into())
    };
    let (bodies, _) = retry(timeout, receive).map_err(Error::msg)?;
    let message = bodies[0]["message"].as_str().context("no text")?;
    println!("{message}");
    ensure!(
        bodies.len() == 1 && parts.iter().all(|part| message.contains(part)),
        "{bodies:?}"
    );
    Ok(())
}

fn expect_none(webhook: &Webhook, period: Duration) -> Result<()> {
    sleep(period);
    let bodies = webhook.take();
    ensure!(bodies.is_empty(), "{bodies:?}");
    Ok(())
}

/// Checks that a node's view has Gitea, and the master in `state`.
fn check_view(node: &Node, state: &str) -> Result<()> {
    let status: Value = serde_json::from_str(&node.run(&["cluster", "status", "--json"]).stdout)?;
    let inventory = &status["inventory"];
    ensure!(
        find_by(&inventory["applications"], "namespace", "forge").is_some(),
        "{status}"
    );
    ensure!(
        find_by(&inventory["sites"], "host", "git.example").is_some(),
        "{status}"
    );
    for (name, state) in [("mars", state), ("pluto", "online"), ("venus", "online")] {
        let node = find_by(&status["nodes"], "name", name).context(name)?;
        let version = node["k3s_version"].as_str().unwrap_or_default();
        ensure!(
            node["state"] == state && version.starts_with("v1."),
            "{node}"
        );
    }
    Ok(())
}

fn status(gitea: &Gitea, _: &Webhook) -> Result<()> {
    for node in &gitea.cluster.nodes {
        eventually(|| check_view(node, "online"))?;
    }
    terminal::run(gitea.master(), "hepto-node cluster status").map(drop)
}

fn logs(gitea: &Gitea, _: &Webhook) -> Result<()> {
    let token = crate::node::agent_token(gitea.master()).map_err(Error::msg)?;
    for (option, expected) in [("--since=1h", "k3s is joining"), ("--k3s", "kubelet")] {
        let log = gitea
            .master()
            .run(&["logs", "venus", "--lines=5000", option]);
        ensure!(
            log.code == 0 && log.stdout.contains(expected),
            "{}",
            log.text
        );
        ensure!(
            !log.text.contains(token.trim()),
            "the log has the agent token"
        );
    }
    let denied = gitea.cluster.node("venus").run(&["logs", "mars"]);
    ensure!(
        denied.code != 0 && denied.stdout.is_empty(),
        "{}",
        denied.text
    );
    Ok(())
}

fn crash(gitea: &Gitea, webhook: &Webhook) -> Result<()> {
    gitea.apply(CRASHING)?;
    gitea.kubectl("expose deployment broken --port=80")?;
    gitea.kubectl("create ingress broken --rule=broken.example/=broken:80")?;
    let parts = [
        "W-WORKLOAD-CRASHING",
        "kubectl -n forge logs",
        "broken.example is down",
    ];
    expect_one(webhook, 20 * MINUTE, &parts)?;
    let view = terminal::try_run(gitea.cluster.node("venus"), "hepto-node cluster status")?;
    view.require(0, &parts).map(drop)
}

fn pause(gitea: &Gitea, webhook: &Webhook) -> Result<()> {
    terminal::run(gitea.cluster.node("pluto"), "hepto-node reload --wait")?;
    terminal::run(gitea.master(), "hepto-node pause --yes")?;
    let result = expect_none(webhook, 12 * MINUTE);
    terminal::run(gitea.master(), "hepto-node resume")?;
    eventually(|| gitea.check()).and(result)
}

fn offline(gitea: &Gitea, webhook: &Webhook) -> Result<()> {
    gitea.cluster.disconnect(gitea.master());
    expect_one(
        webhook,
        10 * MINUTE,
        &["mars is offline", "forge", "git.example", "takeover"],
    )?;
    let venus = gitea.cluster.node("venus");
    let start = Instant::now();
    check_view(venus, "offline")?;
    println!("cluster status took {:?}", start.elapsed());
    terminal::try_run(venus, "hepto-node cluster status --check")?
        .require(4, &[])
        .map(drop)
}

fn reconnect(gitea: &Gitea, webhook: &Webhook) -> Result<()> {
    gitea.cluster.reconnect(gitea.master());
    expect_one(webhook, 10 * MINUTE, &["mars is online again"])?;
    eventually(|| gitea.check())
}

/// Waits until one line of `cluster status` has all of these parts.
pub fn wait_for_problem(node: &Node, parts: &[&str]) -> Result<()> {
    let deadline = Instant::now() + 6 * MINUTE;
    loop {
        let status = node.run(&["cluster", "status", "--all"]).text;
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
        if status.lines().any(has_parts) {
            println!("{status}");
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "no {parts:?} in:\n{status}");
        sleep(Duration::from_secs(10));
    }
}
