//! `[k3s]`: arguments and timeouts. The source of the binary is checked in `k3s_source`.

use std::ops::Range;
use std::time::Duration;

use hepto_base::units;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::source::EMBEDDED;
use hepto_k3s_settings::{Role, extra_args};

use super::units::explain;
use super::{Checker, k3s_source};
use crate::defaults::{DEFAULT_DRAIN, DEFAULT_UPGRADE_TIMEOUT};
use crate::file::{K3sSection, Text};
use crate::{ClusterSecret, K3s};

/// The systemd unit allows 180 s for a stop, and k3s needs part of that.
const MAX_DRAIN: Duration = Duration::from_secs(120);

const MIN_UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_UPGRADE_TIMEOUT: Duration = Duration::from_secs(7200);

/// Arguments whose value is a secret, which would be exposed in the config and in the process list.
const SECRET_FLAGS: &[&str] = &[
    "--datastore-endpoint",
    "--etcd-s3-access-key",
    "--etcd-s3-secret-key",
    "--vpn-auth",
];

/// Arguments whose value is a secret that hepto-node itself passes to k3s.
const TOKEN_FLAGS: &[&str] = &["--token", "-t", "--agent-token", "--cluster-secret"];

/// Returns `None` if k3s is disabled, or has no source or secret. `is_master` is `None` if the
/// names that determine it are invalid.
pub(super) fn k3s(
    file: &K3sSection,
    is_master: Option<bool>,
    secret: Option<ClusterSecret>,
    checker: &mut Checker<'_>,
) -> Option<K3s> {
    // Only an agent that runs k3s is restricted to the flags of an agent. After a demotion, the
    // others are dropped.
    let role = match is_master {
        Some(false) if is_enabled(file) && checker.master_state.lists.is_empty() => Role::Agent,
        _ => Role::Server,
    };
    let args = arguments(file.args.as_ref(), role, checker);
    let args = checker
        .master_state
        .k3s_args(is_master == Some(true), &args);
    let drain = checker.optional(&file.drain, drain);
    let upgrade_timeout = checker.optional(&file.upgrade_timeout, upgrade_timeout);
    if !is_enabled(file) {
        return None;
    }
    let source = k3s_source::source(file, EMBEDDED, checker);
    let images = k3s_source::images(file, source.as_ref(), checker);
    Some(K3s {
        source: source?,
        images,
        secret: secret?,
        args,
        drain: drain.unwrap_or(DEFAULT_DRAIN),
        upgrade_timeout: upgrade_timeout.unwrap_or(DEFAULT_UPGRADE_TIMEOUT),
        cluster_upgrades: file
            .cluster_upgrades
            .as_ref()
            .is_some_and(|value| *value.get_ref()),
    })
}

pub(super) fn is_enabled(file: &K3sSection) -> bool {
    file.enabled
        .as_ref()
        .is_none_or(|enabled| *enabled.get_ref())
}

fn arguments(texts: Option<&Vec<Text>>, role: Role, checker: &mut Checker<'_>) -> Vec<String> {
    let texts = texts.map(Vec::as_slice).unwrap_or_default();
    let mut after_secret = false;
    for text in texts {
        let (name, value) = text
            .get_ref()
            .split_once('=')
            .unwrap_or((text.get_ref(), ""));
        let is_secret = SECRET_FLAGS.contains(&name) || TOKEN_FLAGS.contains(&name);
        if after_secret || (is_secret && !value.is_empty()) {
            checker.secrets.push(text.span());
        }
        after_secret = is_secret && value.is_empty();
        if SECRET_FLAGS.contains(&name) {
            checker.report_at(text.span(), diagnostic!(E_K3S_ARG_SECRET, flag = name));
        }
    }
    let arguments: Vec<String> = texts.iter().map(|text| text.get_ref().clone()).collect();
    let errors = extra_args::check(&arguments).into_iter();
    for issue in errors.chain(extra_args::warnings(&arguments, role)) {
        checker.report_at(flag_span(issue.flag.as_deref(), texts), issue.diagnostic);
    }
    arguments
}

/// Returns the span of `flag`, or else of all arguments.
fn flag_span(flag: Option<&str>, texts: &[Text]) -> Range<usize> {
    let is_flag = |text: &&Text| {
        let name = text.get_ref().split('=').next();
        name.map(|name| name.trim_start_matches('-')) == flag
    };
    let bounds = || Some(texts.first()?.span().start..texts.last()?.span().end);
    texts
        .iter()
        .find(is_flag)
        .map(Text::span)
        .or_else(bounds)
        .unwrap_or_default()
}

fn drain(value: &str) -> Result<Duration, Diagnostic> {
    match units::parse_duration(value) {
        Ok(drain) if drain <= MAX_DRAIN => Ok(drain),
        Ok(_) => Err(diagnostic!(E_K3S_DRAIN::too_long, value)),
        Err(error) => Err(explain(error, diagnostic!(E_K3S_DRAIN::malformed, value))),
    }
}

fn upgrade_timeout(value: &str) -> Result<Duration, Diagnostic> {
    let bounds = MIN_UPGRADE_TIMEOUT..=MAX_UPGRADE_TIMEOUT;
    let invalid = diagnostic!(E_K3S_UPGRADE_TIMEOUT, value);
    match units::parse_duration(value) {
        Ok(timeout) if bounds.contains(&timeout) => Ok(timeout),
        Ok(_) => Err(invalid),
        Err(error) => Err(explain(error, invalid)),
    }
}
