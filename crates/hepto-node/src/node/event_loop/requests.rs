//! What the commands ask of a running node.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_mesh_io::driver::{Command, Report};
use tokio::sync::oneshot;

use super::EventLoop;
use crate::control::{Answer, Ask, Pending};

impl EventLoop<'_> {
    pub(super) fn on_request(&mut self, pending: Pending) {
        let (config, workload) = (self.setup.config, &mut self.parts.workload);
        match pending.ask {
            Ask::Pause => self.pauses.pause(workload, config, pending.answer),
            Ask::Resume => self.pauses.resume(workload, config, pending.answer),
            Ask::Snapshot => self.parts.snapshots.ask(pending.answer),
            Ask::Recover => {
                let answer = match workload.recover(config, &self.core.other_masters()) {
                    Ok(()) => Answer::Recovers,
                    Err(fault) => Answer::Refused(fault.to_string()),
                };
                // Who asked may have gone away.
                let _ = pending.answer.send(answer);
            }
            Ask::Statements(statements) => self.take_in(&statements, pending.answer),
            _ => self.ask_mesh(pending),
        }
    }

    /// Asks the mesh's thread for its report; the answer goes out when that came, without holding up the loop.
    fn ask_mesh(&self, pending: Pending) {
        let (sender, receiver) = oneshot::channel();
        self.parts.mesh.command(Command::Report(sender));
        let reports = self.reports.0.clone();
        tokio::spawn(async move {
            if let Ok(report) = receiver.await {
                let _ = reports.send((pending, Box::new(report))).await;
            }
        });
    }

    pub(super) async fn answer(&self, pending: Pending, report: &Report) {
        let answer = match pending.ask {
            Ask::Peers => Answer::Peers(self.peer_statuses(report)),
            Ask::Nodes => Answer::Nodes(Box::new(self.standing(&report.core))),
            // All else is answered without the mesh.
            _ => {
                // Counters that the kernel does not tell are left out.
                let shaped = self.parts.network.shaped().await.unwrap_or_default();
                Answer::Status(Box::new(self.status(report, &shaped)))
            }
        };
        // Who asked may have gone away.
        let _ = pending.answer.send(answer);
    }

    /// Gives the mesh what was signed for the operator; the answer goes out when it holds that.
    fn take_in(&self, statements: &[String], answer: oneshot::Sender<Answer>) {
        let statements = statements.iter().map(|text| STANDARD.decode(text));
        let Ok(statements) = statements.collect() else {
            let _ = answer.send(Answer::Error("a statement is not base64".into()));
            return;
        };
        let (sender, receiver) = oneshot::channel();
        self.parts
            .mesh
            .command(Command::Statements(statements, sender));
        tokio::spawn(async move {
            if let Ok(outcome) = receiver.await {
                let _ = answer.send(match outcome {
                    Ok(held) => Answer::Held(held),
                    Err(disk) => Answer::NotStored {
                        what: disk.what,
                        fix: disk.fix.into(),
                    },
                });
            }
        });
    }
}
