//! Handles control requests.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_control::{LifecycleRequest, LifecycleResponse, Rejection};
use hepto_master_snapshot::control::SnapshotRequest;
use hepto_membership::requests::{MembershipRequest, MembershipResponse};
use hepto_mesh_io::driver::{Command, Report};
use hepto_status::Status;
use hepto_status::requests::{StatusRequest, StatusResponse};
use tokio::sync::oneshot;

use super::EventLoop;
use crate::control_socket::{PendingRequest, Request, Response};

impl EventLoop<'_> {
    pub(super) fn on_request(&mut self, pending: PendingRequest) {
        let config = self.setup.config;
        let workload = &mut self.parts.workload;
        match pending.request {
            Request::Lifecycle(LifecycleRequest::Pause) => {
                self.pauses.pause(workload, config, pending.responder);
                self.parts.cluster_status.clone().announce();
            }
            Request::Lifecycle(LifecycleRequest::Resume) => {
                let result = workload.resume(config);
                if result.is_ok() {
                    tracing::info!("resumed: k3s starts as soon as possible");
                }
                pending.respond(result.map(|()| Response::Lifecycle(LifecycleResponse::Resumed)));
            }
            Request::Snapshot(SnapshotRequest::Snapshot) => match &self.services.master_snapshots {
                Some(snapshots) => snapshots.request(pending.responder),
                None => pending.respond(Ok(Response::unknown_service("snapshot"))),
            },
            Request::Status(StatusRequest::ClusterStatus) => {
                self.parts.cluster_status.clone().respond(pending)
            }
            Request::Lifecycle(LifecycleRequest::Recover) => {
                let result = workload.recover(config, &self.core.other_masters());
                pending
                    .respond(result.map(|()| Response::Lifecycle(LifecycleResponse::Recovering)));
            }
            Request::Membership(MembershipRequest::Statements(statements)) => {
                self.submit_statements(&statements, pending.responder)
            }
            _ => self.request_mesh_report(pending),
        }
    }

    /// Requests a report from the mesh thread without blocking the loop. The response is sent when
    /// the report arrives.
    fn request_mesh_report(&self, pending: PendingRequest) {
        let (sender, receiver) = oneshot::channel();
        self.parts.mesh.command(Command::Report(sender));
        let reports = self.reports.0.clone();
        tokio::spawn(async move {
            if let Ok(report) = receiver.await {
                let _ = reports.send((pending, Box::new(report))).await;
            }
        });
    }

    pub(super) async fn respond(&mut self, pending: PendingRequest, report: &Report) {
        let response = match pending.request {
            Request::Service(ref command) => {
                return self.run_service_command(command.clone(), pending, report);
            }
            Request::Status(StatusRequest::Peers) => {
                Response::Status(StatusResponse::Peers(self.peer_statuses(report)))
            }
            Request::Membership(MembershipRequest::Nodes) => Response::Membership(
                MembershipResponse::Nodes(Box::new(self.membership_state(&report.core))),
            ),
            Request::Status(StatusRequest::Summarize) => {
                Response::Status(StatusResponse::Status(Box::new(self.summarize(report))))
            }
            // Only `Status` remains: other requests are handled without a mesh report.
            _ => {
                // Counters that the kernel does not provide are omitted.
                let shaped = self.parts.network.shaper_stats().await.unwrap_or_default();
                Response::Status(StatusResponse::Status(Box::new(
                    self.status(report, &shaped),
                )))
            }
        };
        pending.respond(Ok(response));
    }

    /// Updates the summary that other nodes receive, and returns the status.
    pub(super) fn summarize(&self, report: &Report) -> Status {
        let status = self.status(report, &Default::default());
        let kube = self.parts.workload.kube();
        self.parts
            .cluster_status
            .observe(self.setup.config, &status, &report.core, kube);
        status
    }

    /// Passes operator statements to the mesh and responds once it has stored them.
    fn submit_statements(&self, statements: &[String], responder: oneshot::Sender<Response>) {
        let statements = statements.iter().map(|text| STANDARD.decode(text));
        let Ok(statements) = statements.collect() else {
            let _ = responder.send(Response::Rejected(Rejection::Error(
                "a statement is not base64".into(),
            )));
            return;
        };
        let (sender, receiver) = oneshot::channel();
        self.parts
            .mesh
            .command(Command::Statements(statements, sender));
        tokio::spawn(async move {
            if let Ok(outcome) = receiver.await {
                let _ = responder.send(match outcome {
                    Ok(count) => Response::Membership(MembershipResponse::Stored(count)),
                    Err(disk) => Response::Membership(MembershipResponse::NotStored {
                        what: disk.message(),
                        fix: disk.fix_or_default(),
                    }),
                });
            }
        });
    }
}
