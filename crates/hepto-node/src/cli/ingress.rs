//! `hepto-node ingress`.

mod args;
mod options;

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use hepto_config::secret_file::SystemRandom;
use hepto_control::node_selection::{self, Target, sandbox_error};
use hepto_control::state::RunRecord;
use hepto_control::terminal::{confirm, print_report};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_ingress::Setup;
use hepto_ingress::commands::{Admin, Pending, with_timeout};
use hepto_k3s::api_target;
use hepto_sandbox as sandbox;
use hepto_setup::cli::opt_in;
use hepto_status::Role;
use rand_core::Rng;

use self::args::{CommonArgs, DisableArgs, EnableArgs};

pub use hepto_ingress::commands::IngressReport;

pub use args::IngressCommand;

/// How often a step that takes long is printed again.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the subcommand.
pub fn run(command: IngressCommand) -> anyhow::Result<ExitCode> {
    match command {
        IngressCommand::Enable(args) => enable(&args),
        IngressCommand::Disable(args) => disable(&args),
        IngressCommand::Status(args) => status(&args),
        IngressCommand::OptIn(args) => opt_in::run(&args, true),
        IngressCommand::OptOut(args) => opt_in::run(&args, false),
    }
}

fn enable(args: &EnableArgs) -> anyhow::Result<ExitCode> {
    let usage = |error: Diagnostic| error.with_exit(Exit::Usage);
    let options = options::read(args).map_err(usage)?;
    let mut names = args.nodes.clone();
    if let Some(names) = &mut names {
        names.retain(|name| !name.is_empty());
    }
    let start = Instant::now();
    let approvals = on_master(&args.common.target, async |admin| {
        with_timeout(args.timeout, admin.approval_change(names.as_deref())).await
    })?;
    // The time at the prompt does not count.
    let timeout = args.timeout.saturating_sub(start.elapsed());
    if !confirm_approval(&approvals.added(), args.yes || names.is_some())? {
        eprintln!("nothing was changed; to approve only some, list all trusted agents in --nodes");
        return Ok(ExitCode::FAILURE);
    }
    let start = Instant::now();
    let remaining = || timeout.saturating_sub(start.elapsed());
    let mut check_id = [0; 16];
    SystemRandom.fill_bytes(&mut check_id);
    let (is_changed, overview) = on_master(&args.common.target, async |admin| {
        let update = |current: Option<&Setup>| {
            let mut initial = Setup::default();
            initial.settings.check_id = hex::encode(check_id);
            let mut setup = current.cloned().unwrap_or(initial);
            approvals.apply(&mut setup.settings.approved_nodes);
            options.apply(setup).map_err(usage)
        };
        let on_wait = &mut progress();
        let is_changed =
            with_timeout(remaining(), admin.enable(&update, remaining(), on_wait)).await?;
        let overview = admin.overview_after_checks(remaining(), on_wait);
        Ok((is_changed, with_timeout(remaining(), overview).await?))
    })?;
    let report = IngressReport::after_change(&overview, is_changed);
    let text = format!("{}\n{}", report.text(), report.next_steps());
    output(&args.common, &report, text)
}

/// Prints the agents that are about to be approved, and returns whether to continue.
///
/// # Errors
/// Without a terminal, unless confirmed: a script that only changes the token must not approve
/// whoever has opted in since.
fn confirm_approval(agents: &[&str], is_confirmed: bool) -> anyhow::Result<bool> {
    if agents.is_empty() {
        return Ok(true);
    }
    let nodes = agents.join(", ");
    eprintln!(
        "These agents will be approved as ingress nodes: {nodes}\n\
         Whoever controls one can read all of the cluster's Secrets, including the DNS token."
    );
    if is_confirmed {
        return Ok(true);
    }
    confirm("Approve?", diagnostic!(E_INGRESS_OPTION::approval, nodes))
}

fn disable(args: &DisableArgs) -> anyhow::Result<ExitCode> {
    let (is_changed, overview) = on_master(&args.common.target, async |admin| {
        let command = async {
            let is_changed = admin.disable(args.timeout, &mut progress()).await?;
            Ok((is_changed, admin.overview().await?))
        };
        with_timeout(args.timeout, command).await
    })?;
    let report = IngressReport::after_change(&overview, is_changed);
    output(&args.common, &report, report.disabled_text())
}

fn status(args: &CommonArgs) -> anyhow::Result<ExitCode> {
    let overview = on_master(&args.target, async |admin| admin.overview().await)?;
    let report = IngressReport::with_lookups(&overview);
    output(args, &report, report.text())
}

fn output(args: &CommonArgs, report: &IngressReport, text: String) -> anyhow::Result<ExitCode> {
    print_report(args.json, report, || text)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `requests` on a thread in the node's network namespace. The calling thread keeps the host's
/// resolver, which is closer to what a visitor sees.
fn on_master<T: Send>(
    target: &Target,
    requests: impl AsyncFnOnce(Admin) -> Result<T, Diagnostic> + Send,
) -> anyhow::Result<T> {
    let run = node_selection::resolve_master(target)?;
    let status = hepto_status::query_status(&run)?;
    let node = run.name();
    if status.role != Role::Master {
        return Err(diagnostic!(E_INGRESS_COMMAND::agent, node).into());
    }
    let api =
        RunRecord::read(&run.path).and_then(|record| api_target::last_started(&record.directory));
    let no_k3s = || diagnostic!(E_INGRESS_COMMAND::no_k3s, node).with_exit(Exit::NotReady);
    let api = api.ok_or_else(no_k3s)?;
    let in_namespace = || -> anyhow::Result<T> {
        sandbox::enter_network(&run.namespace(), &run.path).map_err(sandbox_error)?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build()?;
        Ok(runtime.block_on(async { requests(Admin::connect(&api)).await })?)
    };
    let result = thread::scope(|scope| scope.spawn(in_namespace).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns a callback that prints each new step on stderr.
fn progress() -> impl FnMut(&Pending) {
    let start = Instant::now();
    let mut last: Option<(Pending, Instant)> = None;
    move |pending| {
        let is_recent =
            |(step, at): &(_, Instant)| step == pending && at.elapsed() < PROGRESS_INTERVAL;
        if !last.as_ref().is_some_and(is_recent) {
            eprintln!("waiting for {pending} ({} s)", start.elapsed().as_secs());
            last = Some((pending.clone(), Instant::now()));
        }
    }
}
