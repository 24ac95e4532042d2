//! Validates a [`File`] into a [`Config`], reporting all semantic errors at once.

mod addressing;
mod backup;
mod cluster;
mod cluster_networks;
mod ddns;
mod gateway;
mod ingress;
mod k3s;
mod k3s_source;
mod lan_access;
mod limits;
mod master_snapshot;
mod mesh;
mod metrics;
mod nat;
mod network;
mod node;
mod overlay_addresses;
mod resolver;
mod shared_settings;
mod units;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use hepto_base::name::NameError;
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_net::Interface;
use ipnet::IpNet;

use super::diagnostic::{Report, Source, SpannedDiagnostic};
use super::file::{File, Spanned, Text};
use super::master_state::MasterState;
use super::mention::{Mention, render_mentions};
use super::{Config, FirewallMode, example, example_line, syntax};

pub use cluster_networks::default_ipv4_networks;
pub use limits::MIN_MASTER_MEMORY;
pub use network::describe_interfaces;
pub use shared_settings::shared;

/// Whether the key files that a config names must exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFilePolicy {
    Required,
    /// `join` checks the config before it receives the keys.
    Pending,
}

#[cfg(test)]
pub fn check(path: &Path, text: &str, host: &[Interface]) -> Result<(Config, Report), Report> {
    check_with(path, text, host, KeyFilePolicy::Required)
}

/// Validates the text of the config file `path` on a host with the interfaces `host`. Errors caused
/// by the host's current state are reported, but reject the file only if no [`Config`] can be
/// built.
pub fn check_with(
    path: &Path,
    text: &str,
    host: &[Interface],
    keys: KeyFilePolicy,
) -> Result<(Config, Report), Report> {
    let (config, report) = validate(path, text, Some(host), keys);
    match config {
        Some(config) if !report.has_file_errors() => Ok((config, report)),
        _ => {
            debug_assert_ne!(report.errors(), 0, "a rejected file must have an error");
            Err(report)
        }
    }
}

/// Runs only the host-independent checks: no file that the config refers to is accessed.
pub fn check_portable(path: &Path, text: &str) -> Report {
    validate(path, text, None, KeyFilePolicy::Required).1
}

