//! What programs need to know about a diagnostic, so that none has to read its text.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Role;

/// The typed fields of a diagnostic, besides its code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Details {
    /// Which message of its code this is. It is stable across versions, and absent if the code has
    /// only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
    /// What it is about. Absent if an earlier release has reported it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subjects: Option<Subjects>,
    /// Opaque identifiers of the causes that the description quotes. They are equal for problems
    /// with the same cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<String>,
}

impl Details {
    /// Returns the subjects that have a role, sorted.
    pub fn names(&self, role: Role) -> impl Iterator<Item = &str> + Clone {
        let subjects = self.subjects.as_ref();
        let names = subjects.and_then(|subjects| subjects.0.get(role.as_str()));
        names.into_iter().flatten().map(String::as_str)
    }

    /// Returns the first subject that has a role.
    pub fn name(&self, role: Role) -> Option<&str> {
        self.names(role).next()
    }

    /// Whether this is the given variant of its code.
    pub fn is_variant(&self, variant: &str) -> bool {
        self.variant.as_deref() == Some(variant)
    }

    /// Adds a subject. A claim or a workload also adds its namespace.
    pub fn add(&mut self, role: Role, name: &str) {
        let subjects = self.subjects.get_or_insert_default();
        if name.is_empty() {
            return;
        }
        let names = subjects.0.entry(role.as_str().into()).or_default();
        names.insert(name.into());
        if matches!(role, Role::Claim | Role::Workload)
            && let Some((namespace, _)) = name.split_once('/')
        {
            match namespace.strip_suffix(':') {
                // The host directories of a node are the application `node.NODE`.
                Some(node) => self.add(Role::Namespace, &format!("node.{node}")),
                None => self.add(Role::Namespace, namespace),
            }
        }
    }

    /// Replaces each subject.
    pub fn map_names(&mut self, replace: impl Fn(&str) -> String) {
        for names in self.subjects.iter_mut().flat_map(|all| all.0.values_mut()) {
            *names = names.iter().map(|name| replace(name)).collect();
        }
    }

    /// Drops what exceeds `max_bytes` in JSON, and returns the size of the rest. The roles take
    /// turns, so that many claims do not displace a node.
    pub fn truncate(&mut self, max_bytes: usize) -> usize {
        /// Quotes, brackets and a comma.
        const OVERHEAD_BYTES: usize = 6;
        let mut bytes = 0;
        let mut reserve = |length: usize| {
            let fits = bytes + length + OVERHEAD_BYTES <= max_bytes;
            if fits {
                bytes += length + OVERHEAD_BYTES;
            }
            fits
        };
        self.variant.take_if(|variant| !reserve(variant.len()));
        self.causes.retain(|cause| reserve(cause.len()));
        if let Some(Subjects(roles)) = &mut self.subjects {
            let mut ranked = Vec::new();
            for (role, names) in std::mem::take(roles) {
                if reserve(role.len()) {
                    let names = names.into_iter().enumerate();
                    ranked.extend(names.map(|(turn, name)| (turn, role.clone(), name)));
                }
            }
            ranked.sort();
            for (_, role, name) in ranked {
                if reserve(name.len()) {
                    roles.entry(role).or_default().insert(name);
                }
            }
        }
        bytes
    }
}

/// Names by their role: `node`, `backup_node`, `namespace`, `claim`, `site`, `workload`, `target`
/// (of notifications), `object` (such as a disk or an image), `time` (of an event's data), `stopped`
/// (namespaces that the problem stops) and `unreachable` (nodes whose absence causes it). Later
/// versions may add roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Subjects(BTreeMap<String, BTreeSet<String>>);

impl Subjects {
    /// Returns ` role=name,name` for each role, except those that may change while a problem lasts.
    pub fn identity(&self) -> String {
        let mut identity = String::new();
        for (role, names) in &self.0 {
            if !matches!(Role::parse(role), Some(Role::Stopped | Role::Unreachable)) {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                identity += &format!(" {role}={}", names.join(","));
            }
        }
        identity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(details: &Details) -> String {
        details.subjects.as_ref().unwrap().identity()
    }

    #[test]
    fn volume_adds_its_application() {
        let mut details = Details::default();
        details.add(Role::Claim, "blog/data");
        details.add(Role::Claim, "mars:/srv/www");
        details.add(Role::Stopped, "shop");
        assert_eq!(
            identity(&details),
            " claim=blog/data,mars:/srv/www namespace=blog,node.mars"
        );
    }

    #[test]
    fn role_of_a_later_release_is_part_of_the_identity() {
        let json = r#"{"subjects":{"planet":["mars"]}}"#;
        let details: Details = serde_json::from_str(json).unwrap();
        assert_eq!(identity(&details), " planet=mars");
        assert_eq!(serde_json::to_string(&details).unwrap(), json);
    }

    #[test]
    fn truncation_keeps_a_name_of_each_role() {
        let mut details = Details::default();
        details.add(Role::Node, "mars");
        for index in 0..100 {
            details.add(Role::Claim, &format!("app{index}/data"));
        }
        assert!(details.truncate(200) <= 200);
        assert!(serde_json::to_string(&details.subjects).unwrap().len() <= 200);
        assert_eq!(details.name(Role::Node), Some("mars"));
        assert_eq!(details.name(Role::Claim), Some("app0/data"));
        let once = details.clone();
        details.truncate(200);
        assert_eq!(details, once);
    }
}
