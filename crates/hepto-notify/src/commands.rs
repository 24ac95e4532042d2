//! The node's side of `hepto-node notify`, and its handlers of other nodes' requests.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use hepto_base::Timestamp;
use hepto_base::plain_text;
use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_rpc::{Reason, Request, access};
use serde::{Deserialize, Serialize};

use crate::core::{Failure, Inputs, Notifier, Push, Receipt};
use crate::endpoint::{Endpoint, Protocol};
use crate::message::{Message, translate};
use crate::report::{ListedMute, NotifyReport};
use crate::service::Service;
use crate::settings::{HEARTBEAT, Target};
use crate::transport;

/// How long a command waits for the online senders to store the settings.
const SYNC_TIMEOUT: Duration = Duration::from_secs(7);
/// Covers the wait for the next poll, and the delivery.
const TEST_TIMEOUT: Duration = Duration::from_secs(65);

/// An administrator's request. The default only returns the report.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The URL of a target to add.
    pub add: Option<String>,
    /// Whether that target receives heartbeats.
    pub heartbeat: bool,
    /// Whether its messages are in French.
    pub french: bool,
    /// The name of a target to remove.
    pub remove: Option<String>,
    /// Replaces the approved agents.
    pub senders: Option<Vec<String>>,
    /// Tests the new target from this node, or else all targets from all senders.
    pub test: bool,
    /// Starts, changes or ends a mute.
    #[serde(default)]
    pub mute: Option<ListedMute>,
}

/// Hides the URL.
impl fmt::Debug for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Command")
    }
}

/// Has a sender test the target with this name.
#[derive(Serialize, Deserialize)]
struct Test(String);

impl Request for Test {
    const RULE: access::Rule = access::NOTIFY_TEST;
    type Response = ();
}

impl Service {
    /// Serves the other senders.
    pub fn serve(self: &Arc<Self>, requests: &hepto_rpc::Service) {
        let service = self.clone();
        requests.handle(move |call, push: Push| {
            service.update(|notifier, now| notifier.on_push(call.peer.as_str(), push, now))
        });
        let service = self.clone();
        requests.handle(move |_, Test(name)| {
            service
                .test_stored(&name)
                .map_err(|failure| Reason::Failed.with(failure.error))
        });
    }

    /// Runs a command on a new thread. The caller must be in the host's network namespace.
    pub fn command(
        self: &Arc<Self>,
        command: Command,
        inputs: Inputs,
        respond: impl FnOnce(Result<NotifyReport, Diagnostic>) + Send + 'static,
    ) {
        self.spawn(Box::new(move |service| {
            respond(service.run(&command, inputs))
        }));
    }

    fn run(
        self: &Arc<Self>,
        command: &Command,
        inputs: Inputs,
    ) -> Result<NotifyReport, Diagnostic> {
        let mut notifier = lock(&self.notifier);
        if !notifier.is_master(&notifier.name) {
            return Err(diagnostic!(
                E_NOTIFY_MASTER,
                master = notifier.masters.join(" or ")
            ));
        }
        notifier.inputs = inputs;
        drop(notifier);
        let target = command
            .add
            .as_ref()
            .map(|url| self.new_target(url, command))
            .transpose()?;
        if target.is_some() || command.remove.is_some() || command.senders.is_some() {
            self.update(|notifier, now| self.change(notifier, command, target, now))?;
        }
        if let Some(mute) = &command.mute {
            self.update(|notifier, now| self.mute(notifier, mute, now))?;
        }
        self.wait_for_senders();
        let problems = if command.test && command.add.is_none() {
            self.test_all()?
        } else {
            self.problems()
        };
        Ok(self.update(|notifier, now| NotifyReport::new(notifier, problems, now)))
    }

    fn new_target(&self, url: &str, command: &Command) -> Result<Target, Diagnostic> {
        let name = match Endpoint::parse(url)?.protocol {
            protocol if !command.heartbeat => protocol.name(),
            Protocol::Webhook { .. } => HEARTBEAT,
            _ => {
                return Err(diagnostic!(
                    E_NOTIFY_URL,
                    reason = "a heartbeat needs the HTTP URL of a monitor"
                ));
            }
        };
        let target = Target {
            name: name.into(),
            url: Endpoint::normalize(url),
            french: command.french,
        };
        if command.test {
            self.test(&target)
                .map_err(|failure| diagnostic!(E_NOTIFY_TEST::new, error = failure.error))?;
        }
        Ok(target)
    }

