//! The k3s settings that must be equal on all masters.
//!
//! k3s compares some of them, only when a server joins, and exits on a difference
//! (`CriticalControlArgs` in its pkg/daemons/config). It never compares those that shape the
//! bundled manifests: each server applies its own, and deletes what it has disabled.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blake2::{Blake2s256, Digest};
use ipnet::IpNet;
use serde_json::Value;

use crate::argument::{self, Arguments};
use crate::role::Role;

/// The method of comparing a flag's values.
#[derive(Debug, Clone, Copy)]
enum Kind {
    /// On or off; the last value counts.
    Switch,
    /// The last value counts; this is k3s's default.
    Text(&'static str),
    /// A comma-separated list whose order matters.
    List,
    /// A comma-separated list whose order does not matter.
    Set,
}

/// The position of a flag is part of the [`SettingsDigest`] format: append only.
const FLAGS: [(&str, Kind); 18] = [
    ("disable", Kind::Set),
    ("cluster-cidr", Kind::List),
    ("service-cidr", Kind::List),
    ("cluster-dns", Kind::List),
    ("cluster-domain", Kind::Text("cluster.local")),
    ("default-local-storage-path", Kind::Text("")),
    ("disable-cloud-controller", Kind::Switch),
    ("disable-helm-controller", Kind::Switch),
    ("disable-network-policy", Kind::Switch),
    ("embedded-registry", Kind::Switch),
    ("flannel-ipv6-masq", Kind::Switch),
    ("helm-job-image", Kind::Text("")),
    ("secrets-encryption", Kind::Switch),
    ("secrets-encryption-provider", Kind::Text("aescbc")),
    ("service-node-port-range", Kind::Text("30000-32767")),
    ("servicelb-namespace", Kind::Text("kube-system")),
    ("supervisor-metrics", Kind::Switch),
    ("system-default-registry", Kind::Text("")),
];
/// The bytes of a digest that cover all flags.
const TOTAL_BYTES: usize = 4;

/// Whether all masters need the same value of this flag.
pub(crate) fn is_shared_flag(name: &str) -> bool {
    FLAGS.iter().any(|(flag, _)| *flag == name)
}

impl Kind {
    fn default(self) -> &'static str {
        match self {
            Kind::Switch => "false",
            Kind::Text(default) => default,
            Kind::List | Kind::Set => "",
        }
    }

    /// Returns a canonical form, so that equivalent values compare equal.
    fn normalize(self, value: &Value) -> String {
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        let values: Vec<String> = match value {
            Value::Array(items) => items.iter().map(text).collect(),
            single => vec![text(single)],
        };
        let last = values.last().map_or(self.default(), String::as_str);
        let items = values
            .iter()
            .flat_map(|list| list.split(','))
            .map(str::trim);
        let items = items.filter(|item| !item.is_empty());
        match self {
            Kind::Switch => matches!(&*last.to_lowercase(), "1" | "t" | "true").to_string(),
            Kind::Text(_) => last.to_owned(),
            Kind::List => items.collect::<Vec<_>>().join(","),
            Kind::Set => {
                let sorted: BTreeSet<_> = items.collect();
                sorted.into_iter().collect::<Vec<_>>().join(",")
            }
        }
    }
}

/// The values of those flags on one master, without the ones that have k3s's default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSettings(BTreeMap<&'static str, String>);

impl ServerSettings {
    /// Returns the settings of a master with these `k3s.args` and networks. Only a cluster that
    /// hepto-node created can have several masters, so its defaults apply.
    pub fn configured(args: &[String], pods: &[IpNet], services: &[IpNet]) -> ServerSettings {
        ServerSettings::of(&Arguments {
            pods: pods.to_vec(),
            services: services.to_vec(),
            extra: args.to_vec(),
            ..Arguments::new(Role::Server, "any".parse().expect("a valid name"))
        })
    }

    /// Returns the settings of a master with these arguments.
    pub fn of(arguments: &Arguments) -> ServerSettings {
        ServerSettings::parse(&argument::render(arguments))
    }

