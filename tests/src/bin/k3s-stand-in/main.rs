//! A stand-in for k3s. It accepts k3s's command line, checks everything that the real k3s depends
//! on, and behaves like it towards the supervisor, without running Kubernetes.
//!
//! `server` and `agent` first check the contract (`contract.rs`); on failure they log every
//! violation and exit with 64. A server then creates its certificates and serves a few API paths.
//! An agent registers with the server by name, over TLS, with its token. `kubectl get nodes` runs
//! as an administrator. Pods with local volumes are scheduled (`api/controllers.rs`) and write to
//! them (`container.rs`). Fault injection is in `control.rs`.

mod agent;
mod api;
mod balancer;
mod client;
mod config;
mod container;
mod contract;
mod control;
mod datastore;
mod etcd;
mod etcd_snapshot;
mod http;
mod kubectl;
mod member_api;
mod pki;
mod pod;
mod pod_manager;
mod server;
mod tokens;
mod unpacked;
mod version;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{SigSet, Signal};

use crate::config::{Config, Role};
use crate::control::Control;

/// Exit code for a violated contract.
const EXIT_CONTRACT_VIOLATED: u8 = 64;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match words.as_slice() {
        ["server", "--config", file] => run(Role::Server, Path::new(file)),
        ["agent", "--config", file] => run(Role::Agent, Path::new(file)),
        ["kubectl", "version", "--client"] => {
            unpacked::unpack(Path::new(unpacked::DATA)).map(|()| {
                println!("Client Version: {}", version::current());
                ExitCode::SUCCESS
            })
        }
        ["kubectl", rest @ ..] => kubectl::run(rest),
        [pod::LAUNCH, dir] => pod::launch(Path::new(dir)),
        [pod::SHIM, dir] => pod::shim(Path::new(dir)),
        [pod::POD, dir] => pod::pod(Path::new(dir)),
        [container::RUN, argument] => container::run(argument),
        ["--version"] => {
            println!("k3s version {} (stand-in)", version::current());
            Ok(ExitCode::SUCCESS)
        }
        _ => {
            eprintln!(
                "contract broken: argv is not `server --config FILE`, `agent --config FILE` or `kubectl …`"
            );
            Ok(ExitCode::from(EXIT_CONTRACT_VIOLATED))
        }
    };
    result.unwrap_or_else(|error| {
        eprintln!("time=\"2026-12-18T21:15:09Z\" level=fatal msg=\"{error:#}\"");
        ExitCode::FAILURE
    })
}

/// Runs a server or an agent until SIGTERM or an injected crash.
fn run(role: Role, file: &Path) -> anyhow::Result<ExitCode> {
    // Block the signal before starting any thread, so that all threads inherit the mask.
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block().context("block SIGTERM")?;

    let config = match Config::read(role, file) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("contract broken: {error:#}");
            return Ok(ExitCode::from(EXIT_CONTRACT_VIOLATED));
        }
    };
    let violations = contract::check(&config);
    if !violations.is_empty() && version::enforces_contract() {
        for line in &violations {
            eprintln!("contract broken: {line}");
        }
        return Ok(ExitCode::from(EXIT_CONTRACT_VIOLATED));
    }
    unpacked::unpack(&config.data)?;
    let starts = count_start(&config)?;
    eprintln!(
        "stand-in {} of {} starts for the {starts}. time as pid {}",
        role.as_str(),
        config.node,
        std::process::id()
    );

    let control = Control::watch(&config)?;
    std::thread::spawn(move || {
        control::handle_sigterm(&terminate);
    });
    control.wait_while_hung();
    if config.is_enabled("cluster-reset") {
        etcd_snapshot::reset(&config)?;
        return Ok(ExitCode::SUCCESS);
    }
    match role {
        Role::Server => server::start(&config, &control)?,
        Role::Agent => agent::start(&config, &control)?,
    }
    notify()?;
    eprintln!("said READY");
    loop {
        std::thread::sleep(Duration::from_secs(3600));
    }
}

/// Sends `READY=1` to the supervisor, as k3s does through go-systemd.
fn notify() -> anyhow::Result<()> {
    let path = std::env::var_os("NOTIFY_SOCKET").context("NOTIFY_SOCKET")?;
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    let sent = socket.send_to(b"READY=1\n", &path);
    sent.with_context(|| format!("notify {}", path.display()))?;
    Ok(())
}

/// Increments the start counter in the data directory, from which tests detect restarts.
fn count_start(config: &Config) -> anyhow::Result<u64> {
    let path = config.data.join("stand-in.starts");
    let before = std::fs::read_to_string(&path).unwrap_or_default();
    let now = before.trim().parse().unwrap_or(0) + 1;
    pki::write(&path, &format!("{now}"))?;
    Ok(now)
}