    /// Changes nothing unless the new settings are on disk.
    fn change(
        &self,
        notifier: &mut Notifier,
        command: &Command,
        target: Option<Target>,
        now: Timestamp,
    ) -> Result<(), Diagnostic> {
        let mut state = notifier.state.clone();
        let settings = &mut state.settings;
        if let Some(name) = &command.remove {
            let index = settings
                .targets
                .iter()
                .position(|target| target.name == *name);
            settings
                .targets
                .remove(index.ok_or_else(|| diagnostic!(E_NOTIFY_TARGET::unknown))?);
        }
        if let Some(nodes) = &command.senders {
            settings.agents.clear();
            for node in nodes
                .iter()
                .filter(|node| !node.is_empty() && !notifier.is_master(node))
            {
                let unknown = || diagnostic!(E_NOTIFY_SENDER, node = plain_text(node));
                let (identity, _) = notifier.inputs.members.get(node).ok_or_else(unknown)?;
                settings.agents.insert(node.clone(), identity.clone());
            }
        }
        if let Some(target) = target {
            settings.add(target)?;
        }
        settings.revise(&notifier.state.settings, &notifier.key, now);
        self.save(&state)?;
        notifier.set_settings(state.settings);
        Ok(())
    }

    /// Changes nothing unless the mute is on disk.
    fn mute(
        &self,
        notifier: &mut Notifier,
        mute: &ListedMute,
        now: Timestamp,
    ) -> Result<(), Diagnostic> {
        let mut state = notifier.state.clone();
        if state.settings.message_targets().next().is_none() {
            return Err(diagnostic!(E_NOTIFY_TARGET::none));
        }
        state.mutes.set(
            &mute.subject,
            mute.remaining_s.duration(),
            &notifier.inputs,
            now,
        )?;
        self.save(&state)?;
        notifier.set_mutes(state.mutes);
        Ok(())
    }

    fn wait_for_senders(self: &Arc<Self>) {
        let is_waiting = |notifier: &Notifier| {
            let is_behind =
                |name: &String| notifier.inputs.is_online(name) && !notifier.is_synced(name);
            notifier.is_configured() && notifier.senders().iter().any(is_behind)
        };
        let start = Instant::now();
        while is_waiting(&lock(&self.notifier)) && start.elapsed() < SYNC_TIMEOUT {
            self.step();
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Tests each target from each sender, and returns the failures.
    fn test_all(&self) -> Result<Vec<Diagnostic>, Diagnostic> {
        let notifier = lock(&self.notifier);
        let own = notifier.name.clone();
        let senders = notifier.senders();
        let targets = notifier.state.settings.targets.clone();
        drop(notifier);
        if targets.is_empty() {
            return Err(diagnostic!(E_NOTIFY_TARGET::none));
        }
        let failures = std::sync::Mutex::new(Vec::new());
        let test_from = |node: &String| {
            for target in &targets {
                let result = if *node == own {
                    self.test(target)
                } else {
                    self.call(node, Test(target.name.clone()))
                        .map_err(Failure::new)
                };
                let error = result
                    .err()
                    .map(|failure| format!("{}: {}", target.name, failure.error));
                lock(&failures)
                    .extend(error.map(|error| diagnostic!(E_NOTIFY_TEST::sender, node, error)));
            }
        };
        thread::scope(|scope| {
            senders
                .iter()
                .for_each(|node| drop(scope.spawn(|| test_from(node))))
        });
        Ok(failures.into_inner().unwrap_or_default())
    }

    /// Tests a target for a caller in the node's network namespace.
    fn test_stored(&self, name: &str) -> Result<(), Failure> {
        let targets = lock(&self.notifier).state.settings.targets.clone();
        let target = targets.into_iter().find(|target| target.name == name);
        let target = target.ok_or_else(|| Failure::new("the node has not received this target"))?;
        let (sender, receiver) = mpsc::channel();
        lock(&self.host_jobs).push(Box::new(move |service| {
            drop(sender.send(service.test(&target)))
        }));
        receiver.recv_timeout(TEST_TIMEOUT).map_err(Failure::new)?
    }

    fn test(&self, target: &Target) -> Result<(), Failure> {
        let notifier = lock(&self.notifier);
        let line = translate(&text!(notify_test, node = notifier.name), target.french);
        let message = Message::new(
            &notifier.inputs.status.cluster,
            &[vec![line]],
            target.french,
        );
        drop(notifier);
        let receipt = transport::send(target, &message)?;
        self.update(|notifier, _| {
            if notifier.state.settings.targets.contains(target) {
                notifier.on_receipt(&target.name, &receipt);
            }
        });
        match receipt {
            Receipt::Complete => Ok(()),
            Receipt::Flawed(flaw) => Err(Failure::new(flaw)),
        }
    }
}