    /// Returns whether ServiceLB is disabled, and no other cloud controller replaces k3s's.
    pub fn disables_service_lb(&self) -> bool {
        let disabled = self.0.get("disable").map_or("", String::as_str);
        disabled.split(',').any(|name| name == "servicelb")
            && !self.0.contains_key("disable-cloud-controller")
    }

    /// Extracts the settings from a config file that [`argument::render`] wrote.
    pub fn parse(config: &str) -> ServerSettings {
        let values = config.lines().filter_map(|line| {
            let (name, kind, value) = split(line)?;
            let value = kind.normalize(&serde_json::from_str(value).ok()?);
            (value != kind.default()).then_some((name, value))
        });
        ServerSettings(values.collect())
    }

    /// Returns `config` with these settings in place of its own. Lines that already agree are
    /// unchanged.
    pub fn apply_to(&self, config: &str) -> String {
        let own = ServerSettings::parse(config);
        let differs = |name: &str| own.0.get(name) != self.0.get(name);
        let kept = config
            .lines()
            .filter(|line| !split(line).is_some_and(|(name, ..)| differs(name)));
        let added = self.0.iter().filter(|(name, _)| differs(name));
        let added = added.map(|(name, value)| match *name {
            // As `render` writes hepto-node's default, so that going back to it changes no byte and
            // restarts nothing.
            "disable" if value == "servicelb,traefik" => {
                "disable: [\"traefik\", \"servicelb\"]\n".to_owned()
            }
            _ => format!("{name}: {}\n", Value::from(value.as_str())),
        });
        kept.map(|line| format!("{line}\n")).chain(added).collect()
    }

    /// Returns the digest that masters publish for comparison.
    pub fn digest(&self) -> SettingsDigest {
        let entry = |name: &str| {
            let value = self.0.get(name);
            value.map_or_else(String::new, |value| format!("{name}={value}\0"))
        };
        let entries = FLAGS.map(|(name, _)| entry(name));
        let total = Blake2s256::digest(entries.concat());
        let each = entries.iter().map(|entry| Blake2s256::digest(entry)[0]);
        SettingsDigest(total[..TOTAL_BYTES].iter().copied().chain(each).collect())
    }
}

impl fmt::Display for ServerSettings {
    /// The `k3s.args` that result in these settings; the networks are not among them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let defaults = ServerSettings::configured(&[], &[], &[]);
        let flags = FLAGS.iter().filter(|(name, _)| !name.ends_with("-cidr"));
        let args: Vec<String> = flags
            .filter(|(name, _)| self.0.get(name) != defaults.0.get(name))
            .map(|(name, kind)| {
                let value = self.0.get(name).map_or(kind.default(), String::as_str);
                format!("--{name}={value}")
            })
            .collect();
        if args.is_empty() {
            f.write_str("the defaults")
        } else {
            f.write_str(&args.join(" "))
        }
    }
}

/// The flag and the value of a line in k3s's config file, if it is one of [`FLAGS`].
fn split(line: &str) -> Option<(&'static str, Kind, &str)> {
    let (name, value) = line.split_once(": ")?;
    let (name, kind) = FLAGS.iter().find(|(known, _)| *known == name)?;
    Some((name, *kind, value))
}

/// Four bytes of a hash over all settings, which decide whether two masters agree, then one byte
/// for each flag, to name those that differ. A flag with k3s's default does not change the first
/// four, so a later release can compare more flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsDigest(Vec<u8>);

impl SettingsDigest {
    /// `None` if `bytes` are too short, as they are from a node that publishes none.
    pub fn from_bytes(bytes: &[u8]) -> Option<SettingsDigest> {
        (bytes.len() >= TOTAL_BYTES).then(|| SettingsDigest(bytes.to_vec()))
    }

    /// Parses what [`fmt::Display`] writes.
    pub fn from_hex(text: &str) -> Option<SettingsDigest> {
        SettingsDigest::from_bytes(&hex::decode(text).ok()?)
    }

