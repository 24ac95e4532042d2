//! Rendering a new node's config, short enough to read before agreeing to it.

use std::fmt::Write as _;
use std::path::Path;

use hepto_config::{DEFAULT_PORT, Gateway, Mode};
use hepto_membership::join_token::InheritedSettings;
use toml::{Table, Value};

use crate::files::Files;
use crate::plan::Plan;
use crate::uplink::Uplink;

type Entry = (&'static str, Value);

/// The inputs of a config.
pub struct Draft<'a> {
    pub settings: &'a InheritedSettings,
    pub plan: &'a Plan,
    pub files: &'a Files,
}

impl Draft<'_> {
    /// The text of a new file.
    pub fn text(&self) -> String {
        let mut text = "# All settings, and what they mean: hepto-node config default\n".to_owned();
        for (name, entries) in self.sections() {
            let _ = writeln!(text, "\n[{name}]");
            for (key, value) in entries {
                let _ = writeln!(text, "{key} = {value}");
            }
        }
        text
    }

    /// The same settings as data.
    pub fn table(&self) -> Table {
        let sections = self.sections().into_iter();
        (sections.map(|(name, entries)| (name.to_owned(), table(entries).into()))).collect()
    }

    /// The keys of `[network]` that describe an uplink.
    pub fn uplink_table(uplink: &Uplink) -> Table {
        table(uplink_entries(uplink))
    }

    fn sections(&self) -> Vec<(&'static str, Vec<Entry>)> {
        let plan = self.plan;
        let files = self.files;
        let path = |path: &Path| Value::from(path.display().to_string());
        let mut node = vec![
            ("name", files.node.as_str().into()),
            ("storage", path(&plan.storage)),
        ];
        node.extend(
            plan.bulk_storage
                .iter()
                .map(|dir| ("bulk_storage", path(dir))),
        );
        if self.settings.is_k3s_enabled() {
            node.extend(
                plan.volume_image
                    .map(|value| ("volume_image", value.into())),
            );
        }
        let mut network = plan.uplink().map(uplink_entries).unwrap_or_default();
        network.push(("lan_access", false.into()));
        let mut cluster = vec![("name", files.cluster.as_str().into())];
        cluster.extend(list("anchors", plan.anchors.clone().unwrap_or_default()));
        let port = (plan.port != DEFAULT_PORT).then(|| ("port", i64::from(plan.port).into()));
        let endpoints = plan.endpoints.iter().map(ToString::to_string).collect();
        let mesh = port.into_iter().chain(list("endpoints", endpoints));
        let binary = plan
            .k3s_binary
            .iter()
            .map(|binary| ("binary", path(binary)));
        let upgrades = plan
            .cluster_upgrades
            .map(|value| ("cluster_upgrades", value.into()));
        let space = plan
            .backup_space
            .as_deref()
            .map(|space| ("space", space.into()));
        let recipient = plan.snapshot_recipient.iter();
        let recipient = recipient.map(|recipient| ("recipient", recipient.as_str().into()));
        let ingress = plan.ingress.map(|enabled| ("enabled", enabled.into()));
        let mut sections = vec![
            ("node", node),
            ("network", network),
            ("cluster", cluster),
            ("mesh", mesh.collect()),
            ("snapshot", recipient.collect()),
            ("backup", space.into_iter().collect()),
            ("k3s", binary.chain(upgrades).collect()),
            ("ingress", ingress.into_iter().collect()),
        ];
        for (name, entries) in &mut sections {
            let shared = self.settings.section(name);
            entries.extend(shared.map(|(key, value)| (key, value.clone())));
            if *name == "cluster" {
                entries.extend(files.keys().map(|(key, file)| (key, path(file))));
            }
        }
        sections.retain(|(_, entries)| !entries.is_empty());
        sections
    }
}

fn table(entries: Vec<Entry>) -> Table {
    let entries = entries.into_iter();
    entries
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

/// A list setting, left out when empty.
fn list<T: Into<Value>>(key: &'static str, values: Vec<T>) -> Option<Entry> {
    (!values.is_empty()).then(|| (key, values.into()))
}

fn uplink_entries(uplink: &Uplink) -> Vec<Entry> {
    let addresses = uplink.families().map(|family| family.address.to_string());
    let gateways = uplink.families().filter_map(|family| family.gateway);
    let entries = [
        Some(("interface", uplink.interface.as_str().into())),
        (uplink.mode != Mode::default()).then(|| ("mode", uplink.mode.name().into())),
        list("addresses", addresses.collect()),
        list("gateways", gateways.map(gateway_value).collect()),
    ];
    entries.into_iter().flatten().collect()
}

fn gateway_value(gateway: Gateway) -> Value {
    let via = Value::from(gateway.via.to_string());
    match gateway.onlink {
        false => via,
        true => table(vec![("via", via), ("onlink", true.into())]).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::plan::tests::{TestMachine, home, options};

    #[test]
    fn draft_is_a_valid_config() {
        let shared = "[cluster]\nmaster = \"grumpy\"\nanchors = [\"2001:db8:1::10\"]\n\
                      [network]\nmtu = 1420\n[k3s]\nversion = \"v1.36.2+k3s1\"\n";
        let settings = InheritedSettings::of(&shared.parse().expect("TOML"));
        let cluster = "acides".parse().expect("a name");
        let node = "mars".parse().expect("a name");
        let files = Files::new(Path::new("/etc/hepto"), cluster, node, false);
        let options = Options {
            gateways: vec!["192.168.0.1".parse().expect("an address")],
            ..options(&["192.168.1.211"])
        };
        let host = TestMachine::new(&home());
        let plan = Plan::new(false, 51821).resolve(&options, &host.machine());
        let draft = Draft {
            settings: &settings,
            plan: &plan.expect("a plan"),
            files: &files,
        };
        let text = draft.text();
        insta::assert_snapshot!(text);
        assert_eq!(text.parse::<Table>().expect("TOML"), draft.table());
        let report = hepto_config::check_portable(Path::new("mars.toml"), &text);
        assert!(report.diagnostics.is_empty(), "{report}");

        let offer = Options {
            backup_space: Some("200G".into()),
            snapshot_recipient: Some("age1key".into()),
            ingress: Some(true),
            bulk_storage: Some("/mnt/large".into()),
            volume_image: Some(false),
            ..Options::default()
        };
        let plan = draft.plan.resolve(&offer, &host.machine()).expect("a plan");
        let offering = Draft {
            plan: &plan,
            ..draft
        };
        assert!(offering.text().contains("[backup]\nspace = \"200G\"\n"));
        // A second run without the option keeps the offer.
        let resumed = Plan::from_config(&offering.table(), false);
        let resumed = resumed.resolve(&Options::default(), &host.machine());
        let resumed = resumed.expect("a plan");
        assert_eq!(resumed.backup_space, offer.backup_space);
        assert_eq!(resumed.snapshot_recipient, offer.snapshot_recipient);
        assert_eq!(resumed.bulk_storage, offer.bulk_storage);
        assert_eq!(resumed.volume_image, Some(false));
        assert_eq!(resumed.ingress, Some(true));
        assert!(offering.text().ends_with("[ingress]\nenabled = true\n"));
    }
}
