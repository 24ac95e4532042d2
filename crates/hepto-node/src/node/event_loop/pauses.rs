//! The requests to pause and to resume, and their answers.

mod labels;

use tokio::sync::oneshot;

use self::labels::PauseLabels;
use crate::config::Config;
use crate::control::Answer;
use crate::fault::Fault;
use crate::node::log_leftovers;
use crate::node::workload::Workload;

/// The pause of this node, and what is known of the pauses of others.
#[derive(Default)]
pub(super) struct Pauses {
    /// The clients that wait for the pause to complete.
    waiting: Vec<oneshot::Sender<Answer>>,
    pub labels: PauseLabels,
}

impl Pauses {
    /// Pauses the node; who asked is answered when all has ended.
    pub fn pause(
        &mut self,
        workload: &mut Workload,
        config: &Config,
        asked: oneshot::Sender<Answer>,
    ) {
        match workload.pause(config) {
            Ok(true) => {
                tracing::info!("paused: k3s and its pods are ended, the mesh stays");
                self.waiting.push(asked);
            }
            // Who asked may have gone away; here and below.
            Ok(false) => drop(asked.send(Answer::Paused)),
            Err(fault) => drop(asked.send(Answer::Refused(fault.to_string()))),
        }
    }

    /// What ended the node's workload is done.
    pub fn done(&mut self, failures: &[String]) {
        log_leftovers(failures);
        for asked in self.waiting.drain(..) {
            let answer = match failures.first() {
                None => Answer::Paused,
                Some(first) => {
                    let what = format!("the node is paused, but not all of it has ended: {first}");
                    let fault = Fault::new("E-PAUSE-LEFTOVERS", what);
                    let fix = "run hepto-node stop, then start it: it stays paused";
                    Answer::Refused(fault.fix(fix).to_string())
                }
            };
            let _ = asked.send(answer);
        }
    }

    /// Lets k3s start again.
    pub fn resume(
        &mut self,
        workload: &mut Workload,
        config: &Config,
        asked: oneshot::Sender<Answer>,
    ) {
        let answer = match workload.resume(config) {
            Ok(()) => {
                tracing::info!("resumed: k3s starts as soon as it may");
                Answer::Resumed
            }
            Err(fault) => Answer::Refused(fault.to_string()),
        };
        let _ = asked.send(answer);
    }
}
