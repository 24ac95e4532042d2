//! Maps inventory variables to config settings and converts their values.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::{Literal, Variable};

/// The type of a variable's config setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    Integer,
    /// An integer or a float.
    Number,
    Bool,
    /// A boolean or a string.
    BoolOrText,
    /// A boolean or a [`Kind::List`].
    BoolOrList,
    /// A string, or a dict of strings.
    Rate,
    /// A list, or a comma-separated string.
    List,
}

/// The config's sections, in file order.
pub const SECTIONS: [&str; 11] = [
    "node", "network", "cluster", "mesh", "snapshot", "backup", "k3s", "limits", "metrics", "ddns",
    "ingress",
];

/// Variable name, section, key and type, for each setting in the reference.
pub const VARIABLES: &[(&str, &str, &str, Kind)] = &[
    ("iface", "network", "interface", Kind::Text),
    ("network_mode", "network", "mode", Kind::Text),
    ("ip", "network", "addresses", Kind::List),
    ("gw", "network", "gateways", Kind::List),
    ("dns", "network", "dns", Kind::List),
    ("mtu", "network", "mtu", Kind::Integer),
    ("open", "network", "open", Kind::List),
    ("firewall", "network", "firewall", Kind::Text),
    ("tune_host", "network", "tune_host", Kind::Bool),
    ("udp_bursts", "network", "udp_bursts", Kind::Text),
    ("host_link", "network", "host_link", Kind::Bool),
    ("lan_access", "network", "lan_access", Kind::BoolOrList),
    ("storage_base", "node", "storage", Kind::Text),
    ("bulk_storage", "node", "bulk_storage", Kind::Text),
    ("volume_image", "node", "volume_image", Kind::Bool),
    ("data", "node", "data", Kind::List),
    ("cluster_name", "cluster", "name", Kind::Text),
    ("master", "cluster", "master", Kind::Text),
    ("masters", "cluster", "masters", Kind::List),
    ("anchors", "cluster", "anchors", Kind::List),
    ("ula", "cluster", "ula", Kind::Text),
    ("pod_cidrs", "cluster", "pod_cidrs", Kind::List),
    ("service_cidrs", "cluster", "service_cidrs", Kind::List),
    ("operator", "cluster", "operator", Kind::Text),
    ("mesh_port", "mesh", "port", Kind::Integer),
    ("mesh_ipv4", "mesh", "ipv4", Kind::Text),
    ("mesh_addressing", "mesh", "addressing", Kind::Text),
    ("mesh_endpoints", "mesh", "endpoints", Kind::List),
    ("mesh_open_port", "mesh", "open_port", Kind::Bool),
    ("mesh_relay", "mesh", "relay", Kind::BoolOrText),
    ("ddns_name", "ddns", "name", Kind::Text),
    ("ddns_provider", "ddns", "provider", Kind::Text),
    ("ddns_token_file", "ddns", "token_file", Kind::Text),
    ("ddns_username", "ddns", "username", Kind::Text),
    ("ddns_url", "ddns", "url", Kind::Text),
    ("ddns_families", "ddns", "families", Kind::List),
    (
        "ddns_combine_addresses",
        "ddns",
        "combine_addresses",
        Kind::Bool,
    ),
    ("snapshot_every", "snapshot", "every", Kind::Text),
    ("snapshot_recipient", "snapshot", "recipient", Kind::Text),
    ("snapshot_keep", "snapshot", "keep", Kind::Integer),
    ("snapshot_space", "snapshot", "space", Kind::Text),
    ("snapshot_agents", "snapshot", "agents", Kind::Integer),
    ("snapshot_rate", "snapshot", "rate", Kind::Text),
    ("backup_space", "backup", "space", Kind::Text),
    ("backup_directory", "backup", "directory", Kind::Text),
    ("backup_include", "backup", "include", Kind::List),
    ("k3s_enabled", "k3s", "enabled", Kind::Bool),
    ("k3s_binary", "k3s", "binary", Kind::Text),
    ("k3s_version", "k3s", "version", Kind::Text),
    ("k3s_sha256", "k3s", "sha256", Kind::Text),
    ("k3s_mirror", "k3s", "mirror", Kind::Text),
    ("k3s_ca_file", "k3s", "ca_file", Kind::Text),
    ("k3s_airgap_images", "k3s", "airgap_images", Kind::Text),
    ("k3s_args", "k3s", "args", Kind::List),
    ("k3s_drain", "k3s", "drain", Kind::Text),
    ("k3s_upgrade_timeout", "k3s", "upgrade_timeout", Kind::Text),
    (
        "k3s_cluster_upgrades",
        "k3s",
        "cluster_upgrades",
        Kind::Bool,
    ),
    ("limits_memory", "limits", "memory", Kind::Text),
    ("limits_cpu", "limits", "cpu", Kind::Number),
    ("limits_pids", "limits", "pids", Kind::Integer),
    ("limits_disk", "limits", "disk", Kind::Text),
    ("limits_bandwidth", "limits", "bandwidth", Kind::Rate),
    ("limits_auto_shaping", "limits", "auto_shaping", Kind::Bool),
    ("metrics_listen", "metrics", "listen", Kind::Text),
    ("ingress_enabled", "ingress", "enabled", Kind::Bool),
];

