//! Generates one node's config: variables become settings, and errors point back into the
//! inventory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use hepto_config::SpannedDiagnostic;
use hepto_diagnostic::Code;
use hepto_k3s_settings::source::EMBEDDED;

use super::variables::{SECTIONS, VARIABLES, masters, quoted, value};
use super::{Variable, setting_names};

/// The comment at the top of a generated config.
const HEADER: &str = "\
# Made from an inventory by hepto-node. The Ansible play keeps what you set in [snapshot], [backup], [limits], [metrics], tune_host and udp_bursts.
";

/// A generated config, with the origin of each line in the inventory.
pub struct Draft {
    /// The node's name.
    pub name: String,
    /// Whether the node is a master.
    pub is_master: bool,
    /// The config's TOML text.
    pub text: String,
    origins: Vec<(Range<usize>, Range<usize>)>,
    /// The span of the host entry, for lines that have no variable.
    location: Range<usize>,
    diagnostics: Vec<SpannedDiagnostic>,
}

impl Draft {
    /// Generates the config of the node `name`, with its key files in `key_dir`.
    pub fn new(
        name: &str,
        location: Range<usize>,
        variables: &BTreeMap<&str, &Variable>,
        cluster: &str,
        key_dir: &Path,
    ) -> Draft {
        let mut draft = Draft {
            name: name.to_owned(),
            is_master: masters(variables).any(|(master, _)| master == name),
            text: HEADER.to_owned(),
            origins: Vec::new(),
            location,
            diagnostics: Vec::new(),
        };
        for section in SECTIONS {
            // Earlier releases reject these sections, even if they are empty.
            let is_used = || {
                variables
                    .keys()
                    .any(|name| name.starts_with(&format!("{section}_")))
            };
            if matches!(section, "backup" | "ddns" | "ingress") && !is_used() {
                continue;
            }
            draft.text.push_str(&format!("\n[{section}]\n"));
            draft.add_defaults(section, variables, cluster);
            draft.variables(section, variables);
            if section == "cluster" {
                draft.key_files(cluster, key_dir);
            }
        }
        draft
    }

    /// Adds required settings that the original hepto guide's inventory lacks.
    fn add_defaults(
        &mut self,
        section: &str,
        variables: &BTreeMap<&str, &Variable>,
        cluster: &str,
    ) {
        let has_k3s_source = ["k3s_binary", "k3s_version"]
            .iter()
            .any(|name| variables.contains_key(name));
        match section {
            "node" => {
                self.line(&format!("name = {}", quoted(&self.name)), None);
                // Write the default explicitly: whoever removes the node needs to find its data.
                if !variables.contains_key("storage_base") {
                    self.line("storage = \"/srv\"", None);
                }
            }
            "cluster" if !variables.contains_key("cluster_name") => {
                self.line(&format!("name = {}", quoted(cluster)), None);
            }
            // The guide's inventory has no version and expects k3s to be provided: use the embedded
            // binary, or else the release in the default file.
            "k3s" if EMBEDDED.is_none() && !has_k3s_source => {
                let example = hepto_config::example("k3s.version");
                self.line(example.expect("the default file has every key"), None);
            }
            _ => {}
        }
    }

    fn variables(&mut self, section: &str, variables: &BTreeMap<&str, &Variable>) {
        for (name, _, key, kind) in VARIABLES.iter().filter(|(_, owner, ..)| *owner == section) {
            let Some(variable) = variables.get(name) else {
                continue;
            };
            match value(name, variable, *kind) {
                Ok(value) => self.line(&format!("{key} = {value}"), Some(variable.span.clone())),
                Err(error) => {
                    let error = SpannedDiagnostic::new(error).at(variable.span.clone());
                    self.diagnostics.push(error);
                }
            }
        }
    }

    fn key_files(&mut self, cluster: &str, key_dir: &Path) {
        for purpose in ["overlay", if self.is_master { "cluster" } else { "agent" }] {
            let path = key_dir.join(format!("{cluster}.{purpose}.key"));
            self.line(
                &format!(
                    "{purpose}_key_file = {}",
                    quoted(&path.display().to_string())
                ),
                None,
            );
        }
    }

    fn line(&mut self, line: &str, origin: Option<Range<usize>>) {
        let start = self.text.len();
        self.text.push_str(line);
        self.text.push('\n');
        self.origins.push((
            start..self.text.len(),
            origin.unwrap_or_else(|| self.location.clone()),
        ));
    }

    /// Returns all diagnostics, including those of `config check`, with spans in the inventory.
    pub fn diagnostics(&self) -> Vec<SpannedDiagnostic> {
        let path = Path::new(&self.name);
        let report =
            hepto_config::check_portable_with(path, &self.text, setting_names::format_setting);
        let relevant =
            report
                .diagnostics
                .into_iter()
                .filter(|diagnostic| match diagnostic.severity {
                    // Missing variables are already reported under their inventory names.
                    hepto_config::Severity::Error => diagnostic.code() != Code::E_CONFIG_MISSING,
                    // A warning may only be the result of a rejected value.
                    hepto_config::Severity::Warning => self.diagnostics.is_empty(),
                });
        let remapped = relevant.map(|mut diagnostic| {
            let at = diagnostic.span.as_ref().map_or(0, |span| span.start);
            let origin = self.origins.iter().find(|(line, _)| line.contains(&at));
            diagnostic.span = Some(
                origin.map_or_else(|| self.location.clone(), |(_, location)| location.clone()),
            );
            diagnostic.related = None;
            diagnostic
        });
        self.diagnostics.iter().cloned().chain(remapped).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_setting_has_a_variable() {
        let generated = [
            "name",
            "overlay_key_file",
            "cluster_key_file",
            "agent_key_file",
        ];
        let mut section = "";
        for line in hepto_config::DEFAULT.lines() {
            if let Some(name) = line
                .strip_prefix('[')
                .and_then(|line| line.split(']').next())
            {
                section = name;
            }
            let line = line.strip_prefix('#').unwrap_or(line);
            let Some((key, _)) = line.split_once(" = ").filter(|(key, _)| !key.contains(' '))
            else {
                continue;
            };
            let known = VARIABLES
                .iter()
                .any(|(_, owner, known, _)| *owner == section && *known == key);
            assert!(
                known || generated.contains(&key),
                "{section}.{key} has no variable"
            );
        }
        assert_eq!(Some(&section), SECTIONS.last());
    }

    /// The role passes on exactly these Ansible variables.
    #[test]
    fn ansible_role_lists_the_same_variables() {
        let role = include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../dist/ansible/collections/ansible_collections/acides/hepto/roles/node/vars/main.yml"
        ));
        let listed = role.lines().skip_while(|line| *line != "hepto_variables:");
        let listed: BTreeSet<&str> = listed
            .skip(1)
            .map_while(|line| line.strip_prefix("  - "))
            .collect();
        let known: BTreeSet<&str> = super::super::variables::names()
            .chain(["overlay_key", "cluster_key"])
            .collect();
        assert_eq!(listed, known);
    }
}
