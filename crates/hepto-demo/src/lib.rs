//! `hepto-node demo`: simulated homes on a local bridge, with a real node in each.
//!
//! Everything is created in the demo's own namespaces ([`hepto_lab`]), so the host does not change.
//! Dropping `Homes` removes it all, however the demo ends.
//!
//! The current executable must be `hepto-node`: the demo runs it once per home, and drives it only
//! through its config file, command line and signals. Start reading at [`run`].

mod download;
mod failover;
mod guestbook;
mod home;
mod homes;
mod images;
mod interrupt;
mod k3s;
mod k3s_binary;
mod kubernetes;
mod master;
mod measure;
mod notification;
mod progress;
mod retry;
mod status;
mod webhook;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use hepto_diagnostic::{Exit, diagnostic};
use nix::unistd::geteuid;

use homes::Homes;
use interrupt::Interrupt;
use k3s::{Obtained, Scope};
use progress::{Progress, print_stderr, print_stdout};

const NEXT_STEP: &str = "Next step: install hepto-node on a machine of your own, and run \
    `sudo hepto-node create NAME` there.\nThe manual starts at docs/start/install.md.";

/// The size of the demo and its optional steps.
#[derive(Debug)]
pub struct Options {
    /// The number of homes, from 2 to 20.
    pub nodes: u8,
    /// A k3s binary to run in each home, or `download` for the pinned release. Without one, the
    /// nodes run only the mesh, unless `auto` is set.
    pub k3s: Option<PathBuf>,
    /// Whether to download the k3s and the images that no other option names, and to continue
    /// without them if they are unavailable.
    pub auto: bool,
    /// A directory that keeps the downloads for the next run.
    pub cache: Option<PathBuf>,
    /// An archive of k3s's container images, or a directory of them, instead of the release's.
    pub images: Option<PathBuf>,
    /// The base URL of k3s's releases, instead of the official one.
    pub mirror: Option<String>,
    /// Whether to lose one home, and report the recovery. With k3s and its images, the home is
    /// destroyed and its application fails over. Otherwise, it is disconnected for a few seconds.
    pub simulate_outage: bool,
    /// Whether to leave the nodes running when the demo exits.
    pub keep: bool,
}

impl Options {
    fn wants_k3s(&self) -> bool {
        self.auto || self.k3s.is_some()
    }
}

/// Sets up the homes, runs the measurements, and tears everything down.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    if !geteuid().is_root() {
        return Err(diagnostic!(E_DEMO_ROOT)
            .with_exit(Exit::NoPermission)
            .into());
    }
    let interrupt = Interrupt::watch()?;
    match run_demo(options, &interrupt) {
        Err(_) if interrupt.is_set() => Ok(Exit::Interrupted.into()),
        // Report it with its code and fix.
        Err(error) => match error.downcast::<hepto_lab::Error>() {
            Ok(error) => Err(error.diagnostic().into()),
            Err(error) => Err(error),
        },
        result => result,
    }
}

fn run_demo(options: &Options, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    let mut homes = Homes::open(options.wants_k3s())?;
    let Obtained { k3s, scope } = k3s::obtain(options, &homes.directory, interrupt)?;
    homes.k3s = k3s;
    let notice = scope.notice();
    if let Some(notice) = &notice {
        print_stderr(notice);
    }
    show_mesh(&mut homes, options.nodes.into(), interrupt)?;
    let has_kubernetes = !matches!(scope, Scope::MeshOnly(_));
    if has_kubernetes {
        kubernetes::show_nodes(&homes, interrupt)?;
    }
    if matches!(scope, Scope::Pods) {
        let page = kubernetes::show_request(&homes, interrupt)?;
        if options.simulate_outage {
            failover::run(&mut homes, &page, interrupt)?;
        }
    } else if options.simulate_outage {
        measure::simulate_outage(&homes, interrupt)?;
    }
    interrupt.check()?;

    let waits = !options.keep && io::stdout().is_terminal();
    if options.keep || waits {
        print_stdout(&homes.usage_hints(has_kubernetes))?;
    }
    if let Some(notice) = &notice {
        print_stdout(&format!("This run was limited: {notice}\n"))?;
    }
    print_stdout(NEXT_STEP)?;
    if options.keep {
        print_stdout(&format!("To stop the demo: {}", homes.keep()))?;
    } else if waits {
        print_stdout("Ctrl-C stops the nodes and removes the homes.")?;
        interrupt.wait();
    }
    Ok(ExitCode::SUCCESS)
}

/// Builds the homes, waits for their nodes, and prints the measurements of the mesh.
fn show_mesh(homes: &mut Homes, count: usize, interrupt: &Interrupt) -> anyhow::Result<()> {
    let progress = Progress::new();
    homes.build(count, &progress, interrupt)?;
    homes.start()?;
    homes.wait_for_mesh(&progress, interrupt)?;
    homes.wait_for_k3s(&progress, interrupt)?;
    let reachability = measure::reachability(homes, &progress, interrupt)?;
    progress.step("measuring throughput", 1);
    let stream = measure::stream(homes)?;
    progress.done();

    print_stdout(&homes.node_table())?;
    print_stdout(&reachability)?;
    print_stdout(&stream)
}
