//! The requests of the `ingress` commands.
//!
//! Concurrent commands need no lock. Each changes the Secret with a precondition, makes the other
//! objects match the Secret, and repeats that if the Secret has changed in the meantime. So the
//! objects end up matching the last write, and an interrupted command can simply be run again.

use std::time::Duration;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::feature::{CONFLICT, NOT_FOUND, TOO_MANY_REQUESTS, local_client};
use hepto_kube::{Error, Target};
use kube::Client;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::approval::{ApprovalChange, approved_agents};
use crate::cluster::helm::FailedRelease;
use crate::cluster::install::{self, Pending, api_error};
use crate::cluster::installed::{self, InstalledChart};
use crate::cluster::manifests::SECRET;
use crate::cluster::{certificates, detect};
use crate::model::certificate_expiry::HostCertificate;
use crate::model::node_status::IngressNode;
use crate::model::setup::{Settings, Setup};
use crate::rest::is_managed;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A node checks its ingress controller every 10 s, and then updates its Node.
const NODE_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that the requests of the last poll may take after the timeout.
const LAST_POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// Each conflict means that another command has succeeded.
const MAX_WRITE_ATTEMPTS: usize = 5;

/// An administrator's client on a master.
pub struct Admin {
    pub(crate) client: Client,
}

/// The state of ingress in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overview {
    /// `None` if ingress is disabled.
    pub settings: Option<Settings>,
    /// What keeps the installed components from working.
    pub pending: Option<Pending>,
    /// The charts that have a running pod.
    pub charts: Vec<InstalledChart>,
    /// The nodes whose owners have opted in.
    pub nodes: Vec<IngressNode>,
    /// The agents that are approved, whether or not they have opted in.
    pub approved_agents: Vec<String>,
    /// The hosts of all Ingresses. Empty if ingress is disabled.
    pub hosts: Vec<HostCertificate>,
}

impl Overview {
    /// Returns whether the node is a master or an approved agent.
    pub(crate) fn is_approved(&self, node: &IngressNode) -> bool {
        node.is_master || self.approved_agents.contains(&node.name)
    }

    /// Returns a Ready ingress node that reports its controller as down.
    fn node_without_controller(&self) -> Option<&IngressNode> {
        self.nodes.iter().find(|node| {
            let mut codes = node.status.problems.iter().map(|problem| &problem.code);
            node.is_ready
                && self.is_approved(node)
                && codes.any(|code| code == Code::W_INGRESS_CONTROLLER.as_str())
        })
    }
}

impl Admin {
    /// Uses the node's local API server. Call it inside a runtime in the node's network namespace.
    pub fn connect(target: &Target) -> Admin {
        let client = local_client(target);
        Admin { client }
    }

    /// Returns the change that approves exactly `names`, or else adds the agents that have opted in.
    ///
    /// # Errors
    /// `E-INGRESS-OPTION` if a name has no Node, and `E-INGRESS-COMMAND` if a request fails.
    pub async fn approval_change(
        &self,
        names: Option<&[String]>,
    ) -> Result<ApprovalChange, Diagnostic> {
        let nodes = install::list_nodes(&self.client).await.map_err(api_error)?;
        if let Some(names) = names {
            return ApprovalChange::replace(&nodes, names);
        }
        let secret = self.secret().await.map_err(api_error)?;
        let setup = secret.as_ref().and_then(Setup::from_secret);
        let current = setup.unwrap_or_default().settings.approved_nodes;
        Ok(ApprovalChange::add_opted_in(&nodes, &current))
    }