/// Iterates over the variable names.
pub fn names() -> impl Iterator<Item = &'static str> {
    VARIABLES.iter().map(|(name, ..)| *name)
}

/// Returns the items of a list or of a comma-separated string.
pub fn items(variable: &Variable) -> Vec<&str> {
    match &variable.value {
        Literal::List(items) => items.iter().filter_map(scalar).collect(),
        value => {
            let items = scalar(value).unwrap_or_default().split(',').map(str::trim);
            items.filter(|item| !item.is_empty()).collect()
        }
    }
}

/// Returns the masters in a node's variables, each with the variable that lists it.
pub fn masters<'a>(
    variables: &BTreeMap<&str, &'a Variable>,
) -> impl Iterator<Item = (&'a str, &'a Variable)> {
    let named = ["master", "masters"].map(|name| variables.get(name).copied());
    let named = named.into_iter().flatten();
    named.flat_map(|variable| {
        items(variable)
            .into_iter()
            .map(move |name| (name, variable))
    })
}

fn scalar(value: &Literal) -> Option<&str> {
    match value {
        Literal::Text(text) | Literal::Number(text) => Some(text.trim()),
        _ => None,
    }
}

pub fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Converts the value of the variable `name` to TOML.
pub fn value(name: &str, variable: &Variable, kind: Kind) -> Result<String, Diagnostic> {
    let scalar = variable.text();
    match (kind, &variable.value) {
        (Kind::Rate, Literal::Dict(_)) => match item(&variable.value) {
            Some(rates) => Ok(rates),
            None => Err(diagnostic!(E_INV_VALUE::rate, variable = name)),
        },
        (Kind::Text | Kind::Rate, _) => match scalar {
            Some(text) => Ok(quoted(text)),
            None => Err(diagnostic!(E_INV_VALUE::string, variable = name)),
        },
        (Kind::Integer, _) => match scalar.and_then(|text| text.parse::<i64>().ok()) {
            Some(number) => Ok(number.to_string()),
            None => Err(diagnostic!(E_INV_VALUE::integer, variable = name)),
        },
        (Kind::Number, _) => match scalar.and_then(|text| text.parse::<f64>().ok()) {
            Some(number) if number.is_finite() => Ok(number.to_string()),
            _ => Err(diagnostic!(E_INV_VALUE::number, variable = name)),
        },
        (Kind::Bool, _) => match scalar {
            Some("True" | "true" | "yes" | "on") => Ok("true".to_owned()),
            Some("False" | "false" | "no" | "off") => Ok("false".to_owned()),
            _ => Err(diagnostic!(E_INV_VALUE::boolean, variable = name)),
        },
        (Kind::BoolOrText, _) => match value(name, variable, Kind::Bool) {
            Ok(flag) => Ok(flag),
            Err(_) => value(name, variable, Kind::Text),
        },
        (Kind::BoolOrList, _) => {
            value(name, variable, Kind::Bool).or_else(|_| value(name, variable, Kind::List))
        }
        (Kind::List, Literal::Text(text)) if text.starts_with('[') && text.ends_with(']') => {
            Err(diagnostic!(E_INV_VALUE::unquoted_list, variable = name))
        }
        (Kind::List, Literal::Dict(_) | Literal::Null | Literal::Bool(_)) => {
            Err(diagnostic!(E_INV_VALUE::list, variable = name))
        }
        (Kind::List, Literal::List(items)) => {
            match items.iter().map(item).collect::<Option<Vec<_>>>() {
                Some(items) => Ok(format!("[{}]", items.join(", "))),
                None => Err(diagnostic!(E_INV_VALUE::list_item, variable = name)),
            }
        }
        (Kind::List, _) => {
            let items: Vec<String> = items(variable).into_iter().map(quoted).collect();
            Ok(format!("[{}]", items.join(", ")))
        }
    }
}

/// Converts a list item to TOML: a scalar, or a dict of scalars such as a gateway.
fn item(value: &Literal) -> Option<String> {
    let Literal::Dict(pairs) = value else {
        return scalar(value).map(quoted);
    };
    let pairs = pairs.iter().map(|(key, value)| {
        let key = scalar(key).filter(|key| key.bytes().all(|byte| byte.is_ascii_lowercase()))?;
        match value {
            Literal::Bool(flag) => Some(format!("{key} = {flag}")),
            value => Some(format!("{key} = {}", quoted(scalar(value)?))),
        }
    });
    let pairs: Vec<String> = pairs.collect::<Option<_>>()?;
    Some(format!("{{ {} }}", pairs.join(", ")))
}
