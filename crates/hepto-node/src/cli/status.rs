//! `hepto-node status` and `hepto-node peers`.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Args;
use hepto_base::Seconds;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target, request_with_retry};
use hepto_control::terminal::{ReportArgs, print, print_report};
use hepto_diagnostic::{Code, Diagnostic, Exit, Text};
use hepto_setup::start_errors::start_errors;
use hepto_status::{LimitsStatus, Status, StatusClient, peers_text};

/// Refresh interval of `status --watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// List every volume and problem, instead of grouping problems by cause
    #[arg(long)]
    pub all: bool,
    /// Exit with 3 if the node is not ready, and with 4 if it cannot reach a running node
    #[arg(long)]
    pub check: bool,
    /// With --check, also exit with 5 if there is any other problem, or a volume is not protected
    #[arg(long, requires = "check")]
    pub strict: bool,
    /// Refresh every second until Ctrl-C; if the output is not a terminal, print only on changes
    #[arg(long, conflicts_with_all = ["json", "check", "strict"])]
    pub watch: bool,
}

/// Prints the node's status.
pub fn status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let format = if args.all {
        Status::full_text
    } else {
        Status::text
    };
    if args.watch {
        return watch(&args.target, format);
    }
    let status = request_with_retry(&args.target, Client::status)
        .inspect_err(|error| explain_stopped_node(&args.target, error))?;
    print_report(args.json, &status, || format(&status))?;
    if args.check
        && let Some(failure) = check(&status, args.strict)
    {
        return Ok(failure.into());
    }
    Ok(ExitCode::SUCCESS)
}

/// A node that cannot start has no status in which to report why.
fn explain_stopped_node(target: &Target, error: &anyhow::Error) {
    let is_stopped = error.downcast_ref().map(Diagnostic::exit) == Some(Exit::NotReady);
    if is_stopped && rustix::process::geteuid().is_root() {
        for cause in start_errors(target) {
            eprintln!("error: {cause}");
        }
    }
}

/// Returns the exit code of a failed `--check`.
fn check(status: &Status, is_strict: bool) -> Option<Exit> {
    if !status.ready {
        Some(Exit::NotReady)
    } else if status.has_connectivity_problem() {
        Some(Exit::Unreached)
    } else {
        (is_strict && has_problem(status)).then_some(Exit::Problem)
    }
}

/// Hints may be permanent, so they do not count, except that of a volume without a backup node.
fn has_problem(status: &Status) -> bool {
    let mut codes = status.problems.iter().map(Diagnostic::code);
    let mut volumes = status.volumes.iter().flat_map(|status| &status.volumes);
    // A backup node lists a late backup without a problem. A former one lists no backups.
    codes.any(|code| !code.is_hint() || code == Code::W_VOLUME_NO_SPACE)
        || volumes.any(|volume| volume.lacks_protection() && !volume.backups.is_empty())
}

/// Reprints the status until interrupted or stdout is closed. Continues if the node stops, since it
/// may come back.
fn watch(target: &Target, format: fn(&Status) -> String) -> anyhow::Result<ExitCode> {
    // Fail immediately if the node does not exist.
    node_selection::resolve(target)?;
    let is_terminal = io::stdout().is_terminal();
    let mut previous = String::new();
    loop {
        let (text, stable) = match request_with_retry(target, Client::status) {
            Ok(status) => (format(&status), stable_fields(status)?),
            Err(error) => (format!("{error}\n"), error.to_string()),
        };
        let output = match is_terminal {
            true => redraw(&text),
            false if stable != previous => format!("{text}\n"),
            false => String::new(),
        };
        let written = io::stdout().write_all(output.as_bytes());
        match written.and_then(|()| io::stdout().flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(ExitCode::SUCCESS);
            }
            written => written?,
        }
        previous = stable;
        thread::sleep(WATCH_INTERVAL);
    }
}

