//! Parses what the catalog declares besides the sentences: subjects, scope, causes and urgency.

use std::collections::BTreeMap;

use toml::{Table, Value};

use crate::Error;
use crate::role::Role;
use crate::template::{self, Piece};

/// The placeholders of a message that are subjects, unless it declares otherwise.
const DEFAULT_ROLES: [(&str, Role); 13] = [
    ("node", Role::Node),
    ("primary", Role::Node),
    ("peer", Role::Node),
    ("master", Role::Node),
    ("backup_node", Role::BackupNode),
    ("namespace", Role::Namespace),
    ("application", Role::Namespace),
    ("volume", Role::Claim),
    ("claim", Role::Claim),
    ("host", Role::Site),
    ("workload", Role::Workload),
    ("database", Role::Object),
    ("image", Role::Object),
];
/// Each value of `scope`, with its name in Rust.
const SCOPES: [(&str, &str); 3] = [
    ("node", "Node"),
    ("cluster", "Cluster"),
    ("application", "Application"),
];
/// Each value of `caused_by`, with its name in Rust and the subject that it needs.
const CAUSES: [(&str, &str, Option<Role>); 8] = [
    ("node", "Node", Some(Role::Node)),
    ("backup_node", "BackupNode", Some(Role::BackupNode)),
    ("backup_disk", "BackupDisk", Some(Role::BackupNode)),
    ("unreachable", "Unreachable", None),
    ("any_node", "AnyNode", None),
    ("pods", "Pods", None),
    ("sandbox", "Sandbox", None),
    ("api", "Api", None),
];

/// The attributes of a code, or of a variant, which inherits those of its code.
#[derive(Clone, Default)]
pub struct Attributes {
    /// The declared templates. An empty one drops the default.
    subjects: BTreeMap<Role, String>,
    /// Variants of `CausedBy`.
    pub caused_by: Vec<&'static str>,
    pub is_urgent: bool,
    pub assumes_full_disk: bool,
}

impl Attributes {
    /// Removes the attributes from `table`.
    pub fn take(table: &mut Table, defaults: &Attributes) -> Result<Attributes, Error> {
        let mut attributes = defaults.clone();
        if let Some(subjects) = table.remove("subjects") {
            for (key, template) in subjects.try_into::<BTreeMap<String, String>>()? {
                let role = Role::parse(&key)
                    .ok_or_else(|| unknown("subjects", &key, &Role::ALL.map(Role::as_str)))?;
                attributes.subjects.insert(role, template);
            }
        }
        if let Some(causes) = table.remove("caused_by") {
            attributes.caused_by.clear();
            for key in causes.try_into::<Vec<String>>()? {
                let cause = CAUSES.iter().find(|cause| cause.0 == key);
                let cause = cause
                    .ok_or_else(|| unknown("caused_by", &key, &CAUSES.map(|cause| cause.0)))?;
                attributes.caused_by.push(cause.1);
            }
        }
        if let Some(value) = table.remove("urgent") {
            attributes.is_urgent = value.try_into()?;
        }
        if let Some(value) = table.remove("assumes_full_disk") {
            attributes.assumes_full_disk = value.try_into()?;
        }
        Ok(attributes)
    }

    /// Returns the template of each subject of a message.
    pub fn subjects(&self, message: &str) -> Result<Vec<(Role, String)>, Error> {
        let declared = self.subjects.values();
        let taken: Vec<&str> = declared.flat_map(|text| placeholders(text)).collect();
        let mut subjects: Vec<_> = self.subjects.clone().into_iter().collect();
        subjects.retain(|(_, template)| !template.is_empty());
        let present = placeholders(message);
        for (name, role) in DEFAULT_ROLES {
            if present.contains(&name)
                && !taken.contains(&name)
                && !self.subjects.contains_key(&role)
            {
                let qualified = format!("{{namespace}}/{{{name}}}");
                let is_qualified = message.contains(&qualified);
                let bare = format!("{{{name}}}");
                subjects.push((role, if is_qualified { qualified } else { bare }));
            }
        }
        for (key, cause, needed) in CAUSES {
            if let Some(needed) = needed
                && self.caused_by.contains(&cause)
                && subjects.iter().all(|(role, _)| *role != needed)
            {
                let role = needed.as_str();
                return Err(format!("`caused_by = [{key:?}]` needs the subject `{role}`").into());
            }
        }
        Ok(subjects)
    }
}

/// Removes `scope` from the table of a file or a code, and returns its variant of `Scope`.
pub fn take_scope(table: &mut Table, default: &'static str) -> Result<&'static str, Error> {
    let Some(key) = table
        .remove("scope")
        .map(Value::try_into::<String>)
        .transpose()?
    else {
        return Ok(default);
    };
    match SCOPES.iter().find(|scope| scope.0 == key) {
        Some(scope) => Ok(scope.1),
        None => Err(unknown("scope", &key, &SCOPES.map(|scope| scope.0))),
    }
}

/// Returns the placeholders that take anything but a duration or a text.
fn placeholders(template: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for piece in template::parse(template).unwrap_or_default() {
        if let Piece::Placeholder { name, kind: "" } = piece {
            names.push(name);
        }
    }
    names
}

fn unknown(key: &str, value: &str, valid: &[&str]) -> Error {
    format!(
        "`{key}` has {value:?}, which is none of {}",
        valid.join(", ")
    )
    .into()
}
