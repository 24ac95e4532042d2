//! Collects the report's sections: the node's status, its config, its network as the host's tools
//! show it, and its logs.

use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::helper_process::{self, SELF_EXE};
use hepto_config::paths::RunDirectory;
use hepto_config::{EffectiveConfig, NodeInfo};
use hepto_control::node_selection;
use hepto_status::{StatusClient, peers_text};

use super::Section;
use super::log_source::{K3S_LOG, LOG_TAIL_LINES, journal_matches, tail};

/// Timeout for each external command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports the versions and the state of the host.
pub fn program() -> Section {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let system = read("/etc/os-release");
    let system = system
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let uptime = read("/proc/uptime");
    Section::new(
        "program and machine",
        format!(
            "hepto-node {}\nsystem: {}\nkernel: {}clock: {} s since 1970, up {} s\nmemory: {}\nload: {}",
            env!("CARGO_PKG_VERSION"),
            system.unwrap_or("unknown").trim_matches('"'),
            read("/proc/sys/kernel/osrelease"),
            Timestamp::now().0,
            uptime.split('.').next().unwrap_or_default(),
            read("/proc/meminfo")
                .lines()
                .take(3)
                .collect::<Vec<_>>()
                .join(", "),
            read("/proc/loadavg"),
        ),
    )
}

/// Reports the node's status and peers.
pub fn control(node: &RunDirectory) -> Section {
    let request = || {
        let mut client = node_selection::connect(node)?;
        let status = client.status()?.full_text();
        anyhow::Ok(format!("{status}\n{}", peers_text(&client.peers()?)))
    };
    let describe = |error| format!("the node is not running, or does not respond: {error:#}");
    Section::new("status and peers", request().unwrap_or_else(describe))
}

/// Reports the effective configuration, or its errors.
pub fn config(path: Option<&Path>) -> Section {
    let title = "config";
    let Some(path) = path else {
        return Section::new(title, "unknown: specify it with --config FILE");
    };
    Section::new(
        title,
        match hepto_config::read_lenient(path) {
            Ok((config, warnings)) => {
                let shown = EffectiveConfig::new(&config)
                    .to_toml()
                    .unwrap_or_else(|error| error.to_string());
                format!("{}\n{shown}\n{}", path.display(), warnings.render(false))
            }
            Err(report) => report.render(false),
        },
    )
}

/// Reports the output of network tools run in the node's namespace.
pub fn network(node: &RunDirectory) -> Vec<Section> {
    let commands: [&[&str]; 7] = [
        &["ip", "-d", "address"],
        &["ip", "route"],
        &["ip", "-6", "route"],
        &["ip", "neighbour"],
        &["nft", "list", "ruleset"],
        &["ss", "-lntu"],
        &["wg", "show"],
    ];
    if !node.namespace().exists() {
        return vec![Section::new(
            "network",
            "the node has no network: it is not running",
        )];
    }
    let name = node.name();
    let run_inside = |argv: &&[&str]| {
        let mut command = helper_process::command(SELF_EXE);
        command
            .args(["exec", "--net", "--node", &name, "--"])
            .args(*argv);
        Section::new(
            format!("in the node's network: {}", argv.join(" ")),
            capture_output(command),
        )
    };
    commands.iter().map(run_inside).collect()
}

/// Reports the end of the node's log and of the k3s log.
pub fn logs(node: &RunDirectory, config: Option<&Path>, info: Option<&NodeInfo>) -> Vec<Section> {
    let mut journal = Command::new("journalctl");
    journal.args(["--no-pager", "--lines", &LOG_TAIL_LINES.to_string()]);
    journal.args(journal_matches(node, config));
    let mut sections = vec![Section::new("journal", capture_output(journal))];
    let copy = Some(hepto_daemon::log::copy::path(&node.path)).filter(|path| path.exists());
    for path in copy
        .into_iter()
        .chain(info.map(|info| info.directory.join(K3S_LOG)))
    {
        let text = tail(&path).unwrap_or_else(|error| error.to_string());
        sections.push(Section::new(format!("end of {}", path.display()), text));
    }
    sections
}

/// Runs a command and returns its output, or the reason it failed. Kills it on a timeout.
fn capture_output(mut command: Command) -> String {
    let spawned = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = match spawned {
        Ok(child) => child,
        Err(error) => return format!("cannot be run: {error}"),
    };
    // Read concurrently: a full pipe would block the command.
    let output = read_in_background(child.stdout.take());
    let errors = read_in_background(child.stderr.take());
    let exited = wait(&mut child);
    let text = [output, errors]
        .map(|reader| reader.join().unwrap_or_default())
        .concat();
    match exited {
        true => text,
        false => format!("{text}\n(timed out after {} s)", COMMAND_TIMEOUT.as_secs()),
    }
}

fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(pipe) = pipe {
            let _ = pipe.take(1 << 20).read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

fn wait(child: &mut Child) -> bool {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    while Instant::now() < deadline {
        match child.try_wait() {
            Ok(None) => thread::sleep(Duration::from_millis(20)),
            _ => return true,
        }
    }
    let _ = child.kill();
    let _ = child.wait();
    false
}