/// Redraws the screen without flicker: moves the cursor home, then clears the rest of each line and
/// everything below the text.
fn redraw(text: &str) -> String {
    format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
}

/// Serializes the status without the values that change constantly: times, counters and the numbers
/// in messages.
fn stable_fields(mut status: Status) -> anyhow::Result<String> {
    let strip_digits = |text: &mut String| text.retain(|c| !c.is_ascii_digit());
    status.uptime_s = Seconds(0);
    status.mesh.refused.clear();
    let unreached = status.mesh.unreached.iter_mut();
    unreached.for_each(|node| node.for_s = Seconds(0));
    status.limits = LimitsStatus::default();
    status.history.clear();
    if let Some(k3s) = &mut status.k3s {
        k3s.since_s = Seconds(0);
        k3s.download = None;
        k3s.detail.iter_mut().for_each(strip_digits);
    }
    if let Some(snapshot) = &mut status.master_snapshot {
        snapshot.age_s = None;
        snapshot.next_in_s = None;
        snapshot.rejected_connections = 0;
        snapshot.doing.iter_mut().for_each(strip_digits);
    }
    for problem in &mut status.problems {
        let mut message = problem.message();
        strip_digits(&mut message);
        *problem = problem.clone().with_message(Text::verbatim(message));
    }
    Ok(serde_json::to_string(&status)?)
}

/// Prints the list of peers.
pub fn peers(args: ReportArgs) -> anyhow::Result<ExitCode> {
    let peers = request_with_retry(&args.target, Client::peers)?;
    if peers.is_empty() && !args.json {
        print(
            b"no other node is known yet; `hepto-node status` shows whether an anchor responds\n",
        )?;
    } else {
        print_report(args.json, &peers, || peers_text(&peers))?;
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::diagnostic;
    use hepto_status::testing::{sample, sample_volumes};

    use super::*;

    #[test]
    fn only_strict_check_fails_on_problems_and_unprotected_volumes() {
        let no_space = diagnostic!(W_VOLUME_NO_SPACE, volumes = "blog/data");
        let down = diagnostic!(W_NET_PARENT_DOWN, interface = "eth0");
        for (problems, volumes, expected) in [
            (vec![], None, None),
            (vec![diagnostic!(W_NODE_DRAINED)], None, None),
            (vec![no_space], None, Some(Exit::Problem)),
            (vec![down], None, Some(Exit::Problem)),
            (vec![], Some(sample_volumes()), Some(Exit::Problem)),
        ] {
            let mut status = Status {
                ready: true,
                problems,
                volumes,
                ..sample()
            };
            assert_eq!(check(&status, false), None);
            assert_eq!(check(&status, true), expected, "{:?}", status.problems);
            status.ready = false;
            assert_eq!(check(&status, true), Some(Exit::NotReady));
        }
    }

    #[test]
    fn watch_ignores_timers_and_counters() {
        let later = || {
            let mut status = sample();
            status.uptime_s.0 += 1;
            status.limits.memory_bytes.used = Some(1 << 30);
            status.limits.cpu_used_us = Some(1);
            status.mesh.unreached[0].for_s.0 += 1;
            let snapshot = status
                .master_snapshot
                .as_mut()
                .expect("sample has snapshots");
            snapshot.age_s = Some(Seconds(7_301));
            snapshot.next_in_s = Some(Seconds(14_299));
            status
        };
        let stable = |status: Status| stable_fields(status).expect("JSON");
        assert_eq!(stable(later()), stable(sample()));
        let with_countdown = |seconds: &str| {
            let mut status = later();
            let k3s = status.k3s.as_mut().expect("sample runs k3s");
            k3s.detail = Some(format!("started again in {seconds} s"));
            status
        };
        assert_eq!(stable(with_countdown("9")), stable(with_countdown("10")));
        assert_ne!(stable(with_countdown("9")), stable(sample()));
        let mut reached = later();
        reached.mesh.reachable += 1;
        assert_ne!(stable(reached), stable(sample()));
    }
}
