//! Pauses and resumes the workload.

use std::time::{Instant, SystemTime};

use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::acquire::Acquisition;
use hepto_k3s::lifecycle::Event;
use hepto_k3s::{State, api_target, ha};
use hepto_kube::{K3sState, Kube, MeshView};
use tokio::sync::watch;

use super::super::pause;
use super::settings::role;
use super::{Workload, acquire_request};

impl Workload {
    /// Starts stopping the workload until [`Workload::resume`]. Returns whether the caller must
    /// wait for `Step::Paused`.
    ///
    /// # Errors
    /// `E-PAUSE-MESH` on a node without k3s. Also fails if the marker cannot be written, in which
    /// case nothing is stopped.
    pub fn pause(&mut self, config: &Config) -> Result<bool, Diagnostic> {
        match self.lifecycle.state() {
            State::Off => Err(diagnostic!(E_PAUSE_MESH)),
            State::Pausing => Ok(true),
            State::Paused => Ok(false),
            _ => {
                self.stop_for_pause(pause::set(&config.node_directory())?);
                Ok(true)
            }
        }
    }

    /// Starts stopping the workload for a pause that began at `since`.
    pub(super) fn stop_for_pause(&mut self, since: SystemTime) {
        self.paused = Some(since);
        self.shutdown = Some(self.begin_shutdown(Event::Pause));
    }

    /// Lets k3s start again.
    ///
    /// # Errors
    /// `E-PAUSE-BUSY` while the workload is still stopping. Also fails if the marker cannot be
    /// removed.
    pub fn resume(&mut self, config: &Config) -> Result<(), Diagnostic> {
        match self.lifecycle.state() {
            State::Pausing => return Err(diagnostic!(E_PAUSE_BUSY)),
            State::Paused => {}
            _ => return Ok(()),
        }
        pause::clear(&config.node_directory())?;
        self.paused = None;
        self.pause_client = None;
        self.disk.prepare();
        if self.acquisition.is_none() {
            self.acquisition = acquire_request(config).map(Acquisition::start);
        }
        self.lifecycle.handle(Instant::now(), Event::Begin);
        self.sync_acquisition();
        Ok(())
    }

    /// Starts the client that labels the Node as paused, once k3s and its pods have stopped. Call
    /// it periodically.
    pub fn publish_pause(&mut self, config: &Config, view: watch::Receiver<MeshView>) {
        if self.lifecycle.state() != State::Paused || self.pause_client.is_some() {
            return;
        }
        let Some(since) = self.paused else {
            return;
        };
        let node = config.node.name.to_string();
        let directory = &self.node_directory;
        // The label is sent to the other masters, so the local address does not matter.
        let target = api_target::new(ha::role(directory, role(config)), node, directory, None);
        let kube = Kube::start(target, view, &self.runtime);
        kube.set_k3s_state(K3sState::Paused(since));
        self.pause_client = Some(kube);
    }

    /// On a master, a hint for each other node that is paused.
    pub fn paused_peers(&self) -> Vec<Diagnostic> {
        let paused = self
            .kube()
            .into_iter()
            .flat_map(|kube| kube.report().paused);
        let hint = |(peer, since): (String, SystemTime)| {
            diagnostic!(W_NODE_PEER_PAUSED, peer, time = pause::format_time(since))
        };
        paused.map(hint).collect()
    }

    /// The start of the pause, or `None` if the node is not paused.
    pub fn paused(&self) -> Option<SystemTime> {
        self.paused
    }
}
