//! What `ansible-inventory --list` prints: every host with the variables that Ansible has put together for it, whatever they
//! came from (INI, YAML, `group_vars/`, `host_vars/`, vaults).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::json::{self, Placed};
use super::read::{comment_start, left_out};
use super::{ALL, Inventory, Literal, Variable};
use crate::config::Diagnostic;

/// The variable that a node has for itself alone: all others may be the same on many, and what is wrong with them is then
/// said once.
const OWN: &str = "ip";

/// Whether a text is such a list.
pub fn is_list(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

/// Reads what can be read, and says what cannot.
pub fn read(text: &str) -> (Inventory, Vec<Diagnostic>) {
    let mut inventory = Inventory::default();
    let list = match json::parse(text) {
        Ok(list) => list,
        Err(at) => {
            let found = Diagnostic::error("E-INV-JSON", "from here on this is not JSON").at(at..at);
            let fix = "have it printed again: ansible-inventory -i INVENTORY --list";
            return (inventory, vec![found.fix(fix)]);
        }
    };
    let variables = list.get("_meta").and_then(|meta| meta.get("hostvars"));
    for (group, content) in list.members().iter().filter(|(name, _)| name != "_meta") {
        add_group(&mut inventory, group, content, variables);
    }
    let mut reading = Reading::default();
    for (host, content) in variables.map_or(&[][..], Placed::members) {
        if !inventory.hosts.contains_key(host) {
            inventory.add(host, ALL, content.span.start..content.span.start + 1);
        }
        let variables = reading.variables(host, content);
        let known = inventory.hosts.entry(host.clone()).or_default();
        known.variables.extend(variables);
    }
    inventory.owners = reading.owners;
    inventory.encrypted = reading.encrypted;
    reading.found.extend(left_out(&reading.comments));
    (inventory, reading.found)
}

/// A group with its hosts, groups and variables; an inventory script may name its hosts alone.
fn add_group(inventory: &mut Inventory, name: &str, content: &Placed, variables: Option<&Placed>) {
    inventory.groups.entry(name.to_owned()).or_default();
    for (host, place) in content.get("hosts").unwrap_or(content).words() {
        let place = variables
            .and_then(|all| all.get(host))
            .map_or(place, |own| &own.span);
        // A value is marked by its first line: the name of the host stands there.
        inventory.add(host, name, place.start..place.start + 1);
    }
    for (child, _) in content.get("children").into_iter().flat_map(Placed::words) {
        // Ansible prints no loops; a script might.
        if !inventory.is_below(name, child) {
            let child = inventory.groups.entry(child.to_owned()).or_default();
            child.parents.insert(name.to_owned());
        }
    }
    for (variable, value) in content.get("vars").map_or(&[][..], Placed::members) {
        let (value, span) = (value.literal(), value.span.clone());
        let group = inventory.groups.entry(name.to_owned()).or_default();
        group
            .variables
            .insert(variable.clone(), Variable { value, span });
    }
}

#[derive(Default)]
struct Reading {
    found: Vec<Diagnostic>,
    /// Variables whose comments were left out.
    comments: Vec<(String, Range<usize>)>,
    /// Where a value stands first that many hosts have.
    first: BTreeMap<String, Vec<Variable>>,
    owners: Vec<(Range<usize>, String)>,
    encrypted: BTreeSet<(String, String)>,
}

impl Reading {
    fn variables(&mut self, host: &str, content: &Placed) -> Vec<(String, Variable)> {
        let members = content.members().iter();
        members
            .filter_map(|(name, value)| Some((name.clone(), self.variable(host, name, value)?)))
            .collect()
    }

    fn variable(&mut self, host: &str, name: &str, value: &Placed) -> Option<Variable> {
        if value.get("__ansible_vault").is_some() {
            let what = format!("`{name}` of {host} is still encrypted");
            let found = Diagnostic::error("E-INV-VAULT", what).at(value.span.clone());
            self.found.push(found.fix(
                "encrypt the whole file in which it stands (ansible-vault encrypt FILE), which Ansible opens for this list; or use \
                 the play, which opens both",
            ));
            self.encrypted.insert((host.to_owned(), name.to_owned()));
            return None;
        }
        let mut variable = Variable {
            value: value.literal(),
            span: value.span.clone(),
        };
        let known = self.first.entry(name.to_owned()).or_default();
        if let Some(first) = known.iter().find(|first| first.value == variable.value)
            && name != OWN
        {
            variable.span = first.span.clone();
        } else {
            known.push(variable.clone());
            self.owners.push((variable.span.clone(), host.to_owned()));
        }
        // Ansible's own reading of an INI file has made the comment behind a value a part of it.
        if let Literal::Text(text) = &mut variable.value
            && let Some(at) = comment_start(text)
        {
            text.truncate(text[..at].trim_end().len());
            let comment = (name.to_owned(), variable.span.clone());
            if !self.comments.contains(&comment) {
                self.comments.push(comment);
            }
        }
        Some(variable)
    }
}
