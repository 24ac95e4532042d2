//! `[cluster]`: names, anchors and keys.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use hepto_base::name::{ClusterName, NodeName};
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_mesh::identity::parse_fingerprint;
use hepto_mesh::key_derivation::{AgentKey, ClusterKey, KeyError, OverlayKey};
use zeroize::Zeroizing;

use super::network::is_reachable;
use super::{Checker, KeyFilePolicy, SpannedDiagnostic, k3s};
use crate::DEFAULT_PORT;
use crate::file::{ClusterSection, File, Text};
use crate::master_state::MasterState;
use crate::secret_file::{self, SystemRandom, quote};
use crate::{Anchor, ClusterSecret, KeyFiles, Masters, Node};

/// The maximum length of a DNS name (RFC 1035 §3.1), in bytes.
const MAX_HOST_LEN: usize = 253;

/// The cluster's name and masters.
pub(super) struct Identity {
    pub(super) name: ClusterName,
    pub(super) masters: Masters,
}

pub(super) fn identity(file: &ClusterSection, checker: &mut Checker<'_>) -> Option<Identity> {
    let name = checker.required("cluster", "name", &file.name);
    let name = name.and_then(|text| checker.parse_name(text));
    let masters = masters(file, checker);
    Some(Identity {
        name: name?,
        masters: masters?,
    })
}

/// Applies what `master promote` and `master demote` have stored. Returns `None` if that is
/// unreadable.
pub(super) fn apply_master_state(
    node: &Node,
    identity: &mut Identity,
    checker: &mut Checker<'_>,
) -> Option<()> {
    if !checker.reads_master_state {
        return Some(());
    }
    let mut state = match MasterState::read(&node.storage.join(node.name.as_str())) {
        Ok(state) => state,
        Err(error) => {
            checker.report(SpannedDiagnostic::new(error).caused_by_host());
            return None;
        }
    };
    let configured: Vec<NodeName> = identity.masters.iter().cloned().collect();
    if let Some(masters) = state.effective(&node.name, &configured) {
        identity.masters = masters;
    }
    if !identity.masters.contains(&node.name) {
        state.grant = None;
    }
    checker.master_state = state;
    Some(())
}

fn masters(file: &ClusterSection, checker: &mut Checker<'_>) -> Option<Masters> {
    let Some(texts) = &file.masters else {
        if checker.already_reported("cluster", "masters") {
            return None;
        }
        let master = checker.required("cluster", "master", &file.master);
        return Some(Masters::single(checker.parse_name(master?)?));
    };
    if let Some(master) = &file.master {
        return checker.reject(master, diagnostic!(E_CONFIG_MASTERS::both_keys));
    }
    let mut names: Vec<NodeName> = Vec::new();
    for text in texts {
        let name = checker.parse_name(text)?;
        if names.contains(&name) {
            return checker.reject(text, diagnostic!(E_CONFIG_MASTERS::duplicate, name));
        }
        names.push(name);
    }
    let diagnostic = match names.len() {
        1 | 3 | 5 => return Masters::new(names),
        0 => diagnostic!(E_CONFIG_MASTERS::empty),
        2 => diagnostic!(E_CONFIG_MASTERS::two),
        4 => diagnostic!(E_CONFIG_MASTERS::four),
        count => diagnostic!(E_CONFIG_MASTERS::too_many, count),
    };
    let location = texts.first().zip(texts.last());
    let location = location.map_or_else(
        || checker.section("cluster"),
        |(first, last)| first.span().start..last.span().end,
    );
    checker.report_at(location, diagnostic);
    None
}

pub(super) fn anchors(
    file: &ClusterSection,
    identity: Option<&Identity>,
    own_name: Option<&NodeName>,
    checker: &mut Checker<'_>,
) -> Vec<Anchor> {
    let texts = file.anchors.as_deref().unwrap_or_default();
    let has_none = texts.is_empty() && !checker.already_reported("cluster", "anchors");
    if has_none
        && identity
            .is_some_and(|identity| own_name.is_some_and(|name| *name != *identity.masters.first()))
    {
        checker.report_at(checker.section("cluster"), diagnostic!(W_MESH_ANCHORS));
    }
    let mut anchors: Vec<Anchor> = Vec::new();
    for text in texts {
        match anchor(text.get_ref()) {
            Ok(anchor) if anchors.contains(&anchor) => {
                let diagnostic = diagnostic!(W_MESH_ANCHOR_DUP, anchor = text.get_ref());
                checker.report_at(text.span(), diagnostic);
            }
            Ok(anchor) => anchors.push(anchor),
            Err(diagnostic) => checker.report_at(text.span(), diagnostic),
        }
    }
    anchors
}