/// Like [`check_portable`], for a config generated from another file. `show` formats a setting in
/// the syntax of that file.
pub fn check_portable_with(
    path: &Path,
    text: &str,
    show: impl Fn(&Mention<'_>) -> String,
) -> Report {
    let (file, mut checker) = Checker::new(text, None);
    config(path, &file, &mut checker);
    checker.into_report(path, text, |_, mention| show(mention))
}

fn validate(
    path: &Path,
    text: &str,
    host_interfaces: Option<&[Interface]>,
    keys: KeyFilePolicy,
) -> (Option<Config>, Report) {
    let (file, mut checker) = Checker::new(text, host_interfaces);
    checker.key_files = keys;
    let config = config(path, &file, &mut checker);
    let report = checker.into_report(path, text, |current, mention| mention.in_config(current));
    (config, report)
}

/// Checks every section, even if an earlier one is invalid.
fn config(path: &Path, file: &File, checker: &mut Checker<'_>) -> Option<Config> {
    let node = node::node(&file.node, checker);
    let network = network::network(&file.network, checker);
    let mut identity = cluster::identity(&file.cluster, checker);
    if let Some((node, identity)) = node.as_ref().zip(identity.as_mut()) {
        cluster::apply_master_state(node, identity, checker)?;
    }
    let plan = cluster_networks::plan(&file.cluster, &file.mesh, identity.as_ref(), checker);
    let mesh = mesh::mesh(&file.mesh, checker);
    if let Some(plan) = &plan
        && plan.disjoint(&file.network, checker)
    {
        overlay_addresses::reject(file, &plan.prefixes, checker);
    }
    let own_name = node.as_ref().map(|node| &node.name);
    if let Some((name, plan)) = own_name.zip(plan.as_ref()) {
        addressing::reject_reserved_address(&file.node, name, &plan.prefixes, checker);
    }
    let mut keys = cluster::keys(file, identity.as_ref(), own_name, checker);
    let operator = cluster::operator(&file.cluster, checker);
    let anchors = cluster::anchors(&file.cluster, identity.as_ref(), own_name, checker);
    let snapshot = master_snapshot::settings(&file.snapshot, checker);
    let is_master = (own_name.zip(identity.as_ref())).map(|(own, ids)| ids.masters.contains(own));
    let has_k3s = k3s::is_enabled(&file.k3s);
    let secret = keys.as_mut().and_then(|keys| keys.cluster.take());
    let k3s = k3s::k3s(&file.k3s, is_master, secret, checker);
    let limits = limits::limits(&file.limits, has_k3s, is_master == Some(true), checker);
    let disabled = match network.as_ref().map(|network| network.firewall) {
        _ if !has_k3s => Some(backup::Disabled::NoK3s),
        Some(FirewallMode::None) => Some(backup::Disabled::NoFirewall),
        _ => None,
    };
    let backup = backup::backup(&file.backup, node.as_ref(), disabled, checker);
    let metrics = metrics::metrics(&file.metrics, checker);
    let ddns = ddns::ddns(file, checker);
    let ingress = ingress::ingress(&file.ingress, has_k3s, checker);
    node::check_data_exposure(&file.node, node.as_ref(), keys.as_ref(), checker);

    let identity = identity?;
    let plan = plan?;
    let keys = keys?;
    Some(Config {
        path: super::config_path(path),
        text_path: path.to_owned(),
        node: node?,
        network: network?,
        mesh,
        snapshot,
        backup: backup?,
        cluster: super::Cluster {
            name: identity.name,
            masters: identity.masters,
            anchors,
            overlay_key: keys.overlay,
            prefixes: plan.prefixes,
            pod_cidrs: plan.pods,
            service_cidrs: plan.services,
            operator,
            key_files: keys.files,
        },
        k3s: if has_k3s { Some(k3s?) } else { None },
        limits,
        metrics,
        ddns: ddns?,
        ingress,
    })
}

/// State shared by all checks: the host, and the diagnostics reported so far.
struct Checker<'a> {
    /// The host's interfaces; `None` if the config is for another machine.
    host_interfaces: Option<&'a [Interface]>,
    key_files: KeyFilePolicy,
    /// Whether the node's stored state overrides the file.
    reads_master_state: bool,
    /// That state. It has a grant only on a master.
    master_state: MasterState,
    sections: BTreeMap<String, Range<usize>>,
    pruned: BTreeSet<String>,
    diagnostics: Vec<SpannedDiagnostic>,
    secrets: Vec<Range<usize>>,
    end: usize,
}

impl<'a> Checker<'a> {
    /// Parses `text`. Returns its valid part, and a checker that holds the syntax errors.
    fn new(text: &str, host_interfaces: Option<&'a [Interface]>) -> (File, Checker<'a>) {
        let parsed = syntax::parse(text);
        let checker = Checker {
            host_interfaces,
            key_files: KeyFilePolicy::Required,
            reads_master_state: host_interfaces.is_some(),
            master_state: MasterState::default(),
            sections: parsed.sections,
            pruned: parsed.pruned,
            diagnostics: parsed.diagnostics,
            secrets: Vec::new(),
            end: text.trim_end().len(),
        };
        (parsed.file, checker)
    }

    fn report(&mut self, diagnostic: SpannedDiagnostic) {
        self.diagnostics.push(diagnostic);
    }

    /// Reports a diagnostic about the file's content at `span`.
    fn report_at(&mut self, span: Range<usize>, diagnostic: Diagnostic) {
        self.report(SpannedDiagnostic::new(diagnostic).at(span));
    }

    /// Reports an error about `value`, which then has no result.
    fn reject<V, T>(&mut self, value: &Spanned<V>, error: Diagnostic) -> Option<T> {
        self.report_at(value.span(), error);
        None
    }

