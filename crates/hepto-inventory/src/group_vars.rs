//! Detects `group_vars/` and `host_vars/` next to an INI inventory. They are YAML, may be
//! encrypted, and override the inventory's variables, so a config generated without them would be
//! silently wrong.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hepto_config::SpannedDiagnostic;
use hepto_config::secret_file::quote;
use hepto_config::text_file;
use hepto_diagnostic::{Text, diagnostic, text};

use super::{ALL, Inventory, node};

/// The header of an Ansible Vault file.
pub(super) const VAULT_HEADER: &str = "$ANSIBLE_VAULT";

/// Rejects an inventory if adjacent files set node variables, or cannot be inspected.
pub fn check_adjacent_vars(path: &Path, inventory: &Inventory) -> Option<SpannedDiagnostic> {
    let dir = path.parent()?;
    let hosts: BTreeSet<&str> = inventory.hosts().collect();
    let mut groups = BTreeSet::from([ALL]);
    for host in &hosts {
        groups.extend(inventory.groups_of(host).keys());
    }
    let candidates = [("group_vars", groups), ("host_vars", hosts)];
    let conflicts: Vec<String> = candidates
        .into_iter()
        .flat_map(|(name, owners)| files(&dir.join(name), &owners))
        .filter_map(|file| {
            let name = file.strip_prefix(dir).unwrap_or(&file);
            Some(describe_overrides(&file, name)?.to_string())
        })
        .collect();
    if conflicts.is_empty() {
        return None;
    }
    let error = diagnostic!(E_INV_VARS, files = conflicts.join(", "), path = quote(path));
    // No span: the cause is in another file.
    Some(SpannedDiagnostic::new(error))
}

/// Lists the files that Ansible reads for any of `owners`: `OWNER`, `OWNER.yaml`, or any file in a
/// directory `OWNER`.
fn files(dir: &Path, owners: &BTreeSet<&str>) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for path in entries(dir) {
        let is_owner = |name: Option<&std::ffi::OsStr>| {
            name.and_then(|name| name.to_str())
                .is_some_and(|name| owners.contains(name))
        };
        if path.is_dir() && is_owner(path.file_name()) {
            let inner = entries(&path).into_iter().filter(|path| path.is_file());
            paths.extend(inner.filter(|path| is_vars_file(path)));
        } else if path.is_file() && is_vars_file(&path) && is_owner(path.file_stem()) {
            paths.push(path);
        }
    }
    paths
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Applies Ansible's rule, which ignores hidden files, editor backups and unknown extensions.
fn is_vars_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let extension = path
        .extension()
        .map(|extension| extension.to_string_lossy());
    let known = extension.is_none_or(|extension| ["yml", "yaml", "json"].contains(&&*extension));
    known && !name.starts_with('.') && !name.ends_with('~')
}

/// Describes the node variables that the file at `path` sets, calling it `name`; `None` if it sets
/// none.
fn describe_overrides(path: &Path, name: &Path) -> Option<Text> {
    let file = name.display();
    let text = fs::read(path)
        .ok()
        .and_then(|bytes| text_file::decode(&bytes).ok());
    let Some(text) = text.filter(|text| !text.starts_with(VAULT_HEADER)) else {
        return Some(text!(inventory_vars_unreadable, file));
    };
    let is_json = text.trim_start().starts_with('{');
    // Indented keys belong to a nested value.
    let outermost = text
        .lines()
        .filter(|line| is_json || !line.starts_with([' ', '\t']));
    let names: BTreeSet<&str> = outermost
        .filter_map(|line| {
            line.trim_start_matches([' ', '\t', '{', '"', '\''])
                .split([':', '"', '\''])
                .next()
        })
        .map(str::trim_end)
        .filter(|name| node::known().any(|known| known == *name))
        .collect();
    let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    (!names.is_empty()).then(|| text!(inventory_vars_sets, file, variables = names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(files: &[(&str, &str)]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let (inventory, _) = super::super::read("[cluster]\nmars iface=eth0\n[web]\nother\n");
        check_adjacent_vars(&dir.path().join("hosts.ini"), &inventory)
            .map(|diagnostic| diagnostic.diagnostic.message())
    }

    #[test]
    fn node_variables_are_detected_in_all_locations() {
        for (name, text, variables) in [
            (
                "group_vars/all.yaml",
                "---\nmtu: 1300\nother: 1\n",
                Some("`mtu`"),
            ),
            (
                "group_vars/cluster",
                "\"ip\": x\nmaster : mars\n",
                Some("`ip`, `master`"),
            ),
            (
                "group_vars/all/keys.yml",
                "overlay_key: x\n",
                Some("`overlay_key`"),
            ),
            ("host_vars/mars.json", "{\n  \"gw\": 1}", Some("`gw`")),
            (
                "host_vars/mars.yml",
                "$ANSIBLE_VAULT;1.1;AES256\n61\n",
                None,
            ),
        ] {
            let files = match variables {
                Some(variables) => text!(inventory_vars_sets, file = name, variables),
                None => text!(inventory_vars_unreadable, file = name),
            };
            let expected = diagnostic!(E_INV_VARS, files, path = "").message();
            assert_eq!(message(&[(name, text)]), Some(expected));
        }
    }

    #[test]
    fn unrelated_files_are_ignored() {
        for (name, text) in [
            (
                "group_vars/all.yml",
                "ansible_user: root\nrouter:\n  ip: 192.0.2.1\n",
            ),
            ("group_vars/attic.yml", "mtu: 1300\n"),
            ("host_vars/venus.yml", "mtu: 1300\n"),
            ("group_vars/all.yml~", "mtu: 1300\n"),
            ("group_vars/all.bak", "mtu: 1300\n"),
            ("vars/all.yml", "mtu: 1300\n"),
        ] {
            assert_eq!(message(&[(name, text)]), None, "{name}");
        }
    }
}
