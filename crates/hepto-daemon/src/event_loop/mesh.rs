//! Applies the mesh's events to the other components, and reports to the mesh.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::atomic_file;
use hepto_base::name::NodeName;
use hepto_control::state;
use hepto_diagnostic::{Diagnostic, log, text};
use hepto_k3s::server_settings::SettingsDigest;
use hepto_mesh::core::{Effect, Notice, Update};
use hepto_mesh_io::driver::{Command, Event};
use hepto_sandbox as sandbox;
use hepto_service::Service;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::EventLoop;
use crate::settings;

/// Timeout for the mesh to write its peer store.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl EventLoop<'_> {
    /// Handles an event from the mesh thread.
    ///
    /// # Errors
    /// If the node has moved to another machine.
    pub(super) async fn on_mesh(&mut self, event: Event) -> Result<(), Diagnostic> {
        match event {
            Event::Effect(effect) => self.apply(effect).await,
            Event::OverlayKey {
                key,
                is_replacement,
            } => {
                let config = self.setup.config;
                let replacement = is_replacement.then(|| key.clone());
                self.key_file.store(config, key);
                self.parts.workload.renew_secret(config, replacement);
                Ok(())
            }
        }
    }

    async fn apply(&mut self, effect: Effect) -> Result<(), Diagnostic> {
        let tunnel = self.parts.tunnel;
        match effect {
            Effect::Peer(change) => {
                let actions = self.core.on_peer(change);
                self.execute(actions).await;
            }
            Effect::Handshake {
                public_key,
                endpoint,
            } => {
                // If it is too early for a handshake, the mesh retries.
                let _ = tunnel.handshake(&public_key, endpoint);
            }
            // This fails only for a removed peer, for which the mesh does not retry.
            Effect::Relay { between } => drop(tunnel.relay(between.each_ref())),
            Effect::SourcePort { configured } => self.change_port(configured).await,
            Effect::Hosts(entries) => {
                self.set_hosts(&entries);
                self.refresh_members();
            }
            Effect::Attempt(attempt) => self.readdress(attempt).await,
            Effect::Generation(generation) => {
                let path = settings::mesh_directory(self.setup.config).join("restored");
                // The peer store has it too, and a failure to write that is reported and retried.
                let _ = atomic_file::write(&path, 0o600, format!("{generation}\n").as_bytes());
            }
            Effect::ResolveAnchors => self.resolver.start(settings::anchors(self.setup.config)),
            Effect::ProbeEgress(addresses) => self.egress.start(addresses),
            Effect::Notice(Notice::Moved) => {
                // On probation, the shutdown is left to the previous binary.
                if !self.process.manager.is_on_probation() {
                    let reason = "this node has moved to another machine";
                    self.process.manager.stopping(reason);
                }
                return Err(state::moved());
            }
            Effect::Notice(notice) => {
                log_notice(&notice);
                if let Notice::NameDecided { .. } = notice {
                    self.refresh_members();
                }
                self.core.on_notice(notice);
            }
        }
        Ok(())
    }

    /// Switches to the overlay addresses for this collision counter.
    async fn readdress(&mut self, attempt: u8) {
        let config = self.setup.config;
        self.core.set_attempt(attempt);
        let addresses = settings::overlay_addresses(config, attempt);
        self.parts.tunnel.set_addresses(addresses.to_vec());
        let networks = settings::overlay_networks(config, attempt);
        self.parts.network.set_overlay_addresses(networks);
        self.converge().await;
    }

    /// Writes all node names to the node's `/etc/hosts`, and passes them to the request service.
    pub(super) fn set_hosts(&mut self, entries: &[(NodeName, Vec<IpAddr>)]) {
        self.parts.requests.set_members(entries);
        self.services.iter().for_each(Service::on_members_changed);
        let named: Vec<_> = entries
            .iter()
            .map(|(name, addresses)| (name.to_string(), addresses.clone()))
            .collect();
        self.hosts = sandbox::hosts(&named);
        if let Err(error) = sandbox::write_hosts(self.setup.state.run_directory(), &self.hosts) {
            let warning = error
                .diagnostic()
                .with_message(text!(hosts_not_updated, error))
                .with_fix(text!(hosts_free_space));
            log!(WARN, warning);
        }
    }

    /// Makes the mesh write its peer store before a reload.
    pub(super) async fn save_mesh(&self) {
        let (sender, receiver) = oneshot::channel();
        self.parts.mesh.command(Command::Save(sender));
        // A hung disk must not block the reload.
        let _ = timeout(SAVE_TIMEOUT, receiver).await;
    }

    /// Publishes this HA master's datastore state to the other nodes.
    pub(super) fn publish_datastore(&mut self) {
        let workload = &self.parts.workload;
        let datastore = workload.datastore(&self.setup.config.node.name);
        let reset_at = workload.reset_at();
        if Some((datastore, reset_at)) != self.datastore {
            self.datastore = Some((datastore, reset_at));
            // Both go into one record, because a datastore state without a digest identifies a
            // master of an earlier release.
            let digest = self.server_settings.as_ref().map(SettingsDigest::as_bytes);
            self.parts.mesh.update(Update::Datastore {
                datastore,
                reset_at,
                server_settings: digest.unwrap_or_default().to_vec(),
            });
        }
    }
}

fn log_notice(notice: &Notice) {
    if notice.is_problem() {
        log!(WARN, notice.diagnostic());
    } else {
        log!(INFO, notice.diagnostic());
    }
}
