//! Reload: the installed binary is checked first and then executed in this process. Namespace, TUN
//! device, init, k3s and pods keep running, and the new binary adopts them as it would after a
//! crash.

pub(super) mod relay_routes;

use std::path::Path;

use hepto_control::state::{self, State, probation};
use hepto_diagnostic::{Code, Diagnostic, diagnostic, log, text};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::control_socket::Response;
use crate::reload_guard::{Guard, GuardOptions};
use crate::service_manager::{self, ServiceManager};
use crate::successor::Successor;

/// State of a requested reload.
pub(super) struct Reload {
    successor: Successor,
    check: Option<JoinHandle<Result<String, Diagnostic>>>,
    responder: Option<oneshot::Sender<Response>>,
    /// SIGHUP arrived during a check, so the config may have changed since it was checked.
    repeat: bool,
}

impl Reload {
    /// Creates the state with no reload pending.
    pub fn new(successor: Successor) -> Self {
        Reload {
            successor,
            check: None,
            responder: None,
            repeat: false,
        }
    }

    /// Path of the installed binary.
    pub fn program(&self) -> &Path {
        self.successor.program()
    }

    /// Starts a reload. The client gets a response only if the reload is refused. Otherwise its
    /// connection closes at the exec.
    pub fn start(
        &mut self,
        run_directory: &Path,
        manager: &mut ServiceManager,
        responder: Option<oneshot::Sender<Response>>,
    ) {
        if self.check.is_some() {
            match responder {
                Some(responder) => {
                    let busy = diagnostic!(E_RELOAD_BUSY);
                    // The client may have disconnected, here and below.
                    let _ = responder.send(Response::refused(busy));
                }
                None => self.repeat = true,
            }
            return;
        }
        manager.reloading();
        self.responder = responder;
        let check = self.successor.clone().check(run_directory.to_owned());
        self.check = Some(tokio::spawn(check));
    }

    /// Waits for the result of the successor's check. Cancel-safe.
    pub async fn checked(&mut self) -> Result<String, Diagnostic> {
        let Some(check) = &mut self.check else {
            return std::future::pending().await;
        };
        let result = check.await;
        self.check = None;
        result.unwrap_or_else(|error| Err(diagnostic!(E_RELOAD_REFUSED::check_panicked, error)))
    }

    /// Executes the successor if its check passed. Otherwise reports the refusal and returns.
    /// `tolerated_codes` are the codes of the network's current problems.
    pub fn hand_over(
        &mut self,
        checked: Result<String, Diagnostic>,
        state: &State,
        tolerated_codes: impl Iterator<Item = Code>,
        manager: &mut ServiceManager,
    ) {
        let program = self.successor.program().display().to_string();
        let refusal = match checked {
            Ok(version) => {
                let from = env!("CARGO_PKG_VERSION");
                tracing::info!(
                    program,
                    from,
                    to = version,
                    "reloading: the installed binary takes over"
                );
                let saved = state::save_tolerated_codes(state.run_directory(), tolerated_codes);
                if let Err(error) = saved {
                    tracing::debug!(%error, "cannot pass the current problems to the next binary");
                }
                let guard = self.spawn_guard(state, &version);
                let socket = guard.as_ref().map(|guard| &guard.socket);
                let exec_error = match self.successor.replace(state, socket) {
                    Ok(never) => match never {},
                    Err(error) => error,
                };
                if let Some(guard) = guard {
                    guard.dismiss();
                }
                diagnostic!(E_RELOAD_REFUSED::exec, program, error = exec_error)
            }
            Err(error) => error,
        };
        let message = text!(reload_refused, reason = refusal.message_text().clone());
        refusal.clone().with_message(message).log();
        manager.ready();
        if let Some(responder) = self.responder.take() {
            let _ = responder.send(Response::refused(refusal));
        }
        if std::mem::take(&mut self.repeat) {
            self.start(state.run_directory(), manager, None);
        }
    }

    /// Spawns the guard that rolls back if the successor fails. If that fails, the reload proceeds
    /// without one.
    fn spawn_guard(&self, state: &State, version: &str) -> Option<Guard> {
        let saved_config = probation::save_config(state.run_directory());
        if let Err(error) = &saved_config {
            tracing::debug!(%error, "a rollback would run this binary with the new config");
        }
        let options = GuardOptions {
            process: std::process::id().cast_signed(),
            config_before: saved_config.ok(),
            version: version.to_owned(),
            successor: self.successor.clone(),
        };
        match Guard::spawn(&options, state.lock()) {
            Ok(guard) => {
                service_manager::set_main_pid(guard.pid);
                Some(guard)
            }
            Err(error) => {
                log!(WARN, diagnostic!(W_RELOAD_GUARD::spawn), %error);
                None
            }
        }
    }
}
