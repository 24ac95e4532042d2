//! `hepto-node reload`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use hepto_base::process::Process;

use super::Target;
use crate::config;
use crate::control::{Answer, Ask, Client};
use crate::fault::Fault;
use crate::node::new_masters;
use crate::state::{MASTERS, Record};
use crate::status::{Problem, Status};
use crate::target;

/// Longer than the new program may take to check the config.
const CHECK: Duration = Duration::from_secs(90);
/// How long a node may take to be as before, when nothing else was said.
const USUAL: Duration = Duration::from_secs(60);
/// How long a node whose new program has ended may take to be back under the earlier one.
const GUARD: Duration = Duration::from_secs(20);
/// What a node says that is.
const PUT_BACK: &str = "W-RELOAD-BACK";
/// Between two looks at a node that comes up.
const PAUSE: Duration = Duration::from_millis(50);

/// What `reload` takes.
#[derive(Debug, Args)]
pub struct ReloadArgs {
    #[command(flatten)]
    pub target: Target,
    /// Wait until the other nodes are reached again and k3s is as ready as it was
    #[arg(long)]
    pub wait: bool,
    /// The longest time to wait, as 90s, 5m or 1h; without it a minute, and as long as a new k3s may take
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
}

/// Has the installed program take over, and waits for the node as it was before.
pub fn run(args: ReloadArgs) -> anyhow::Result<ExitCode> {
    let run_directory = target::resolve(&args.target)?;
    let mut client = run_directory.connect()?;
    let process = client.process()?;
    let before = Seen::by(&mut client)?;
    let record = Record::read(&run_directory.path);
    let masters = record.as_ref().and_then(|record| {
        let shared = config::shared(&record.config).ok()?;
        shared.settings.get(MASTERS).cloned()
    });
    if let (Some(record), Some(masters)) = (record, masters) {
        for follows in new_masters::consequences(&record, &masters) {
            eprintln!("{follows}");
        }
    }
    if let Err(why) = client.reload(CHECK)? {
        // With its code.
        anyhow::bail!("{why}");
    }
    if args.wait {
        let (version, took) = wait(&run_directory.path, &process, &before, args.timeout)?;
        let took = took.as_secs_f64();
        eprintln!(
            "{} is back after {took:.1} s, with hepto-node {version}",
            run_directory.name()
        );
    } else {
        // The kernel may close the old listener after this connection. A request that it still accepts fails once it is closed,
        // so the user's next command cannot meet it.
        if let Ok(mut client) = Client::connect(&run_directory.path) {
            let _ = client.ask(Ask::Peers);
        }
        eprintln!("{} is reloading", run_directory.name());
    }
    Ok(ExitCode::SUCCESS)
}

/// What there was before, and has to be again.
struct Seen {
    reached: BTreeSet<String>,
    /// Revoked nodes, which will not be reached again. Only [`Seen::after_reload`] fills this in.
    revoked: BTreeSet<String>,
    uplink: String,
    k3s_ready: bool,
    /// A k3s that is on its way into another's place.
    upgrade: Option<String>,
    /// What is wrong with k3s.
    wrong: Vec<Problem>,
    /// Whether the program from before stands by, for one that fails.
    on_trial: bool,
    /// That the program from before took the node back.
    put_back: Option<Problem>,
    version: String,
}

impl Seen {
    fn by(client: &mut Client) -> anyhow::Result<Seen> {
        let status = status(client)?;
        let Answer::Peers(peers) = client.ask(Ask::Peers)? else {
            anyhow::bail!("the node answers something else than its peers");
        };
        let reached = peers.into_iter().filter(|peer| peer.session);
        let problems = status.problems.iter();
        Ok(Seen {
            reached: reached.map(|peer| peer.name).collect(),
            revoked: BTreeSet::new(),
            k3s_ready: status.k3s.as_ref().is_some_and(|k3s| k3s.ready),
            upgrade: status.k3s.and_then(|k3s| k3s.upgrade),
            wrong: problems
                .filter(|problem| problem.code.contains("-K3S-"))
                .cloned()
                .collect(),
            on_trial: status.on_trial,
            put_back: status
                .problems
                .into_iter()
                .find(|problem| problem.code == PUT_BACK),
            uplink: status.network.uplink.state,
            version: status.version,
        })
    }

