//! `hepto-node node preflight`: tests whether a node can run on this machine.
//!
//! `machine` inspects the host. `storage` writes and mounts in the storage directory. `uplink`
//! temporarily creates the node's network, and probes the gateways, the resolvers, the Internet and
//! the `anchors` from inside it. If the node is running, its existing network is used. Nothing is
//! left behind.

mod anchors;
mod leftovers;
mod machine;
mod storage;
mod uplink;

use std::fmt::Write as _;
use std::net::SocketAddr;

use hepto_config::{Config, Severity, SpannedDiagnostic};
use hepto_diagnostic::{Code, Diagnostic};
use hepto_net::Netns;
use schemars::JsonSchema;
use serde::Serialize;

pub use anchors::check as check_anchors;
pub use leftovers::{interruption, remove_leftovers};
pub use storage::{MIN_FREE_BYTES, check as check_storage};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The check passed.
    Ok,
    /// The node can run, with some limitation.
    Warning,
    /// The node cannot run.
    Error,
}

/// The result of one check.
#[derive(Debug, Clone, Serialize)]
#[serde(into = "CheckResultJson")]
pub struct CheckResult {
    /// The stable, dotted name of the check, such as `machine.clock`.
    pub check: &'static str,
    /// The severity.
    pub level: Level,
    /// The external endpoint of a port mapping that the router created.
    pub endpoint: Option<SocketAddr>,
    outcome: Outcome,
}

#[derive(Debug, Clone)]
enum Outcome {
    /// Holds a description of what was verified.
    Passed(String),
    Failed(Diagnostic),
}

impl CheckResult {
    fn ok(check: &'static str, message: impl Into<String>) -> CheckResult {
        CheckResult {
            check,
            level: Level::Ok,
            endpoint: None,
            outcome: Outcome::Passed(message.into()),
        }
    }

    /// Creates an error or a warning, according to the diagnostic's code.
    fn failed(check: &'static str, diagnostic: Diagnostic) -> CheckResult {
        let level = match diagnostic.code().severity() {
            hepto_diagnostic::Severity::Error => Level::Error,
            _ => Level::Warning,
        };
        CheckResult {
            check,
            level,
            endpoint: None,
            outcome: Outcome::Failed(diagnostic),
        }
    }

    /// Converts an error that the node would also hit at startup.
    fn startup_error(check: &'static str, error: impl Into<Diagnostic>) -> CheckResult {
        CheckResult {
            level: Level::Error,
            ..CheckResult::failed(check, error.into())
        }
    }

    /// Converts a diagnostic of `config check`.
    fn from_config(spanned: &SpannedDiagnostic) -> CheckResult {
        let level = match spanned.severity {
            Severity::Error => Level::Error,
            Severity::Warning => Level::Warning,
        };
        CheckResult {
            level,
            ..CheckResult::failed("config", spanned.diagnostic.clone())
        }
    }

    /// Returns the diagnostic, unless the check passed.
    pub fn diagnostic(&self) -> Option<&Diagnostic> {
        match &self.outcome {
            Outcome::Passed(_) => None,
            Outcome::Failed(diagnostic) => Some(diagnostic),
        }
    }

    /// Returns the stable code, unless the check passed.
    pub fn code(&self) -> Option<Code> {
        self.diagnostic().map(Diagnostic::code)
    }
}

/// The result of one check.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Finding")]
struct CheckResultJson {
    /// The stable, dotted name of the check, such as `machine.clock`.
    check: &'static str,
    /// The severity.
    level: Level,
    /// The stable code; absent if the check passed.
    code: Option<&'static str>,
    /// A description of the result.
    what: String,
    /// The reason why it matters.
    why: Option<String>,
    /// The command or setting that fixes it.
    fix: Option<String>,
}

impl From<CheckResult> for CheckResultJson {
    fn from(result: CheckResult) -> CheckResultJson {
        CheckResultJson {
            check: result.check,
            level: result.level,
            code: result.code().map(Code::as_str),
            what: match &result.outcome {
                Outcome::Passed(message) => message.clone(),
                Outcome::Failed(diagnostic) => diagnostic.message(),
            },
            why: result.diagnostic().and_then(Diagnostic::why),
            fix: result.diagnostic().and_then(Diagnostic::fix),
        }
    }
}

