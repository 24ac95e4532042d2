//! The workload of a node that is paused.

use std::time::{Instant, SystemTime};

use hepto_k3s::State;
use hepto_k3s::acquire::Acquisition;
use hepto_k3s::lifecycle::Event;

use super::super::pause;
use super::{Workload, order};
use crate::config::Config;
use crate::fault::Fault;

impl Workload {
    /// Begins to end what runs, until [`Workload::resume`]; whether there is something to wait for (`Step::Paused`).
    ///
    /// # Errors
    /// `E-PAUSE-MESH` for a node that runs no k3s; when the pause cannot be noted on the disk, in which case nothing ends.
    pub fn pause(&mut self, config: &Config) -> Result<bool, Fault> {
        match self.lifecycle.state() {
            State::Off => {
                let what = "this node is one of the mesh alone: there is no k3s to pause";
                Err(Fault::new("E-PAUSE-MESH", what)
                    .fix("hepto-node stop ends it; as a unit: systemctl disable --now"))
            }
            State::Pausing => Ok(true),
            State::Paused => Ok(false),
            _ => {
                self.end(pause::set(&config.node_directory())?);
                Ok(true)
            }
        }
    }

    /// Begins to end what runs, for a pause since then.
    pub(super) fn end(&mut self, since: SystemTime) {
        self.paused = Some(since);
        self.ending = Some(self.ending(Event::Pause));
    }

    /// Lets k3s start again.
    ///
    /// # Errors
    /// `E-PAUSE-BUSY` while the node is still being paused; when the mark of the pause cannot be removed.
    pub fn resume(&mut self, config: &Config) -> Result<(), Fault> {
        match self.lifecycle.state() {
            State::Pausing => {
                let fault = Fault::new("E-PAUSE-BUSY", "k3s and its pods are still ending");
                return Err(fault.fix("try again when hepto-node status says that it is paused"));
            }
            State::Paused => {}
            _ => return Ok(()),
        }
        pause::lift(&config.node_directory())?;
        self.paused = None;
        self.disk.prepare();
        if self.acquisition.is_none() {
            self.acquisition = order(config).map(Acquisition::start);
        }
        self.lifecycle.handle(Instant::now(), Event::Begin);
        self.take_up();
        Ok(())
    }

    /// The start of the pause, once k3s and its pods have stopped.
    pub fn completed_pause(&self) -> Option<SystemTime> {
        self.paused
            .filter(|_| self.lifecycle.state() == State::Paused)
    }

    /// Since when the node is paused; `None` when it is not.
    pub fn paused(&self) -> Option<SystemTime> {
        self.paused
    }
}