    /// Parses an optional setting. An invalid one also gives `None`; its error rejects the file, so
    /// the caller may continue with the default.
    fn optional<V: Borrow<B>, B: ?Sized, T>(
        &mut self,
        value: &Option<Spanned<V>>,
        parse: impl FnOnce(&B) -> Result<T, Diagnostic>,
    ) -> Option<T> {
        let value = value.as_ref()?;
        parse(value.get_ref().borrow()).map_or_else(|error| self.reject(value, error), Some)
    }

    /// Reports that the host's current state does not match the setting at `span`.
    fn report_host_error(&mut self, span: Range<usize>, diagnostic: Diagnostic) {
        self.report(SpannedDiagnostic::new(diagnostic).at(span).caused_by_host());
    }

    /// Builds the report, in source order. `show` formats a setting, given the section that
    /// contains the diagnostic.
    fn into_report(
        self,
        path: &Path,
        text: &str,
        show: impl Fn(Option<&str>, &Mention<'_>) -> String,
    ) -> Report {
        let start_of = |span: &Option<Range<usize>>| span.as_ref().map_or(usize::MAX, |s| s.start);
        let headers = &self.sections;
        let mut diagnostics = self.diagnostics;
        diagnostics.sort_by_key(|diagnostic| start_of(&diagnostic.span));
        for diagnostic in &mut diagnostics {
            let above = headers
                .iter()
                .filter(|(_, header)| header.start <= start_of(&diagnostic.span));
            let current = above.max_by_key(|(_, header)| header.start);
            let current = current.map(|(section, _)| section.as_str());
            let render = |message: &str| render_mentions(message, |mention| show(current, mention));
            diagnostic.format_settings(render);
        }
        Report {
            source: Source::new(path.display().to_string(), text, &self.secrets),
            diagnostics,
        }
    }

    /// Reports a missing value, unless an invalid one has already been reported for this key.
    fn required<'v, T>(&mut self, section: &str, key: &str, value: &'v Option<T>) -> Option<&'v T> {
        let path = format!("{section}.{key}");
        if value.is_none() && !self.already_reported(section, key) {
            let fix = example(&path).map(|example| text!(config_add_example, section, example));
            let diagnostic = diagnostic!(E_CONFIG_MISSING::key, key, section).with_fix(fix);
            self.report_at(self.section(section), diagnostic);
        }
        value.as_ref()
    }

    /// Whether an invalid value has already been reported for this key.
    fn already_reported(&self, section: &str, key: &str) -> bool {
        self.pruned.contains(section) || self.pruned.contains(&format!("{section}.{key}"))
    }

    /// Returns the span of a section header, or the end of the file if the section is absent.
    fn section(&self, section: &str) -> Range<usize> {
        self.sections
            .get(section)
            .cloned()
            .unwrap_or(self.end..self.end)
    }

    /// Parses a name, reporting an error if it is invalid.
    fn parse_name<T: FromStr<Err = NameError>>(&mut self, text: &Text) -> Option<T> {
        match text.get_ref().parse::<T>() {
            Ok(name) => Some(name),
            Err(error) => self.reject(text, error.diagnostic()),
        }
    }

    /// Parses a network prefix, which must have no host bits set.
    fn prefix(&mut self, text: &Text) -> Option<IpNet> {
        let value = text.get_ref();
        let diagnostic = match value.parse::<IpNet>() {
            Ok(net) if net == net.trunc() => return Some(net),
            Ok(net) => diagnostic!(E_NET_PREFIX::host_bits, value, network = net.trunc()),
            Err(_) => diagnostic!(E_NET_PREFIX::malformed, value),
        };
        self.reject(text, diagnostic)
    }

    /// Parses an absolute path.
    fn path(&mut self, text: &Text, key: &str) -> Option<PathBuf> {
        let written = PathBuf::from(text.get_ref());
        if written.is_absolute() {
            return Some(written);
        }
        self.reject(text, diagnostic!(E_PATH_RELATIVE::setting, key))
    }

    /// Returns the host interface that has this address.
    fn interface_with(&self, address: IpAddr) -> Option<&Interface> {
        let has_address =
            |host: &&Interface| host.addresses.iter().any(|net| net.addr() == address);
        self.host_interfaces?.iter().find(has_address)
    }
}

fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

#[cfg(test)]
mod tests;
