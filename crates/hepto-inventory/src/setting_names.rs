//! Translates config settings to inventory variables for diagnostics: `network.mode` becomes
//! `network_mode`.

use hepto_config::Mention;
use toml::{Table, Value};

use super::variables::VARIABLES;

/// Formats a setting in inventory syntax. A key without a variable keeps its name.
pub fn format_setting(mention: &Mention<'_>) -> String {
    let Mention {
        section,
        key,
        value,
    } = *mention;
    let mut variables = VARIABLES.iter();
    let known = variables.find(|(_, owner, name, _)| (*owner, *name) == (section, key));
    let variable = known.map_or(key, |(variable, ..)| variable);
    match value.and_then(parse_toml) {
        Some(value) => format!("`{variable}={}`", to_ini(&value)),
        None => format!("`{variable}`"),
    }
}

/// Parses a single TOML value.
fn parse_toml(text: &str) -> Option<Value> {
    let line: Table = format!("value = {text}").parse().ok()?;
    line.into_iter().next().map(|(_, value)| value)
}

/// Formats a value so that it is valid both on a host line and in a `vars` section.
fn to_ini(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Boolean(true) => "True".to_owned(),
        Value::Boolean(false) => "False".to_owned(),
        Value::Array(items) if items.iter().all(Value::is_str) => {
            items.iter().map(to_ini).collect::<Vec<_>>().join(",")
        }
        Value::Array(_) | Value::Table(_) => format!("'{}'", to_python(value)),
        other => other.to_string(),
    }
}

/// Formats a value as a Python literal.
fn to_python(value: &Value) -> String {
    let joined = |items: Vec<String>| items.join(", ");
    match value {
        Value::String(text) => format!("{text:?}"),
        Value::Array(items) => format!("[{}]", joined(items.iter().map(to_python).collect())),
        Value::Table(pairs) => {
            let pairs = pairs.iter();
            let pairs = pairs.map(|(key, value)| format!("{key:?}: {}", to_python(value)));
            format!("{{{}}}", joined(pairs.collect()))
        }
        other => to_ini(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_formatted_as_variables() {
        for (section, key, value, expected) in [
            ("network", "mode", None, "`network_mode`"),
            ("network", "mtu", Some("1400"), "`mtu=1400`"),
            ("network", "host_link", Some("true"), "`host_link=True`"),
            (
                "cluster",
                "pod_cidrs",
                Some("[\"172.16.0.0/14\", \"fd12::/56\"]"),
                "`pod_cidrs=172.16.0.0/14,fd12::/56`",
            ),
            (
                "network",
                "gateways",
                Some("[{ via = \"192.0.2.1\", onlink = true }]"),
                "`gw='[{\"onlink\": True, \"via\": \"192.0.2.1\"}]'`",
            ),
            ("node", "name", None, "`name`"),
        ] {
            let mention = Mention {
                section,
                key,
                value,
            };
            assert_eq!(format_setting(&mention), expected);
        }
    }
}
