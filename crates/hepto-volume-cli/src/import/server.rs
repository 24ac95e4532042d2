//! `volume serve-import`, which runs on a master. It stores nothing, so any master can continue.

use std::io::{self, Read};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use hepto_control::node_selection::Target;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::NewClaim;
use hepto_restic::Id;
use hepto_rpc::{Connection, Error, KEEPALIVE_INTERVAL};
use hepto_sandbox::disk::{BULK_VOLUMES, VOLUMES};
use hepto_volume::command::{Command, check_idle};
use hepto_volume::import::{self, Action, Import, Upload};
use hepto_volume::model::TaskId;
use hepto_volume_operations::Ticket;
use hepto_volume_operations::import::{ImportPlan, Mode, node_error, restore_command};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use serde::Serialize;

use super::description;
use super::protocol::{self, Destination, Outcome, Preview, Request};
use crate::progress::Progress;
use crate::session::{LocalNode, Session};
use crate::suggestions::option;
use crate::undo::REFERENCE_PREFIX;

const BINDING_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Server<'a> {
    session: &'a Session,
    /// The session of the last action.
    idle: Option<IdleConnection>,
}

struct IdleConnection {
    destination: Destination,
    connection: Connection,
    since: Instant,
}

/// Serves requests until the input ends.
pub fn serve(target: &Target) -> anyhow::Result<ExitCode> {
    let mut server = Server {
        session: &Session::open(&LocalNode::find(target)?)?,
        idle: None,
    };
    std::thread::spawn(exit_on_hangup);
    let mut input = io::stdin().lock();
    loop {
        let (request, mut data) = match protocol::receive(&mut input) {
            Err(Error::Io(_)) => return Ok(ExitCode::SUCCESS),
            result => result?,
        };
        let result = match request {
            Request::Plan(import) => server.preview(&import).map(encode),
            Request::Relay(to, action) => server.relay(&to, action, data.limit(), &mut data),
            Request::Apply(import, to, snapshot) => server.apply(import, &to, snapshot).map(encode),
            Request::Discard(import) => server.discard(&import).map(encode),
        };
        io::copy(&mut data, &mut io::sink())?;
        let response = result.as_deref().unwrap_or_default();
        if protocol::send(&mut io::stdout(), &result.as_ref().map(drop), response).is_err() {
            return Ok(ExitCode::FAILURE);
        }
    }
}

/// A command that was killed leaves its upload, by which the next run recognizes how far it got.
fn exit_on_hangup() {
    let input = io::stdin();
    let mut descriptors = [PollFd::new(&input, PollFlags::HUP)];
    if retry_on_intr(|| poll(&mut descriptors, None)).is_ok() {
        std::process::exit(0);
    }
}

fn encode(response: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&response).expect("a response has only strings as keys")
}

fn destination(plan: &ImportPlan) -> Destination {
    Destination {
        node: plan.node.clone(),
        upload: plan.upload.clone(),
        replaces: match plan.mode {
            Mode::Replace(volume, _) => Some(volume.to_string()),
            _ => None,
        },
    }
}

fn changed(import: &Import) -> Diagnostic {
    diagnostic!(E_IMPORT_FAILED::changed, volume = import.volume())
}