    /// Stores the setup that `update` derives from the current one, installs it, and waits until it
    /// is ready. Returns whether the setup has changed.
    ///
    /// # Errors
    /// Those of `update`, and `E-INGRESS-COMMAND`. After a timeout, the setup stays in place.
    pub async fn enable(
        &self,
        update: &dyn Fn(Option<&Setup>) -> Result<Setup, Diagnostic>,
        timeout: Duration,
        on_wait: &mut dyn FnMut(&Pending),
    ) -> Result<bool, Diagnostic> {
        let start = Instant::now();
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let secret = SECRET.get(&self.client).await.map_err(api_error)?;
            let previous = secret.as_ref().and_then(Setup::from_secret);
            let mut setup = update(previous.as_ref())?;
            let previous_settings = previous.as_ref().map(|setup| &setup.settings);
            detect::detect(&self.client, previous_settings, &mut setup.settings).await?;
            install::check_ownership(&self.client, &setup.settings).await?;
            let is_changed = !is_same(previous.as_ref(), Some(&setup));
            if is_changed || setup.settings.dns.is_some() {
                setup.settings.generation = setup.settings.generation.wrapping_add(1);
                match self.store(secret.as_ref(), &setup).await {
                    Err(error) if is_concurrent_change(&error) => continue,
                    result => result.map_err(api_error)?,
                }
            }
            self.wait(Some(&setup), start, timeout, on_wait).await?;
            return Ok(is_changed);
        }
        Err(diagnostic!(E_INGRESS_COMMAND::concurrent))
    }

    /// Deletes what [`Admin::enable`] created, and waits until it is gone. Returns whether ingress
    /// was enabled.
    ///
    /// # Errors
    /// `E-INGRESS-COMMAND`.
    pub async fn disable(
        &self,
        timeout: Duration,
        on_wait: &mut dyn FnMut(&Pending),
    ) -> Result<bool, Diagnostic> {
        let start = Instant::now();
        let secret = self.secret().await.map_err(api_error)?;
        if let Some(secret) = &secret {
            match SECRET.delete(&self.client, secret).await {
                // Waiting reports the other administrator's change.
                Err(error) if is_concurrent_change(&error) => {}
                result => result.map_err(api_error)?,
            }
        }
        self.wait(None, start, timeout, on_wait).await?;
        Ok(secret.is_some())
    }

    /// Reads the current state.
    ///
    /// # Errors
    /// `E-INGRESS-COMMAND` if a request fails or the Secret is malformed.
    pub async fn overview(&self) -> Result<Overview, Diagnostic> {
        let client = &self.client;
        let nodes = install::list_nodes(client).await.map_err(api_error)?;
        let mut overview = Overview {
            nodes: nodes.iter().filter_map(IngressNode::of).collect(),
            ..Overview::default()
        };
        if let Some(secret) = self.secret().await.map_err(api_error)? {
            let malformed = || diagnostic!(E_INGRESS_COMMAND::malformed);
            let settings = Setup::from_secret(&secret).ok_or_else(malformed)?.settings;
            (overview.pending, overview.charts, overview.hosts) = tokio::try_join!(
                install::pending(client, &settings),
                installed::list(client, &settings),
                certificates::list(client, &settings, &overview.nodes),
            )
            .map_err(api_error)?;
            overview.approved_agents = approved_agents(&nodes, &settings.approved_nodes);
            overview.settings = Some(settings);
        }
        Ok(overview)
    }

    /// Reads the state after [`Admin::enable`]. A node's last check may be from before its
    /// controller started, so a failed one counts only if it persists, or outlasts `timeout`.
    ///
    /// # Errors
    /// Those of [`Admin::overview`].
    pub async fn overview_after_checks(
        &self,
        timeout: Duration,
        on_wait: &mut dyn FnMut(&Pending),
    ) -> Result<Overview, Diagnostic> {
        let start = Instant::now();
        loop {
            let overview = self.overview().await?;
            match overview.node_without_controller() {
                Some(node) if start.elapsed() < timeout.min(NODE_CHECK_TIMEOUT) => {
                    on_wait(&Pending::NodeCheck(node.name.clone()));
                }
                _ => return Ok(overview),
            }
            wait_for_next_poll(start, timeout).await;
        }
    }

    async fn secret(&self) -> Result<Option<Value>, Error> {
        Ok(SECRET.get(&self.client).await?.filter(is_managed))
    }

    /// Fails if the Secret is no longer `current`.
    async fn store(&self, current: Option<&Value>, setup: &Setup) -> Result<(), Error> {
        let mut fields = json!({ "data": setup.to_secret_data() });
        let Some(current) = current else {
            return SECRET.create(&self.client, fields).await.map(drop);
        };
        fields["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
        SECRET.patch(&self.client, "", &fields).await.map(drop)
    }

    async fn wait(
        &self,
        wanted: Option<&Setup>,
        start: Instant,
        timeout: Duration,
        on_wait: &mut dyn FnMut(&Pending),
    ) -> Result<(), Diagnostic> {
        let mut retried = Vec::new();
        loop {
            let pending = match self.converge().await {
                Ok((setup, _)) if !is_same(setup.as_ref(), wanted) => {
                    return Err(diagnostic!(E_INGRESS_COMMAND::concurrent));
                }
                Ok((_, None)) => return Ok(()),
                // The first failure may be that of earlier settings.
                Ok((_, Some(Pending::ReleaseFailed(chart, error)))) => {
                    let name = chart.release();
                    if retried.contains(&chart) {
                        return Err(diagnostic!(E_INGRESS_COMMAND::helm, name, error));
                    }
                    retried.push(chart);
                    let release = FailedRelease::find(&self.client, chart).await;
                    if let Some(release) = release.map_err(api_error)? {
                        release.retry(&self.client).await.map_err(api_error)?;
                    }
                    Pending::Chart(name)
                }
                Ok((_, Some(pending))) => pending,
                Err(error) if is_transient(&error) => Pending::Api(error.to_string()),
                Err(error) => return Err(api_error(error)),
            };
            if start.elapsed() >= timeout {
                return Err(timeout_error(&pending));
            }
            on_wait(&pending);
            wait_for_next_poll(start, timeout).await;
        }
    }

    /// Makes the objects match the Secret. Returns its setup, and what is not finished.
    async fn converge(&self) -> Result<(Option<Setup>, Option<Pending>), Error> {
        let mut secret = self.secret().await?;
        loop {
            let setup = secret.as_ref().and_then(Setup::from_secret);
            let pending = match (&secret, &setup) {
                (None, _) => install::uninstall(&self.client).await?,
                (Some(_), Some(setup)) => install::install(&self.client, &setup.settings).await?,
                (Some(_), None) => None,
            };
            let latest = self.secret().await?;
            if latest == secret {
                return Ok((setup, pending));
            }
            secret = latest;
        }
    }
}

