//! What is specific to CloudNativePG, as of its version 1.30.
//!
//! A `Cluster`, called a database here, has instances with one or more claims each. The operator
//! promotes a replica if the primary instance is lost, and copies a missing instance from the primary
//! one. It reuses the names of deleted instances.

pub mod copy;
pub mod requests;
pub mod revert;

use hepto_kube::field::is_hibernated;
use hepto_kube::storage::ClaimTemplate;
use serde_json::Value;

use crate::object::{CLAIM, Object};

const GROUP: &str = "postgresql.cnpg.io";
const CLUSTER_LABEL: &str = "cnpg.io/cluster";
const INSTANCE_LABEL: &str = "cnpg.io/instanceName";
/// The operator updates it on the claims after a promotion (pkg/reconciler/persistentvolumeclaim).
const ROLE_LABEL: &str = "cnpg.io/instanceRole";
const PART_LABEL: &str = "cnpg.io/pvcRole";
const TABLESPACE_LABEL: &str = "cnpg.io/tablespaceName";
const STATUS_ANNOTATION: &str = "cnpg.io/pvcStatus";
/// The operator's pods have it, both from its manifest and from its chart.
pub const OPERATOR_LABEL: &str = "app.kubernetes.io/name";
/// The value of [`OPERATOR_LABEL`].
pub const OPERATOR_NAME: &str = "cloudnative-pg";

/// What a claim's metadata says about its instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance<'a> {
    /// The name of the `Cluster`.
    pub database: &'a str,
    /// Also the name of its pod.
    pub name: &'a str,
    /// `PG_DATA`, `PG_WAL` or the name of a tablespace.
    pub part: &'a str,
    /// The operator has labelled it as the primary instance.
    pub is_primary: bool,
    /// The claim has a whole data directory. Until then, a Job is creating or copying that.
    pub is_initialized: bool,
}

impl<'a> Instance<'a> {
    /// Returns `None` for any other claim.
    pub fn of(claim: &'a ClaimTemplate) -> Option<Instance<'a>> {
        let status = claim.annotations.get(STATUS_ANNOTATION).map(String::as_str);
        Instance::parse(&|name| claim.labels.get(name).map(String::as_str), status)
    }

    /// Returns `None` for any other object.
    pub fn of_object(object: &'a Value) -> Option<Instance<'a>> {
        let metadata = &object["metadata"];
        let status = metadata["annotations"][STATUS_ANNOTATION].as_str();
        if object.built_in_kind() != CLAIM {
            return None;
        }
        Instance::parse(&|name| metadata["labels"][name].as_str(), status)
    }

    fn parse(
        label: &dyn Fn(&str) -> Option<&'a str>,
        status: Option<&str>,
    ) -> Option<Instance<'a>> {
        Some(Instance {
            database: label(CLUSTER_LABEL)?,
            name: label(INSTANCE_LABEL)?,
            part: label(TABLESPACE_LABEL).or(label(PART_LABEL))?,
            is_primary: label(ROLE_LABEL) == Some("primary"),
            is_initialized: status == Some("ready"),
        })
    }

    /// Returns whether the claim holds the data directory, of which each instance has one.
    pub fn is_data_directory(self) -> bool {
        self.part == "PG_DATA"
    }

    /// Returns whether both claims hold the same files of one database.
    pub fn is_same_part(self, other: Instance) -> bool {
        self.database == other.database && self.part == other.part
    }

    /// Returns the [`hepto_kube::storage::Pod::workload`] of the database's pods.
    pub fn workload(self) -> String {
        format!("Cluster/{}", self.database)
    }
}

/// Marks a claim that is restored as that of the primary instance. It may have been a replica's last.
pub fn mark_as_primary(claim: &mut ClaimTemplate) {
    if Instance::of(claim).is_some() {
        for label in [ROLE_LABEL, "role"] {
            claim.labels.insert(label.into(), "primary".into());
        }
    }
}

/// Returns whether the object is a `Cluster` of CloudNativePG.
pub fn is_database(object: &Value) -> bool {
    object.group() == GROUP && object["kind"] == "Cluster"
}

/// Returns how many pods a `Cluster` should have.
pub fn desired_instances(database: &Value) -> usize {
    if is_hibernated(database) {
        return 0;
    }
    database["spec"]["instances"].as_u64().unwrap_or(1) as usize
}

#[cfg(test)]
pub(crate) fn template(instance: &str, role: &str) -> ClaimTemplate {
    let labels = [
        (CLUSTER_LABEL, "db"),
        (INSTANCE_LABEL, instance),
        (PART_LABEL, "PG_DATA"),
        (ROLE_LABEL, role),
    ];
    ClaimTemplate {
        labels: labels
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        annotations: [(STATUS_ANNOTATION.into(), "ready".into())].into(),
        ..ClaimTemplate::default()
    }
}