    /// The state after the reload. The new program may enforce a revocation that the earlier one did not know.
    fn after_reload(run_directory: &Path) -> anyhow::Result<Seen> {
        let mut client = Client::connect(run_directory)?;
        let mut seen = Seen::by(&mut client)?;
        // After a rollback to a release without revocations, this request fails.
        if let Ok(Answer::Nodes(standing)) = client.ask(Ask::Nodes) {
            let revoked = standing.list.shut_out.into_iter();
            seen.revoked = revoked.map(|node| node.name).collect();
        }
        Ok(seen)
    }

    /// What of `self` is not there yet, in words.
    fn missing(&self, now: &Seen) -> Option<String> {
        let unreached: Vec<&str> = self
            .reached
            .difference(&now.reached)
            .filter(|name| !now.revoked.contains(*name))
            .map(String::as_str)
            .collect();
        if self.uplink == "up" && now.uplink != "up" {
            return Some(format!("the uplink is {}", now.uplink));
        }
        if !unreached.is_empty() {
            return Some(format!("not reached again: {}", unreached.join(", ")));
        }
        if let Some(name) = &now.upgrade {
            return Some(format!("{name} is not ready yet"));
        }
        if self.k3s_ready && !now.k3s_ready {
            return Some("k3s is not ready again".to_owned());
        }
        now.on_trial
            .then(|| "the new program has yet to prove itself".to_owned())
    }

    /// What is wrong with k3s `now`, and was not: an error before any warning.
    fn new_problem<'a>(&self, now: &'a Seen) -> Option<&'a Problem> {
        let new = now.wrong.iter();
        new.filter(|problem| !self.wrong.contains(problem))
            .min_by_key(|problem| !problem.code.starts_with("E-"))
    }
}

/// A problem as the operator reads it.
fn text(Problem { code, what, fix }: &Problem) -> String {
    let fix = fix.as_ref().map(|fix| format!("\n  fix: {fix}"));
    format!("[{code}] {what}{}", fix.unwrap_or_default())
}

/// The node is not as before in time: what is missing, and why if k3s says so.
fn slow(took: Duration, missing: Option<String>, why: Option<&Problem>) -> Fault {
    let mut missing = missing.unwrap_or_else(|| "it does not answer".into());
    if let Some(problem) = why {
        missing = format!("{missing}; {}", problem.what);
    }
    let seconds = took.as_secs();
    let what = format!("the node is not as before after {seconds} s: {missing}");
    Fault::new("E-RELOAD-SLOW", what)
        .fix("see hepto-node status and the node's log; it goes on trying")
}

fn status(client: &mut Client) -> anyhow::Result<Status> {
    match client.ask(Ask::Status)? {
        Answer::Status(status) => Ok(*status),
        answer => anyhow::bail!("the node answers something else than its status: {answer:?}"),
    }
}

/// Waits until all of `before` is there again; the new program's version, and the time that it took.
fn wait(
    run_directory: &Path,
    process: &Process,
    before: &Seen,
    limit: Option<Duration>,
) -> anyhow::Result<(String, Duration)> {
    let start = Instant::now();
    let mut since = start;
    let mut ended = None;
    loop {
        let now = Seen::after_reload(run_directory);
        // First of all: the program from before may run the node again already, as if nothing had been.
        if process.has_ended().context("the node's process")? {
            match &now {
                Ok(now) => return Err(failed(now.put_back.as_ref()).into()),
                Err(_) if ended.get_or_insert_with(Instant::now).elapsed() >= GUARD => {
                    return Err(failed(None).into());
                }
                Err(_) => {}
            }
        }
        let missing = match &now {
            Ok(now) => match before.missing(now) {
                // All is there; what the reload was to change may still have failed. A warning tells how k3s fares, which
                // was no better before.
                None => match before.new_problem(now) {
                    Some(wrong) if wrong.code.starts_with("E-") => anyhow::bail!(text(wrong)),
                    _ => return Ok((now.version.clone(), start.elapsed())),
                },
                missing => missing,
            },
            Err(_) => None,
        };
        // The node itself bounds how long a new k3s may take.
        if limit.is_none() && now.as_ref().is_ok_and(|now| now.upgrade.is_some()) {
            since = Instant::now();
        }
        if since.elapsed() >= limit.unwrap_or(USUAL) {
            let why = now.as_ref().ok().and_then(|now| before.new_problem(now));
            return Err(slow(start.elapsed(), missing, why).into());
        }
        sleep(PAUSE);
    }
}