impl Server<'_> {
    fn preview(&self, import: &Import) -> Result<Preview, Diagnostic> {
        let session = self.session;
        let plan = session.run(session.admin.plan_import(import))?;
        session.run(session.admin.check_import_space(import, &plan))?;
        let warning = session.run(session.admin.import_backup_warning(import, &plan))?;
        let warnings: Vec<_> = warning.iter().map(ToString::to_string).collect();
        Ok(Preview {
            destination: destination(&plan),
            needs_upload: matches!(plan.mode, Mode::Create(_) | Mode::Replace(..)),
            description: [description::destination(import, &plan), warnings.clone()].concat(),
            warnings,
        })
    }

    fn relay(
        &mut self,
        to: &Destination,
        action: Action,
        length: u64,
        data: &mut dyn Read,
    ) -> Result<Vec<u8>, Diagnostic> {
        let mut exchange = || -> Result<Vec<u8>, Error> {
            let mut connection = match self.idle.take() {
                // The node closes a connection that stays idle.
                Some(idle)
                    if idle.destination == *to && idle.since.elapsed() < KEEPALIVE_INTERVAL =>
                {
                    idle.connection
                }
                _ => {
                    self.session
                        .admin
                        .members
                        .route(&to.node)?
                        .open(&to.upload)?
                        .1
                }
            };
            connection.send(&action)?;
            connection.send_data(length, &mut *data)?;
            let response = protocol::read_all(connection.receive_data()?)?;
            self.idle = Some(IdleConnection {
                destination: to.clone(),
                connection,
                since: Instant::now(),
            });
            Ok(response)
        };
        exchange().map_err(|error| node_error(&to.node, &error))
    }

    fn send(&mut self, to: &Destination, action: Action) -> Result<(), Diagnostic> {
        self.relay(to, action, 0, &mut io::empty()).map(drop)
    }

    fn apply(
        &mut self,
        mut import: Import,
        to: &Destination,
        snapshot: Option<Id>,
    ) -> Result<Outcome, Diagnostic> {
        let session = self.session;
        if to.replaces.is_none() {
            import.to = Some(to.node.clone());
        }
        let import = &import;
        // The upload may have taken days.
        let plan = match session.run(session.admin.plan_import(import)) {
            Err(error) if error.code() == Code::E_IMPORT_REFUSED => return Err(changed(import)),
            result => result?,
        };
        let id = import.id(plan.status.token.ok_or_else(|| changed(import))?);
        let is_confirmed = destination(&plan) == *to;
        let mut outcome = match (plan.mode, snapshot) {
            (Mode::Created, _) => self.wait_for_binding(import, id)?,
            (Mode::Started(ticket), _) => self.wait_for_restore(import, &ticket)?,
            (Mode::Create(new), Some(snapshot)) if is_confirmed => {
                self.extract(to, id, snapshot)?;
                self.create_volume(import, to, id, *new)?;
                self.wait_for_binding(import, id)?
            }
            (Mode::Replace(volume, _), Some(snapshot)) if is_confirmed => self.replace(
                import,
                id,
                restore_command(import, volume, &to.node, snapshot),
            )?,
            _ => return Err(changed(import)),
        };
        if let Err(error) = self.send(to, Action::Discard) {
            outcome.warnings.push(format!(
                "The upload still takes space: {}. To delete it: hepto-node volume import {} --discard",
                error.message(),
                import.volume()
            ));
        }
        Ok(outcome)
    }

    fn extract(&mut self, to: &Destination, id: TaskId, snapshot: Id) -> Result<(), Diagnostic> {
        let mut display = Progress::default();
        display.update(&format!("writing the files on {}", to.node), None);
        self.send(to, Action::Extract(id, snapshot))
    }

    fn create_volume(
        &mut self,
        import: &Import,
        to: &Destination,
        id: TaskId,
        new: NewClaim,
    ) -> Result<(), Diagnostic> {
        let session = self.session;
        eprintln!("creating the volume");
        // A pod may have made the provisioner bind the claim meanwhile.
        let claim = session.run(session.admin.claim_object(import))?;
        let bound = claim["spec"]["volumeName"].as_str();
        if bound.is_some_and(|name| name != import::volume_name(id)) {
            return Err(changed(import));
        }
        self.send(to, Action::Install(id))?;
        let volumes = if to.upload.is_bulk {
            BULK_VOLUMES
        } else {
            VOLUMES
        };
        let directory = Path::new(volumes).join(to.upload.directory_name(id));
        session.run(session.admin.create_imported_volume(new, id, &directory))
    }

    fn wait_for_binding(&self, import: &Import, id: TaskId) -> Result<Outcome, Diagnostic> {
        let session = self.session;
        let name = import::volume_name(id);
        let start = Instant::now();
        let mut display = Progress::default();
        display.update("binding the claim", None);
        loop {
            let claim = session.run(session.admin.claim_object(import))?;
            let is_bound = claim["status"]["phase"] == "Bound";
            if is_bound && claim["spec"]["volumeName"] == name {
                return Ok(Outcome::default());
            }
            if is_bound || start.elapsed() > BINDING_TIMEOUT {
                let volume = import.volume();
                return Err(diagnostic!(E_IMPORT_FAILED::unbound, volume, name));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn replace(
        &self,
        import: &Import,
        id: TaskId,
        restore: Command,
    ) -> Result<Outcome, Diagnostic> {
        let session = self.session;
        let plan = session.prepare(restore)?;
        let mut outcome = Outcome::default();
        if plan.is_unchanged {
            eprintln!("the claim already has these files");
        } else {
            let ticket = session.run(session.admin.submit_import(&plan, id))?;
            outcome = self.wait_for_restore(import, &ticket)?;
            if let Some(cause) = session.wait_for_recovery(&plan)? {
                outcome
                    .warnings
                    .push(format!("As before the import, {cause}."));
            }
        }
        outcome
            .warnings
            .extend(plan.excluded.as_deref().map(description::excluded));
        Ok(outcome)
    }

    fn wait_for_restore(&self, import: &Import, ticket: &Ticket) -> Result<Outcome, Diagnostic> {
        let session = self.session;
        let namespace = &import.namespace;
        let volume = import.volume();
        eprintln!(
            "The cluster now restores the upload, even if this command is interrupted. `hepto-node volume cancel {namespace}` stops it."
        );
        session.wait(ticket).inspect_err(|_| {
            eprintln!("The upload is kept, so another run sends only what differs, also with another --owner.");
        })?;
        let snapshots = session.run(session.admin.safety_snapshots(namespace, ticket.id))?;
        let mut outcome = Outcome::default();
        let selection = match (snapshots.get(&volume), &import.path) {
            (Some(id), None) => format!("{id:.12} --no-objects"),
            // With this form, the restore accepts a path that did not exist before.
            (Some(_), Some(path)) => {
                format!("{REFERENCE_PREFIX}{}{}", ticket.id, option("path", path))
            }
            (None, _) => {
                outcome.warnings.push(format!(
                    "Unless its directory was missing, `hepto-node volume history {volume}` lists the safety backup."
                ));
                return Ok(outcome);
            }
        };
        outcome.undo = Some(format!("{volume} --snapshot {selection}"));
        Ok(outcome)
    }

    fn discard(&mut self, import: &Import) -> Result<Outcome, Diagnostic> {
        let view = self.session.run(self.session.admin.view())?;
        if let Some(record) = view.records.get(&import.namespace) {
            check_idle(record, &import.namespace)?;
        }
        let mut outcome = Outcome::default();
        for node in view.cluster.nodes.keys() {
            let result = [false, true].into_iter().try_for_each(|is_bulk| {
                let volume = import.volume();
                let to = Destination {
                    node: node.clone(),
                    upload: Upload { volume, is_bulk },
                    replaces: None,
                };
                self.send(&to, Action::Discard)
            });
            if let Err(error) = result {
                let cause = error.message();
                outcome.warnings.push(format!(
                    "Any upload on {node} stays until it expires: {cause}."
                ));
            }
        }
        Ok(outcome)
    }
}
