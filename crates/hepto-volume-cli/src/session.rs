//! The connection of a `volume` command to a master: its API server, and the other nodes.

use std::time::{Duration, Instant};

use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target, sandbox_error};
use hepto_control::state::RunRecord;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s::api_target;
use hepto_kube::storage::Storage;
use hepto_rpc::Members;
use hepto_sandbox as sandbox;
use hepto_status::{Role, Status, VolumeStatus, VolumesStatus};
use hepto_volume::clock;
use hepto_volume::command::{Command, Plan};
use hepto_volume::keys::Keys;
use hepto_volume::model::Operation;
use hepto_volume_operations::{Admin, History, State, Ticket};
use hepto_volume_status::published_status;
use tokio::runtime::Runtime;

use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a command waits for an API server that has stopped responding, such as for a restart.
pub const API_OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a command waits for the pods that were not Ready before its operation either.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Until then, the reasons why a pod is not Ready are routine, and would only alarm.
const USUAL_START_TIME: Duration = Duration::from_secs(30);

/// A running node that has the volume service.
pub struct LocalNode {
    run: RunDirectory,
    status: Status,
    /// The node's own, possibly cached, view of the volumes.
    pub volumes: VolumesStatus,
}

impl LocalNode {
    /// Queries the node's status.
    pub fn find(target: &Target) -> anyhow::Result<LocalNode> {
        LocalNode::query(node_selection::resolve_master(target)?)
    }

    /// Like [`LocalNode::find`], for a node that is already selected.
    pub fn query(run: RunDirectory) -> anyhow::Result<LocalNode> {
        let mut status = hepto_status::query_status(&run)?;
        let volumes = status.volumes.take().ok_or_else(|| no_service(&run))?;
        Ok(LocalNode {
            run,
            status,
            volumes,
        })
    }

    pub fn is_master(&self) -> bool {
        self.status.role == Role::Master
    }
}

fn no_service(run: &RunDirectory) -> Diagnostic {
    diagnostic!(E_VOLUME_COMMAND::no_service, node = run.name()).with_exit(Exit::NotReady)
}

/// Reads the key that the running node's config names.
fn cluster_key(run: &RunDirectory) -> Result<Keys, Diagnostic> {
    let (config, _) = node_selection::running_config(run)
        .map_err(|error| diagnostic!(E_OBJECTS_REFUSED::no_key, error))?;
    Keys::of(&config).ok_or_else(|| no_service(run))
}

/// An administrator's session on a master.
pub struct Session {
    pub admin: Admin,
    /// The names of all members.
    pub nodes: Vec<String>,
    routes: Members,
    pub runtime: Runtime,
}

impl Session {
    /// Moves this process into the node's network namespace.
    ///
    /// # Errors
    /// `E-VOLUME-COMMAND` if the node is not a master.
    pub fn open(node: &LocalNode) -> anyhow::Result<Session> {
        Session::open_with(node, |run| {
            sandbox::enter_network(&run.namespace(), &run.path).map_err(sandbox_error)
        })
    }

    /// Like [`Session::open`], for a process that is already in that namespace.
    pub fn open_inside(node: &LocalNode) -> anyhow::Result<Session> {
        Session::open_with(node, |_| Ok(()))
    }

    fn open_with(
        node: &LocalNode,
        enter: fn(&RunDirectory) -> Result<(), Diagnostic>,
    ) -> anyhow::Result<Session> {
        let run = &node.run;
        if !node.is_master() {
            return Err(diagnostic!(E_VOLUME_COMMAND::agent, node = run.name()).into());
        }
        let api = RunRecord::read(&run.path)
            .and_then(|record| api_target::last_started(&record.directory));
        let api = api.ok_or_else(|| no_service(run))?;
        let members = hepto_status::query_members(run)?;
        let key = cluster_key(run);
        enter(run)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let routes = Members::default();
        routes.set(&members);
        Ok(Session {
            admin: runtime
                .block_on(async { Admin::new(Storage::connect(&api), routes.clone(), key) }),
            nodes: members.iter().map(|(name, _)| name.to_string()).collect(),
            routes,
            runtime,
        })
    }

    /// Makes the members reachable that the node has found since the session was opened.
    pub fn update_members(&self, node: &LocalNode) -> anyhow::Result<()> {
        self.routes.set(&hepto_status::query_members(&node.run)?);
        Ok(())
    }