/// The new program ended, and perhaps the one from before took the node back.
fn failed(put_back: Option<&Problem>) -> Fault {
    match put_back {
        Some(problem) => {
            let fault = Fault::new("E-RELOAD-FAILED", problem.what.clone());
            fault.fix(problem.fix.clone().unwrap_or_default())
        }
        None => Fault::new(
            "E-RELOAD-FAILED",
            "the node's process ended when the new program took over; k3s and its pods run on",
        )
        .fix("read its log for the reason; start the node again, and it takes them over"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(reached: &[&str], uplink: &str, k3s_ready: bool) -> Seen {
        Seen {
            reached: reached.iter().map(ToString::to_string).collect(),
            revoked: BTreeSet::new(),
            uplink: uplink.into(),
            k3s_ready,
            upgrade: None,
            wrong: Vec::new(),
            on_trial: false,
            put_back: None,
            version: "0.1.0".into(),
        }
    }

    #[test]
    fn what_was_there_has_to_be_again_and_no_more() {
        let before = seen(&["mars", "venus"], "up", true);
        let missing = |now: &Seen| before.missing(now).unwrap_or_default();
        assert_eq!(missing(&seen(&["mars", "pluto", "venus"], "up", true)), "");
        assert_eq!(
            missing(&seen(&["mars"], "up", true)),
            "not reached again: venus"
        );
        assert_eq!(
            missing(&seen(&["mars", "venus"], "down", true)),
            "the uplink is down"
        );
        assert_eq!(
            missing(&seen(&["mars", "venus"], "up", false)),
            "k3s is not ready again"
        );
        let trying = Seen {
            upgrade: Some("v2".into()),
            ..seen(&["mars", "venus"], "up", true)
        };
        assert_eq!(missing(&trying), "v2 is not ready yet");
        let mesh_only = seen(&[], "waiting", false);
        assert_eq!(mesh_only.missing(&seen(&[], "waiting", false)), None);
    }

    #[test]
    fn revoked_node_is_not_waited_for() {
        let before = seen(&["mars", "venus"], "up", true);
        let now = Seen {
            revoked: BTreeSet::from(["venus".to_owned()]),
            ..seen(&[], "up", true)
        };
        assert_eq!(
            before.missing(&now).as_deref(),
            Some("not reached again: mars")
        );
    }

    #[test]
    fn a_k3s_that_does_not_come_back_is_spoken_of_in_its_own_words() {
        let problem = |what: &str| Problem {
            code: "W-K3S-BACKOFF".into(),
            what: what.into(),
            fix: None,
        };
        let with = |wrong: &[Problem]| Seen {
            wrong: wrong.to_vec(),
            ..seen(&[], "up", false)
        };
        let (old, new) = (problem("slow"), problem("k3s ended: no such flag"));
        let before = with(std::slice::from_ref(&old));
        let now = with(&[old, new.clone()]);
        assert_eq!(before.new_problem(&now), Some(&new));
        assert_eq!(before.new_problem(&before), None);
        let said = slow(
            Duration::from_secs(61),
            Some("k3s is not ready again".into()),
            Some(&new),
        );
        assert!(
            said.to_string()
                .contains("after 61 s: k3s is not ready again; k3s ended: no such flag"),
            "{said}"
        );
    }
}
