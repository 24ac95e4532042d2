//! The database under test, and a client that records its confirmed commits.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, directory};

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::objects;
use crate::replication::homes;
use crate::terminal::{self, Transcript};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/cluster/postgresql/database.sh"
);

pub struct Database<'a> {
    pub cluster: &'a mut Cluster,
    /// The master on which commands and the client run.
    pub client: String,
    /// Until it has started.
    spare: Option<Node>,
}

/// Returns the seconds since the Unix epoch.
pub fn now() -> f64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .expect("a time after 1970")
        .as_secs_f64()
}

impl<'a> Database<'a> {
    pub fn install(cluster: &'a mut Cluster, spare: Option<Node>) -> Result<Database<'a>> {
        let client = cluster.master().name().to_owned();
        let database = Database {
            cluster,
            client,
            spare,
        };
        fs::write(directory().join("confirmed"), "")?;
        for action in [
            "operator",
            "deploy",
            "healthy 3",
            "sql 'CREATE TABLE rows (id bigint)'",
        ] {
            database.script(action)?;
        }
        Ok(database)
    }

    pub fn master(&self) -> &Node {
        self.cluster.node(&self.client)
    }

    pub fn script(&self, action: &str) -> Result<String> {
        terminal::run(self.master(), &format!("bash {SCRIPT:?} {action}"))
    }

    pub fn try_run(&self, arguments: &str) -> Result<Transcript> {
        terminal::try_run(self.master(), &format!("hepto-node {arguments}"))
    }

    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        objects::kubectl(self.master(), &format!("--namespace database {arguments}"))
            .map_err(Error::msg)
    }

    pub fn back_up(&self) -> Result<()> {
        eventually(|| self.try_run("volume backup database")?.require(0, &[])).map(drop)
    }

    /// Returns the node of an instance with this role.
    pub fn node_of(&self, role: &str) -> Result<String> {
        self.kubectl(&format!("get pods --selector=cnpg.io/instanceRole={role} --output=jsonpath={{.items[0].spec.nodeName}}"))
    }

    pub fn primary(&self) -> Result<String> {
        self.kubectl("get cluster db --output=jsonpath={.status.currentPrimary}")
    }

    /// Starts the agent in the fourth home, unless it runs already.
    pub fn add_spare(&mut self) {
        if let Some(mut node) = self.spare.take() {
            node.start();
            homes::wait_for_node(self.master(), &node);
            self.cluster.nodes.push(node);
        }
    }

    /// Returns the nodes of the instances, with the name of each.
    pub fn instances(&self) -> Result<BTreeMap<String, String>> {
        let columns = "--no-headers --output=custom-columns=:spec.nodeName,:metadata.name";
        let text = self.kubectl(&format!(
            "get pods --selector=cnpg.io/podRole=instance {columns}"
        ))?;
        let rows = text.lines().filter_map(|line| line.split_once(' '));
        Ok(rows
            .map(|(node, name)| (node.into(), name.trim().into()))
            .collect())
    }

    /// Moves the client out of the home of `node`.
    pub fn avoid(&mut self, node: &str) {
        let other = self.cluster.nodes.iter().find(|other| other.name() != node);
        self.client = other.expect("several nodes").name().to_owned();
    }

    /// Runs `action` while the client writes.
    pub fn under_writes<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let marker = directory().join("writing");
        fs::write(&marker, "")?;
        thread::scope(|scope| {
            let writer = scope.spawn(|| self.script("write"));
            let result = self.wait_for_commit(now()).and_then(|_| action());
            fs::remove_file(&marker)?;
            writer.join().expect("the client does not panic")?;
            result
        })
    }

    /// Returns when the first commit was confirmed that began after `time`.
    pub fn wait_for_commit(&self, time: f64) -> Result<f64> {
        eventually(|| {
            let commits = commits()?.into_iter();
            let mut later = commits.filter(|commit| commit.started_at > time);
            Ok(later.next().context("no commit is confirmed")?.confirmed_at)
        })
    }

    /// Waits for this many instances, and compares them with each other and with the confirmed commits.
    pub fn verify(&self, instances: usize) -> Result<String> {
        self.script(&format!("healthy {instances}"))?;
        let text = self.script("verify")?;
        ensure!(
            text.contains(&format!("each of {instances} instances")),
            "{text}"
        );
        Ok(text)
    }
}

struct Commit {
    started_at: f64,
    confirmed_at: f64,
}

fn commits() -> Result<Vec<Commit>> {
    let text = fs::read_to_string(directory().join("confirmed"))?;
    let commits = text.lines().filter_map(|line| {
        let (id, time) = line.split_once(' ')?;
        Some(Commit {
            started_at: id.parse::<f64>().ok()? / 1e6,
            confirmed_at: time.parse().ok()?,
        })
    });
    Ok(commits.collect())
}

/// Returns the longest time without a confirmed commit since `start`.
pub fn longest_gap(start: f64) -> Result<Duration> {
    let times: Vec<_> = commits()?
        .iter()
        .map(|commit| commit.confirmed_at)
        .collect();
    let gaps = times.windows(2).filter(|pair| pair[0] > start);
    Ok(Duration::from_secs_f64(
        gaps.map(|pair| pair[1] - pair[0]).fold(0.0, f64::max),
    ))
}

/// Forgets the commits that a restore of a backup from `time` gives up.
pub fn forget_commits_after(time: f64) -> Result<()> {
    let path = directory().join("confirmed");
    let text = fs::read_to_string(&path)?;
    let kept = text
        .lines()
        .zip(commits()?)
        .filter(|(_, commit)| commit.confirmed_at < time);
    let kept: String = kept.map(|(line, _)| format!("{line}\n")).collect();
    Ok(fs::write(path, kept)?)
}
