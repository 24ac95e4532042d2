//! `hepto-node status` and `hepto-node peers`.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::bail;
use clap::Args;

use super::{Target, print};
use crate::control::{Answer, Ask};
use crate::fault::Exit;
use crate::status::{LimitsStatus, Status, peers_text};
use crate::target;

/// How often `status --watch` looks.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// What `status` takes.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Exit with 3 when the node is not ready, and with 4 when it does not reach a node that runs
    #[arg(long)]
    pub check: bool,
    /// Repeat it every second until Ctrl-C; off a terminal, only when it changes
    #[arg(long, conflicts_with_all = ["json", "check"])]
    pub watch: bool,
}

/// What `peers` takes.
#[derive(Debug, Args)]
pub struct PeersArgs {
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Prints what the node is doing.
pub fn status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    if args.watch {
        return watch(&args.target);
    }
    let Answer::Status(status) = ask(&args.target, Ask::Status)? else {
        bail!("the node answered another question")
    };
    let text = match args.json {
        true => serde_json::to_string_pretty(&status)? + "\n",
        false => status.text(),
    };
    print(text.as_bytes())?;
    Ok(match args.check {
        true if !status.ready => Exit::NotReady.into(),
        true if status.misses_nodes() => Exit::Unreached.into(),
        _ => ExitCode::SUCCESS,
    })
}

/// Prints the report anew, until it is interrupted or nobody reads it. A node that stops may come back.
fn watch(target: &Target) -> anyhow::Result<ExitCode> {
    // A name that no node has is told at once.
    target::resolve(target)?;
    let is_terminal = io::stdout().is_terminal();
    let mut shown = String::new();
    loop {
        let (text, lasting) = match ask(target, Ask::Status) {
            Ok(Answer::Status(status)) => (status.text(), lasting(*status)?),
            Ok(_) => bail!("the node answered another question"),
            Err(error) => (format!("{error}\n"), error.to_string()),
        };
        let told = match is_terminal {
            true => screen(&text),
            false if lasting != shown => format!("{text}\n"),
            false => String::new(),
        };
        let written = io::stdout().write_all(told.as_bytes());
        match written.and_then(|()| io::stdout().flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(ExitCode::SUCCESS);
            }
            written => written?,
        }
        shown = lasting;
        thread::sleep(WATCH_EVERY);
    }
}

/// Home, the text with each line cleared behind itself, then everything below cleared: no flicker.
fn screen(text: &str) -> String {
    format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
}

/// The report without what changes by itself: times, counts, and the figures in its sentences.
fn lasting(mut status: Status) -> anyhow::Result<String> {
    let wordy = |text: &mut String| text.retain(|sign| !sign.is_ascii_digit());
    status.uptime_s = 0;
    status.mesh.refused.clear();
    let unreached = status.mesh.unreached.iter_mut();
    unreached.for_each(|node| node.for_s = 0);
    status.limits = LimitsStatus::default();
    status.history.clear();
    if let Some(k3s) = &mut status.k3s {
        (k3s.since_s, k3s.download) = (0, None);
        k3s.detail.iter_mut().for_each(wordy);
    }
    if let Some(snapshot) = &mut status.snapshot {
        (snapshot.age_s, snapshot.next_in_s, snapshot.strangers) = (None, None, 0);
        snapshot.doing.iter_mut().for_each(wordy);
    }
    let problems = status.problems.iter_mut();
    problems.for_each(|problem| wordy(&mut problem.what));
    Ok(serde_json::to_string(&status)?)
}

/// Prints the other nodes.
pub fn peers(args: PeersArgs) -> anyhow::Result<ExitCode> {
    let Answer::Peers(peers) = ask(&args.target, Ask::Peers)? else {
        bail!("the node answered another question")
    };
    let text = match args.json {
        true => serde_json::to_string_pretty(&peers)? + "\n",
        false if peers.is_empty() => {
            "no other node is known yet; `hepto-node status` says whether an anchor answers\n"
                .to_owned()
        }
        false => peers_text(&peers),
    };
    print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Sends a request that is safe to repeat. A reload closes the open connections: the request is then sent to the new program.
pub(super) fn ask(target: &Target, ask: Ask) -> anyhow::Result<Answer> {
    let node = target::resolve(target)?;
    let mut client = node.connect()?;
    let result = client.ask(ask.clone());
    if result.is_err() && client.wait_end(Duration::from_millis(1)) {
        return node.connect()?.ask(ask);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::sample;

    #[test]
    fn what_changes_by_itself_is_no_news() {
        let later = || {
            let mut status = sample();
            status.uptime_s += 1;
            status.limits.memory_bytes.used = Some(1 << 30);
            status.limits.cpu_used_us = Some(1);
            status.mesh.unreached[0].for_s += 1;
            let snapshot = status.snapshot.as_mut().expect("it has a part in them");
            (snapshot.age_s, snapshot.next_in_s) = (Some(7_301), Some(14_299));
            status
        };
        let told = |status: Status| lasting(status).expect("JSON");
        assert_eq!(told(later()), told(sample()));
        let counting = |figure: &str| {
            let mut status = later();
            let k3s = status.k3s.as_mut().expect("it runs");
            k3s.detail = Some(format!("started again in {figure} s"));
            status
        };
        assert_eq!(told(counting("9")), told(counting("10")));
        assert_ne!(told(counting("9")), told(sample()));
        let mut reached = later();
        reached.mesh.reachable += 1;
        assert_ne!(told(reached), told(sample()));
    }
}