    /// Returns the encoding used in the node's record.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The flags that differ, for a message; `None` if the settings are equal.
    pub fn difference(&self, other: &SettingsDigest) -> Option<String> {
        let [(total, each), (other_total, other_each)] =
            [self, other].map(|digest| digest.0.split_at(TOTAL_BYTES));
        if total == other_total {
            return None;
        }
        let flags = FLAGS.iter().zip(each.iter().zip(other_each));
        let names: Vec<String> = flags
            .filter(|(_, (one, other))| one != other)
            .map(|((name, _), _)| format!("--{name}"))
            .collect();
        Some(if names.is_empty() {
            "a flag in k3s.args".to_owned()
        } else {
            names.join(", ")
        })
    }
}

impl fmt::Display for SettingsDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::argument::tests::{render_server as config, words};

    fn settings(args: &str) -> ServerSettings {
        ServerSettings::configured(&words(args), &[], &[])
    }

    fn difference(one: &str, other: &str) -> Option<String> {
        settings(one).digest().difference(&settings(other).digest())
    }

    #[test]
    fn spelling_and_node_local_flags_make_no_difference() {
        for (one, other) in [
            ("", "--disable servicelb --disable=traefik"),
            ("--disable=a,b", "--disable=b --disable=a,a"),
            (
                "",
                "--cluster-domain=cluster.local --secrets-encryption=True",
            ),
            ("--embedded-registry", "--embedded-registry=1"),
            ("", "--embedded-registry --embedded-registry=false"),
            (
                "",
                "--node-label=a=b --tls-san=a.example --kubelet-arg=max-pods=9",
            ),
        ] {
            assert_eq!(difference(one, other), None, "{one} and {other}");
        }
    }

    #[test]
    fn every_flag_is_compared_and_named() {
        assert_eq!(difference("", "--disable=").as_deref(), Some("--disable"));
        for (name, kind) in FLAGS {
            let [one, other] = match kind {
                Kind::Switch => ["true", "false"],
                _ => ["a", "b"],
            }
            .map(|value| format!("--{name}={value}"));
            assert_eq!(difference(&one, &other), Some(format!("--{name}")));
        }
    }

    /// Masters of different releases compare these bytes.
    #[test]
    fn digest_format_is_stable() {
        let digest = settings("--disable= --cluster-domain=home.arpa").digest();
        let hex = "68fd7a0b69696969b36969696969de696d6969696969";
        assert_eq!(digest.to_string(), hex);
        assert_eq!(SettingsDigest::from_hex(hex).as_ref(), Some(&digest));
        let longer = SettingsDigest::from_hex(&format!("{hex}ff")).unwrap();
        assert_eq!(digest.difference(&longer), None);
        for malformed in ["", "0011", "001122334", "001122é"] {
            assert_eq!(SettingsDigest::from_hex(malformed), None);
        }
    }

    #[test]
    fn display_gives_the_args_to_copy() {
        assert_eq!(settings("--node-label=a=b").to_string(), "the defaults");
        let custom = settings("--embedded-registry --disable= --secrets-encryption=false");
        let text = "--disable= --embedded-registry=true --secrets-encryption=false";
        assert_eq!(custom.to_string(), text);
        assert_eq!(settings(text), custom);
    }

    #[test]
    fn previous_settings_replace_only_the_shared_flags() {
        let revert = |previous: &str, new: &str| {
            ServerSettings::parse(&config(previous)).apply_to(&config(new))
        };
        assert_eq!(revert("", "--disable="), config(""));
        assert_eq!(revert("--disable=", ""), config("--disable="));
        let previous = "--disable=a,b --supervisor-metrics";
        let reverted = revert(previous, "--node-label=a=b --cluster-domain=x");
        assert!(reverted.contains("node-label") && !reverted.contains("cluster-domain"));
        assert_eq!(
            ServerSettings::parse(&reverted),
            ServerSettings::parse(&config(previous))
        );
    }

    #[test]
    fn service_lb_is_disabled_unless_enabled_or_replaced() {
        let is_disabled =
            |arg: &str| ServerSettings::configured(&[arg.into()], &[], &[]).disables_service_lb();
        assert!(is_disabled("--disable=metrics-server,servicelb"));
        assert!(is_disabled("--disable-cloud-controller=false"));
        assert!(!is_disabled("--disable=traefik"));
        assert!(!is_disabled("--disable-cloud-controller"));
    }
}