/// Parses `host`, `host:port`, `v4`, `v4:port`, `v6`, `[v6]` or `[v6]:port`.
pub(super) fn anchor(written: &str) -> Result<Anchor, Diagnostic> {
    let (host, port) = split_port(written)?;
    let port = match port.map(str::parse) {
        None => DEFAULT_PORT,
        Some(Ok(port)) if port != 0 => port,
        Some(_) => {
            return Err(diagnostic!(
                E_MESH_ANCHOR::invalid_port,
                anchor = written,
                host,
                port = DEFAULT_PORT
            ));
        }
    };
    match host.parse::<IpAddr>() {
        Ok(address) if !is_reachable(address) => {
            Err(diagnostic!(E_MESH_ANCHOR::unreachable, address))
        }
        Err(_) if !is_host_name(host) => {
            Err(diagnostic!(E_MESH_ANCHOR::malformed, anchor = written))
        }
        _ => Ok(Anchor {
            host: host.to_owned(),
            port,
        }),
    }
}

/// Splits an anchor into host and port, allowing for the colons in IPv6 addresses.
fn split_port(written: &str) -> Result<(&str, Option<&str>), Diagnostic> {
    if let Some(rest) = written.strip_prefix('[') {
        return match rest.split_once(']') {
            Some((host, "")) => Ok((host, None)),
            Some((host, port)) => Ok((host, Some(port.strip_prefix(':').unwrap_or(port)))),
            None => Err(diagnostic!(
                E_MESH_ANCHOR::unclosed_bracket,
                anchor = written
            )),
        };
    }
    if written.parse::<Ipv6Addr>().is_ok() || written.contains('/') {
        return Ok((written, None));
    }
    let Some((host, port)) = written.rsplit_once(':') else {
        return Ok((written, None));
    };
    if !host.contains(':') {
        return Ok((host, Some(port)));
    }
    Err(match host.parse::<Ipv6Addr>() {
        Ok(_) => diagnostic!(
            E_MESH_ANCHOR::missing_brackets,
            anchor = written,
            host,
            port
        ),
        Err(_) => diagnostic!(E_MESH_ANCHOR::invalid_ipv6, anchor = written),
    })
}

