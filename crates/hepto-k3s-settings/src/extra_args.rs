//! Parsing and validation of `k3s.args`, the operator's extra arguments for k3s.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::{Role, known_flags, refused_flags};

/// The default node lease duration of Kubernetes, and the shortest grace period that fits ours.
pub(crate) const MIN_GRACE_PERIOD: Duration = Duration::from_secs(40);

/// One argument in `k3s.args`: `--name=value`, `--name value` or `--name`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    pub name: String,
    pub value: Option<String>,
}

/// Parses `k3s.args` as k3s would. A bare value belongs to the preceding flag. The word after a
/// component flag (`--kubelet-arg`) is its value, even if it starts with a dash.
///
/// # Errors
/// Returns the zero-based positions of words that belong to no flag.
pub(crate) fn parse(extra: &[String]) -> Result<Vec<Argument>, Vec<usize>> {
    let mut arguments: Vec<Argument> = Vec::new();
    let mut stray = Vec::new();
    let mut expects_value = false;
    for (position, word) in extra.iter().enumerate() {
        let carrier = arguments
            .last()
            .is_some_and(|last| last.name.ends_with("-arg"));
        // The value of a flag such as `--kubelet-arg` may itself start with dashes.
        let name = if expects_value && carrier {
            None
        } else {
            word.strip_prefix("--").or_else(|| word.strip_prefix('-'))
        };
        match name {
            Some(name) if !name.is_empty() && !name.starts_with(['-', '=']) => {
                let (name, value) = match name.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (name, None),
                };
                expects_value = value.is_none();
                arguments.push(Argument {
                    name: name.to_owned(),
                    value,
                });
            }
            None if expects_value => {
                if let Some(last) = arguments.last_mut() {
                    last.value = Some(word.clone());
                }
                expects_value = false;
            }
            _ => stray.push(position),
        }
    }
    if stray.is_empty() {
        Ok(arguments)
    } else {
        Err(stray)
    }
}

/// A diagnostic about `k3s.args`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlagDiagnostic {
    /// The error or warning.
    pub diagnostic: Diagnostic,
    /// The affected k3s flag, without leading dashes.
    pub flag: Option<String>,
}

impl FlagDiagnostic {
    fn new(diagnostic: Diagnostic, flag: Option<&str>) -> Self {
        let flag = flag.map(str::to_owned);
        FlagDiagnostic { diagnostic, flag }
    }
}

/// Validates `k3s.args` before anything is created. Returns a diagnostic for each argument that k3s
/// could not parse or that would break the sandbox. Values are omitted, because they may be secret.
pub fn check(extra: &[String]) -> Vec<FlagDiagnostic> {
    let mut diagnostics = Vec::new();
    let mut report = |diagnostic, flag| diagnostics.push(FlagDiagnostic::new(diagnostic, flag));
    for (position, word) in (1..).zip(extra) {
        if word.chars().any(char::is_control) {
            report(
                diagnostic!(E_K3S_ARG_FORM::control_character, position),
                None,
            );
        }
    }
    let arguments = parse(extra).unwrap_or_else(|stray| {
        for index in stray {
            report(
                diagnostic!(E_K3S_ARG_FORM::stray, position = index + 1),
                None,
            );
        }
        Vec::new()
    });
    for Argument { name, value } in &arguments {
        if !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            report(diagnostic!(E_K3S_ARG_FORM::invalid_name), None);
        } else if let Some(refusal) = refused_flags::for_flag(name) {
            let flag = format!("--{}", refusal.flag);
            report((refusal.diagnostic)(&flag), Some(name.as_str()));
        } else if let Some(value) = value
            && let Some(refusal) = refused_flags::for_component(name, value)
        {
            let flag = format!("--{name}={}", refusal.flag);
            report((refusal.diagnostic)(&flag), Some(name.as_str()));
        }
    }
    diagnostics
}

/// Reports arguments that pass [`check`] but that k3s would ignore, exit on, or work badly with.
/// Most are typos.
pub fn warnings(extra: &[String], role: Role) -> Vec<FlagDiagnostic> {
    let arguments = parse(extra).unwrap_or_default();
    let mut names: Vec<&str> = arguments
        .iter()
        .map(|argument| argument.name.as_str())
        .collect();
    names.dedup();
    let check_name = |name: &&str| {
        let diagnostic = known_flags::check(name, role)?;
        Some(FlagDiagnostic::new(diagnostic, Some(name)))
    };
    names
        .iter()
        .filter_map(check_name)
        .chain(check_grace_period(extra))
        .collect()
}

/// Warns if `k3s.args` sets a grace period that can expire between two heartbeats.
pub(crate) fn check_grace_period(extra: &[String]) -> Option<FlagDiagnostic> {
    let flag = "kube-controller-manager-arg";
    let grace = component_setting(extra, flag, "node-monitor-grace-period")?;
    let is_short = humantime::parse_duration(&grace).ok()? < MIN_GRACE_PERIOD;
    (is_short && !sets_update_frequency(extra))
        .then(|| FlagDiagnostic::new(diagnostic!(W_K3S_ARG_GRACE), Some(flag)))
}

pub(crate) fn sets_update_frequency(extra: &[String]) -> bool {
    component_setting(extra, "kubelet-arg", "node-status-update-frequency").is_some()
}

/// Returns the last value that k3s's `flag` assigns to a component's `setting`.
pub fn component_setting(extra: &[String], flag: &str, setting: &str) -> Option<String> {
    let arguments = parse(extra).unwrap_or_default();
    arguments.iter().rev().find_map(|argument| {
        let (name, value) = argument.value.as_deref()?.split_once('=')?;
        (argument.name == flag && name.trim_start_matches('-') == setting).then(|| value.to_owned())
    })
}