/// The results of all checks.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Report {
    /// `CLUSTER.NODE`; absent if the config is invalid.
    pub node: Option<String>,
    /// Whether all checks ran and none reported an error.
    pub passed: bool,
    /// The findings, in the order of the checks.
    #[schemars(with = "Vec<CheckResultJson>")]
    pub findings: Vec<CheckResult>,
}

impl Report {
    /// Builds the report for an invalid config, with which no other check can run.
    pub fn invalid_config(diagnostics: &[SpannedDiagnostic]) -> Report {
        Report::new(
            None,
            diagnostics.iter().map(CheckResult::from_config).collect(),
        )
    }

    fn new(node: Option<String>, findings: Vec<CheckResult>) -> Report {
        let mut report = Report {
            node,
            passed: findings.iter().all(|finding| finding.level != Level::Error),
            findings,
        };
        report.passed &= !report.interrupted();
        report
    }

    /// Returns whether Ctrl-C stopped the checks early.
    pub fn interrupted(&self) -> bool {
        let mut codes = self.findings.iter().filter_map(CheckResult::code);
        codes.any(|code| code == Code::W_PREFLIGHT_INTERRUPTED)
    }

    /// Returns the external endpoints that the router claims to have mapped.
    pub fn endpoints(&self) -> impl Iterator<Item = SocketAddr> {
        self.findings.iter().filter_map(|finding| finding.endpoint)
    }

    /// Renders the findings in order, followed by a one-line summary.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for finding in self.findings.iter().cloned().map(CheckResultJson::from) {
            let mark = match finding.level {
                Level::Ok => "ok     ",
                Level::Warning => "warning",
                Level::Error => "ERROR  ",
            };
            let code = finding
                .code
                .map(|code| format!("[{code}] "))
                .unwrap_or_default();
            let _ = writeln!(out, "{mark}  {:<18} {code}{}", finding.check, finding.what);
            if let Some(why) = finding.why {
                let _ = writeln!(out, "         why: {why}");
            }
            if let Some(fix) = finding.fix {
                let _ = writeln!(out, "         fix: {fix}");
            }
        }
        let count = |level| {
            self.findings
                .iter()
                .filter(|finding| finding.level == level)
                .count()
        };
        let errors = count(Level::Error);
        let warnings = count(Level::Warning);
        let _ = match (errors, warnings) {
            (0, _) if !self.passed => writeln!(out, "some checks were skipped"),
            (0, 0) => writeln!(out, "a node can run here"),
            (0, warnings) => writeln!(out, "a node can run here; {warnings} to review"),
            (errors, _) => writeln!(out, "a node cannot run here yet: {errors} to fix"),
        };
        out
    }
}

/// Runs all checks. `diagnostics` are the config's warnings, which are included in the report.
pub async fn run(config: &Config, diagnostics: &[SpannedDiagnostic]) -> Report {
    let last_step = async |entry: &Netns, mapped: &[SocketAddr], _: &[CheckResult]| {
        check_anchors(config, entry, mapped).await
    };
    run_with(config, diagnostics, last_step).await
}

/// Like [`run`], with `last_step` in place of the check of the anchors. It gets the node's network,
/// the router's port mappings and the findings so far, and is skipped if there is no uplink.
pub async fn run_with(
    config: &Config,
    diagnostics: &[SpannedDiagnostic],
    last_step: impl AsyncFnOnce(&Netns, &[SocketAddr], &[CheckResult]) -> Vec<CheckResult>,
) -> Report {
    let mut findings = vec![CheckResult::ok(
        "config",
        format!("{} is valid", config.path.display()),
    )];
    findings.extend(diagnostics.iter().map(CheckResult::from_config));
    findings.extend(machine::check(config));
    findings.extend(storage::check(config));
    let last_step = async |entry: &Netns, mapped: &[SocketAddr], uplink: &[CheckResult]| {
        last_step(entry, mapped, &[&findings, uplink].concat()).await
    };
    let uplink = uplink::check(config, last_step).await;
    findings.extend(uplink);
    Report::new(Some(config.instance()), findings)
}
