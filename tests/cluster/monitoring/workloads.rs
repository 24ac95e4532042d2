//! An hour of ordinary work, beside five workloads that do not run. Only those cause messages.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, Webhook};

use super::{MINUTE, start_cluster};
use crate::apps::apply_manifest;
use crate::check::eventually;
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::report::Report;
use crate::terminal;

const PERIOD: Duration = Duration::from_secs(3600);
const DEADLINE: Duration = Duration::from_secs(900);

struct Fault {
    subject: &'static str,
    /// What its message must name.
    cause: &'static str,
    /// The arguments of kubectl that end it.
    repair: &'static str,
}

const FAULTS: [Fault; 5] = [
    Fault {
        subject: "memory/web",
        cause: "Insufficient memory",
        repair: "-n memory set resources deployment/web --requests=memory=1Mi",
    },
    Fault {
        subject: "quota/web",
        cause: "exceeded quota",
        repair: "-n quota scale deployment/web --replicas=0",
    },
    Fault {
        subject: "secret/web",
        cause: "secret \"keys\" not found",
        repair: "-n secret create secret generic keys",
    },
    Fault {
        subject: "cron/dump",
        cause: "has exited with Error",
        repair: r#"-n cron patch cronjob/dump --type=merge -p '{"spec":{"suspend":true}}'"#,
    },
    Fault {
        subject: "route.example",
        cause: "has no ready pod",
        repair: "-n route create deployment web --image=hepto.test/pod:1",
    },
];

/// One alert of a message.
struct Received {
    time: Instant,
    text: String,
}

pub fn check(report: &mut Report) {
    let cluster = start_cluster();
    let webhook = Webhook::start(&cluster.lab);
    let mut gitea = Gitea::install(cluster, "forge", "mars", "mars");
    prepare(&gitea, &webhook).expect("the cluster is prepared");
    let start = Instant::now();
    let applied = apply_manifest(gitea.master(), "faults.yaml", include_str!("faults.yaml"));
    applied.expect("the faults are applied");

    let mut repaired_at = None;
    let received = scope(|scope| {
        let recorder = scope.spawn(|| record(&webhook, start + PERIOD));
        report.check("an hour of rollouts, backups and moves", || {
            work(&gitea, start, &mut repaired_at).map_err(|error| format!("{error:#}"))
        });
        recorder.join().expect("the recorder")
    });
    for fault in &FAULTS {
        let what = format!("{} is one message, and its end another", fault.subject);
        report.check(&what, || {
            check_fault(fault, &received, start, repaired_at).map_err(|error| error.to_string())
        });
    }
    report.step("nothing else causes a message", || {
        for Received { text, .. } in &received {
            ensure!(
                FAULTS.iter().any(|fault| text.contains(fault.subject)),
                "{text}"
            );
        }
        Ok(())
    });
    gitea.cluster.stop(report);
}

fn kubectl(master: &Node, arguments: &str) -> Result<()> {
    terminal::run(master, &format!("hepto-node kubectl {arguments}")).map(drop)
}

fn prepare(gitea: &Gitea, webhook: &Webhook) -> Result<()> {
    let master = gitea.master();
    for namespace in ["shop", "memory", "quota", "secret", "cron", "route"] {
        kubectl(master, &format!("create namespace {namespace}"))?;
    }
    apply_manifest(master, "ordinary.yaml", include_str!("ordinary.yaml")).map_err(Error::msg)?;
    gitea.kubectl("create ingress gitea --rule=git.example/=gitea-http:3000")?;
    gitea.wait_for_backups(&[FILES, DATABASE])?;
    let command = format!("hepto-node notify add {} --yes --no-test", webhook.url);
    terminal::run(master, &command).map(drop)
}

fn record(webhook: &Webhook, end: Instant) -> Vec<Received> {
    let mut received = Vec::new();
    while Instant::now() < end {
        sleep(Duration::from_secs(1));
        for body in webhook.take() {
            let message = body["message"].as_str().unwrap_or_default();
            println!("{message}\n");
            received.extend(message.split("\n\n").map(|text| Received {
                time: Instant::now(),
                text: text.into(),
            }));
        }
    }
    received
}

/// Also repairs the faults, once their messages are due.
fn work(gitea: &Gitea, start: Instant, repaired_at: &mut Option<Instant>) -> Result<String> {
    let master = gitea.master();
    let mut rounds = 0;
    while start.elapsed() < PERIOD - 5 * MINUTE {
        if repaired_at.is_none() && start.elapsed() > DEADLINE {
            terminal::run(gitea.cluster.node("venus"), "hepto-node cluster status")?;
            *repaired_at = Some(Instant::now());
            FAULTS
                .iter()
                .try_for_each(|fault| kubectl(master, fault.repair))?;
        }
        let (target, replicas) = [("pluto", 0), ("mars", 3)][rounds % 2];
        kubectl(master, "-n shop rollout restart deployment/web")?;
        kubectl(
            master,
            "-n shop rollout status deployment/web --timeout=10m",
        )?;
        kubectl(
            master,
            &format!("-n shop scale deployment/web --replicas={replicas}"),
        )?;
        terminal::run(master, "hepto-node volume backup forge")?;
        terminal::run(master, &format!("hepto-node volume move forge {target}"))?;
        eventually(|| gitea.check())?;
        gitea.kubectl("rollout restart deployment/gitea")?;
        gitea.kubectl("rollout status deployment/gitea --timeout=10m")?;
        rounds += 1;
        sleep(4 * MINUTE);
    }
    Ok(format!("{rounds} rounds"))
}

fn check_fault(
    fault: &Fault,
    received: &[Received],
    start: Instant,
    repaired_at: Option<Instant>,
) -> Result<String> {
    let own: Vec<_> = received
        .iter()
        .filter(|message| message.text.contains(fault.subject))
        .collect();
    let texts: Vec<_> = own.iter().map(|message| &message.text).collect();
    ensure!(own.len() == 2, "{texts:?}");
    ensure!(
        texts[0].contains(fault.cause) && texts[1].starts_with("Resolved"),
        "{texts:?}"
    );
    let delay = own[0].time - start;
    let repaired_at = repaired_at.context("it was not repaired")?;
    ensure!(
        delay <= DEADLINE && own[1].time > repaired_at,
        "after {delay:?}"
    );
    let end = own[1].time - repaired_at;
    Ok(format!(
        "after {} s; {} s after the repair",
        delay.as_secs(),
        end.as_secs()
    ))
}