    /// Runs a request of [`Session::admin`].
    pub fn run<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.block_on(request)
    }

    /// Queries the current state of all volumes.
    pub fn volumes(&self) -> Result<VolumesStatus, Diagnostic> {
        let status = self.run(self.admin.list())?;
        Ok(published_status(&status, None, clock::now()))
    }

    /// Returns the snapshots of the volume that `argument` names. Unless that is its ID, they include
    /// those of earlier claims. Warns about backup nodes that do not respond.
    pub fn history(&self, volume: &VolumeStatus, argument: &str) -> Result<History, Diagnostic> {
        let is_id = argument.trim_end_matches('/') == volume.id;
        let name = if is_id { &volume.id } else { &volume.name };
        let history = self.run(self.admin.history(name))?;
        for node in &history.unreachable {
            eprintln!("warning: {node} does not respond, so its backups are missing");
        }
        Ok(history)
    }

    /// Checks a command. For a restore, that can take as long as listing the volume's files.
    pub fn prepare(&self, command: Command) -> Result<Plan, Diagnostic> {
        let mut display = Progress::default();
        if matches!(command, Command::Restore { .. }) {
            display.update("checking the restore", None);
        }
        self.run(self.admin.prepare(command))
    }

    /// Shows an operation's progress until it ends or the user presses Ctrl-C.
    pub fn wait(&self, ticket: &Ticket) -> Result<(), Diagnostic> {
        self.run_until_interrupted(&ticket.application, self.follow(ticket))
    }

    /// Gives the pods that were failing before an operation some time, since it was probably meant
    /// to repair them. Returns which one still fails, and why.
    pub fn wait_for_recovery(&self, plan: &Plan) -> Result<Option<String>, Diagnostic> {
        if plan.unready.is_empty() {
            return Ok(None);
        }
        self.run_until_interrupted(&plan.application, async {
            let mut display = Progress::default();
            let start = Instant::now();
            loop {
                let result = self.admin.unready_pod(plan).await;
                if result == Ok(None) || start.elapsed() > RECOVERY_TIMEOUT {
                    return result;
                }
                display.update("waiting for the pods that were not Ready before", None);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn run_until_interrupted<T>(
        &self,
        namespace: &str,
        work: impl Future<Output = Result<T, Diagnostic>>,
    ) -> Result<T, Diagnostic> {
        self.run(async {
            tokio::select! {
                result = work => result,
                Ok(()) = tokio::signal::ctrl_c() => {
                    let error = diagnostic!(E_VOLUME_COMMAND::interrupted, namespace);
                    Err(error.with_exit(Exit::Interrupted))
                }
            }
        })
    }

    async fn follow(&self, ticket: &Ticket) -> Result<(), Diagnostic> {
        let mut display = Progress::default();
        let mut last_response = Instant::now();
        let mut attached_at = last_response;
        loop {
            match self.admin.poll(ticket).await {
                Ok(State::Done) => return Ok(()),
                Ok(State::Failed(error)) => return Err(error),
                Ok(State::Running {
                    operation,
                    progress,
                }) => {
                    last_response = Instant::now();
                    if operation.waiting_for_pods.is_none() {
                        attached_at = last_response;
                    }
                    let bytes = progress.map(|progress| (progress.done, progress.total));
                    display.update(&describe(&operation), bytes);
                    display.set_obstacle(obstacle(&operation, attached_at.elapsed()));
                }
                Err(error) if last_response.elapsed() > API_OUTAGE_TIMEOUT => return Err(error),
                Err(_) => display.update("waiting for the API server", None),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the current step.
pub fn describe(operation: &Operation) -> String {
    if operation.undo_cause.is_some() || operation.error.is_some() {
        return format!(
            "undoing the {}: {}",
            operation.kind.name(),
            operation.describe()
        );
    }
    operation.describe().into()
}

/// `waited` is how long the operation has been waiting for its pods.
pub fn obstacle(operation: &Operation, waited: Duration) -> Option<String> {
    if !operation.waiting_for.is_empty() {
        let nodes: Vec<_> = operation.waiting_for.iter().map(String::as_str).collect();
        return Some(format!("waiting for {}", nodes.join(", ")));
    }
    let cause = operation.waiting_for_pods.clone();
    cause.filter(|cause| !cause.is_empty() && waited > USUAL_START_TIME)
}