/// Cancels a command whose requests outlast its timeout.
///
/// # Errors
/// Those of `command`, and `E-INGRESS-COMMAND`.
pub async fn with_timeout<T>(
    timeout: Duration,
    command: impl Future<Output = Result<T, Diagnostic>>,
) -> Result<T, Diagnostic> {
    let result = tokio::time::timeout(timeout.saturating_add(LAST_POLL_TIMEOUT), command).await;
    result.map_err(|_| timeout_error(&Pending::Api("no response in time".into())))?
}

fn timeout_error(pending: &Pending) -> Diagnostic {
    let arguments = pending.kubectl_arguments();
    diagnostic!(E_INGRESS_COMMAND::timeout, pending, arguments)
}

async fn wait_for_next_poll(start: Instant, timeout: Duration) {
    sleep(POLL_INTERVAL.min(timeout.saturating_sub(start.elapsed()))).await;
}

/// Compares two setups, except for their generations.
fn is_same(a: Option<&Setup>, b: Option<&Setup>) -> bool {
    let [a, b] = [a, b].map(|setup| {
        let mut setup = setup?.clone();
        setup.settings.generation = 0;
        Some(setup)
    });
    a == b
}

fn is_concurrent_change(error: &Error) -> bool {
    matches!(error.status(), Some(CONFLICT | NOT_FOUND))
}

/// Returns whether a retry may succeed, for example after the API server has restarted.
fn is_transient(error: &Error) -> bool {
    let status = error.status();
    matches!(status, None | Some(CONFLICT | TOO_MANY_REQUESTS | 500..))
}