/// Whether `host` is a DNS name (RFC 1123 §2.1). A numeric last label indicates a mistyped IPv4
/// address.
fn is_host_name(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let label = |label: &str| {
        let inner = |c: char| c.is_ascii_alphanumeric() || c == '-';
        (1..=63).contains(&label.len())
            && label.chars().all(inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let last = host.rsplit('.').next().unwrap_or_default();
    host.len() <= MAX_HOST_LEN && host.split('.').all(label) && last.parse::<u64>().is_err()
}

/// Parses the fingerprint of the operator key, if one is set.
pub(super) fn operator(file: &ClusterSection, checker: &mut Checker<'_>) -> Option<[u8; 20]> {
    let text = file.operator.as_ref()?;
    let written = text.get_ref();
    let operator = parse_fingerprint(written);
    if operator.is_none() {
        let is_secret = written.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-");
        let diagnostic = if is_secret {
            checker.secrets.push(text.span());
            diagnostic!(E_KEY_INLINE::operator)
        } else {
            diagnostic!(E_CONFIG_OPERATOR, value = written)
        };
        checker.report_at(text.span(), diagnostic);
    }
    operator
}

/// The keys read from the key files.
pub(super) struct Keys {
    pub(super) overlay: OverlayKey,
    pub(super) cluster: Option<ClusterSecret>,
    pub(super) files: KeyFiles,
}

pub(super) fn keys(
    file: &File,
    identity: Option<&Identity>,
    own_name: Option<&NodeName>,
    checker: &mut Checker<'_>,
) -> Option<Keys> {
    let has_k3s = k3s::is_enabled(&file.k3s);
    let file = &file.cluster;
    let overlay_file = checker.required("cluster", "overlay_key_file", &file.overlay_key_file);
    let (overlay_path, overlay) = key_file(overlay_file, "overlay", checker).unzip();
    let (cluster_path, cluster) =
        key_file(file.cluster_key_file.as_ref(), "cluster", checker).unzip();
    let (agent_path, agent) = key_file(file.agent_key_file.as_ref(), "agent", checker).unzip();
    if let (Some(overlay), Some(cluster), Some(location)) =
        (&overlay, &cluster, &file.cluster_key_file)
        && overlay == cluster
    {
        checker.report_at(location.span(), diagnostic!(E_KEY_SAME::key_files));
    }
    let overlay = parse_key(overlay, file.overlay_key_file.as_ref(), checker);
    let cluster: Option<ClusterKey> = parse_key(cluster, file.cluster_key_file.as_ref(), checker);
    let agent: Option<AgentKey> = parse_key(agent, file.agent_key_file.as_ref(), checker);

    let is_master = identity
        .zip(own_name)
        .map(|(identity, name)| identity.masters.contains(name));
    let secret = match (has_k3s, is_master) {
        (true, Some(true)) => {
            let grant = checker.master_state.grant.as_ref();
            let granted: Option<ClusterKey> =
                grant.and_then(|grant| grant.cluster_key.parse().ok());
            if granted.is_none() {
                master_needs_cluster_key(file, checker);
            }
            cluster.or(granted).map(ClusterSecret::Master)
        }
        (true, Some(false)) => {
            agent_needs_one_key(file, checker);
            let derived = cluster
                .zip(identity)
                .map(|(key, identity)| key.agent(&identity.name));
            agent.or(derived).map(ClusterSecret::Agent)
        }
        _ => None,
    };
    let files = KeyFiles {
        overlay: overlay_path?,
        cluster: cluster_path,
        agent: agent_path,
    };
    Some(Keys {
        overlay: overlay?,
        cluster: secret,
        files,
    })
}

fn master_needs_cluster_key(file: &ClusterSection, checker: &mut Checker<'_>) {
    if let Some(text) = &file.agent_key_file {
        checker.report_at(text.span(), diagnostic!(E_KEY_ROLE));
    }
    checker.required("cluster", "cluster_key_file", &file.cluster_key_file);
}

fn agent_needs_one_key(file: &ClusterSection, checker: &mut Checker<'_>) {
    match (&file.cluster_key_file, &file.agent_key_file) {
        (Some(cluster), Some(agent)) => {
            let diagnostic = SpannedDiagnostic::new(diagnostic!(E_KEY_BOTH)).at(cluster.span());
            let label = "enough for a node that is not the master";
            checker.report(diagnostic.related(agent.span(), label));
        }
        (Some(cluster), None) => checker.report_at(cluster.span(), diagnostic!(W_KEY_CLUSTER)),
        (None, Some(_)) => {}
        (None, None) if checker.already_reported("cluster", "agent_key_file") => {}
        (None, None) => {
            let diagnostic = diagnostic!(E_CONFIG_MISSING::agent_key_file);
            checker.report_at(checker.section("cluster"), diagnostic);
        }
    }
}

fn key_file(
    text: Option<&Text>,
    purpose: &str,
    checker: &mut Checker<'_>,
) -> Option<(PathBuf, Zeroizing<String>)> {
    let text = text?;
    let path = Path::new(text.get_ref());
    // A base64 key can start with a slash, like a path.
    let is_key = || text.get_ref().parse::<OverlayKey>().is_ok() && !path.exists();
    if !path.is_absolute() || is_key() {
        // The value may be the key itself.
        checker.secrets.push(text.span());
        let diagnostic = diagnostic!(E_PATH_RELATIVE::key_file, kind = purpose);
        return checker.reject(text, diagnostic);
    }
    checker.host_interfaces?;
    match secret_file::read_lenient(path) {
        Ok((key, exposed)) => {
            // Not fatal: a node that has run before has already used this key.
            if let Some(error) = exposed {
                checker.report(key_file_error(&error, purpose).at(text.span()));
            }
            Some((path.to_owned(), key))
        }
        Err(secret_file::Error::Absent(_) | secret_file::Error::Empty(_))
            if checker.key_files == KeyFilePolicy::Pending =>
        {
            // This is 32 letters and digits, which is a valid key of any kind.
            Some((path.to_owned(), ClusterKey::generate(&mut SystemRandom)))
        }
        Err(error) => {
            checker.report(key_file_error(&error, purpose).at(text.span()));
            None
        }
    }
}

fn key_file_error(error: &secret_file::Error, purpose: &str) -> SpannedDiagnostic {
    let mut diagnostic = error.diagnostic();
    if let secret_file::Error::Absent(path) | secret_file::Error::Empty(path) = error {
        let path = quote(path);
        let mut command = format!("hepto-node keys generate {purpose} --out {path}");
        if matches!(error, secret_file::Error::Empty(_)) {
            // `keys generate` never overwrites a file.
            command = format!("rm {path}; {command}");
        }
        diagnostic = diagnostic.with_fix(match purpose {
            "agent" => text!(key_file_derive_agent),
            // Only the master has this key.
            "cluster" => text!(key_file_copy_cluster, command),
            _ => text!(key_file_copy_overlay, command),
        });
    }
    let diagnostic = SpannedDiagnostic::new(diagnostic);
    match error {
        secret_file::Error::Content(_) | secret_file::Error::Empty(_) => diagnostic,
        _ => diagnostic.caused_by_host(),
    }
}

fn parse_key<T: FromStr<Err = KeyError>>(
    key: Option<Zeroizing<String>>,
    location: Option<&Text>,
    checker: &mut Checker<'_>,
) -> Option<T> {
    match key?.parse::<T>() {
        Ok(key) => Some(key),
        Err(error) => checker.reject(location?, error.diagnostic()),
    }
}
