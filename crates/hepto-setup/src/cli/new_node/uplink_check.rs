//! Checking a new node's plan with preflight, and falling back to another uplink where needed.

use std::net::SocketAddr;

use hepto_config::{Config, Mode};
use hepto_control::config_file::print_diagnostics;
use hepto_control::terminal::print;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic, text};
use hepto_net::{Interface, Netns};
use tokio::runtime::{Builder, Runtime};

use super::NewNode;
use crate::preflight::{self, CheckResult, Level, Report};
use crate::{Fallbacks, Uplink};

impl NewNode {
    /// Writes the config and checks everything that the node needs.
    ///
    /// `fetch_keys` runs last, inside the node's network, and only if no check has failed. So an
    /// invitation is not spent on a machine that cannot run the node.
    ///
    /// # Errors
    /// `E-SETUP-PREFLIGHT` if the node cannot run here yet, or the error of `fetch_keys`.
    pub fn check(
        &mut self,
        fetch_keys: impl AsyncFn(&mut NewNode, &Netns) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        eprintln!("Checking what the node needs; this takes ten to thirty seconds.");
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let report = runtime.block_on(self.find_working_uplink(fetch_keys));
        exit_on_interrupt(runtime);
        let report = report?;
        self.plan.add_router_endpoints(report.endpoints());
        self.save()?;
        let passed = report.passed;
        let interrupted = report.interrupted();
        print_problems(report)?;
        match passed {
            true => Ok(()),
            false if interrupted => Err(self.preflight_error().with_exit(Exit::Interrupted).into()),
            false => Err(self.preflight_error().into()),
        }
    }

    async fn find_working_uplink(
        &mut self,
        fetch_keys: impl AsyncFn(&mut NewNode, &Netns) -> anyhow::Result<()>,
    ) -> anyhow::Result<Report> {
        let mut fallbacks = Fallbacks::default();
        loop {
            self.save()?;
            let (config, warnings) = self.read_config()?;
            let mut fetched = Ok(());
            let last_step = async |entry: &Netns, mapped: &[SocketAddr], found: &[CheckResult]| {
                let has_failed = found.iter().any(|result| result.level == Level::Error);
                let has_fallback = self.fallback(&mut fallbacks.clone(), found).is_some();
                // A master needs no keys from other nodes.
                if has_failed || has_fallback || self.is_master {
                    return Vec::new();
                }
                fetched = fetch_keys(self, entry).await;
                match hepto_config::read(&self.files.config) {
                    Ok((config, _)) if fetched.is_ok() => {
                        preflight::check_anchors(&config, entry, mapped).await
                    }
                    _ => Vec::new(),
                }
            };
            let report = preflight::run_with(&config, &warnings.diagnostics, last_step).await;
            fetched?;
            let next = self.fallback(&mut fallbacks, &report.findings);
            let uplink = match next {
                Some(uplink) if !report.interrupted() => uplink,
                _ => return Ok(report),
            };
            if self
                .plan
                .uplink()
                .is_some_and(|current| current.mode == Mode::Nat)
            {
                // The last report will be about the earlier uplink again.
                print_problems(report)?;
            }
            eprintln!("That uplink does not work here. Trying {uplink}.");
            let mut plan = self.plan.clone();
            self.with_machine(|machine| plan.set_uplink(uplink, machine));
            self.plan = plan;
        }
    }

    fn read_config(&self) -> Result<(Config, hepto_config::Report), Diagnostic> {
        hepto_config::read_before_keys(&self.files.config).map_err(|report| {
            print_diagnostics(&report);
            let error = self.preflight_error().with_exit(Exit::BadConfig);
            match report
                .diagnostics
                .iter()
                .any(|diagnostic| diagnostic.code() == Code::E_NET_OVERLAP)
            {
                true if !self.is_master => error.with_fix(text!(setup_lan_overlap_fix)),
                _ => error,
            }
        })
    }

    fn fallback(&self, fallbacks: &mut Fallbacks, found: &[CheckResult]) -> Option<Uplink> {
        let uplink = self.plan.uplink()?;
        let results: Vec<_> = found
            .iter()
            .map(|result| (result.check, result.code()))
            .collect();
        let is_wireless = Interface::is_wireless("/sys".as_ref(), &uplink.interface);
        self.with_machine(|machine| fallbacks.next(uplink, &results, is_wireless, machine))
    }

    fn preflight_error(&self) -> Diagnostic {
        diagnostic!(E_SETUP_PREFLIGHT, node = self.files.node)
    }
}

/// Prints the warnings and errors of a report, if it has any.
pub fn print_problems(mut report: Report) -> std::io::Result<()> {
    report.findings.retain(|found| found.level != Level::Ok);
    match report.findings.is_empty() {
        true => Ok(()),
        false => print(report.text().as_bytes()),
    }
}

/// Preflight has installed signal handlers, which tokio never removes. This restores the effect of
/// those signals for the steps that follow.
pub fn exit_on_interrupt(runtime: Runtime) {
    std::thread::spawn(move || {
        if runtime.block_on(preflight::interruption()).is_ok() {
            std::process::exit(Exit::Interrupted as i32);
        }
    });
}
