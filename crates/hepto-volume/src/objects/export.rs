//! Reads a namespace's objects, and turns them into an export.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::clean::{clean, content, creation_order, is_excluded, is_exported};
use super::discovery::{Resources, unreadable};
use super::object::{CLAIM, Object};
use crate::model::{MAX_EXPORT_BYTES, VolumeId};

/// Where a HelmChart for another namespace usually is.
pub const CHART_NAMESPACE: &str = "kube-system";

/// The objects of one application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The Namespace.
    pub namespace: Value,
    /// In the order of their creation. Their owner references have no UIDs.
    pub objects: Vec<Value>,
    /// The volume of each claim, by the claim's name.
    pub claims: BTreeMap<String, VolumeId>,
}

impl Export {
    /// Removes the owners and the field managers, so that each object can be created as it is.
    #[must_use]
    pub fn for_copy(self) -> Export {
        Export {
            namespace: content(&self.namespace),
            objects: self.objects.iter().map(content).collect(),
            claims: self.claims,
        }
    }
}

/// An application's objects as the API server returns them.
#[derive(Default)]
pub struct Live {
    /// Null if it does not exist.
    pub namespace: Value,
    pub objects: Vec<Value>,
}

impl Live {
    /// With `is_cached`, the result may lag, but causes no traffic between masters.
    pub async fn read(
        storage: &Storage,
        resources: &Resources,
        application: &str,
        is_cached: bool,
    ) -> Result<Live, Diagnostic> {
        let query = if is_cached { "?resourceVersion=0" } else { "" };
        let (mut objects, mut size) = (Vec::new(), 0);
        for resource in resources.preferred() {
            for namespace in [application]
                .into_iter()
                .chain(resource.is_helm().then_some(CHART_NAMESPACE))
            {
                let mut add = |mut object: Value| {
                    object["apiVersion"] = resource.api_version.as_str().into();
                    object["kind"] = resource.kind.as_str().into();
                    if is_excluded(&object) {
                        object.remove("", &["data", "binaryData"]);
                    }
                    size += object.to_string().len();
                    objects.extend((size <= MAX_EXPORT_BYTES).then_some(object));
                };
                let path = resource.path(Some(namespace));
                let mut result = storage.visit(&format!("{path}{query}"), &mut add).await;
                // The cache returns a single page, which may be too large for a response.
                if is_cached && result.is_err() {
                    result = storage.visit(&path, &mut add).await;
                }
                result.map_err(unreadable(&path))?;
            }
        }
        if size > MAX_EXPORT_BYTES {
            return Err(diagnostic!(
                E_OBJECTS_EXPORT::too_large,
                application,
                limit = MAX_EXPORT_BYTES >> 20
            ));
        }
        // A HelmChartConfig has the name of its chart.
        let charts = objects
            .iter()
            .filter(|object| object["spec"]["targetNamespace"] == application);
        let charts: Vec<String> = charts.map(|chart| chart.name().into()).collect();
        objects.retain(|object| {
            object["metadata"]["namespace"] == application
                || charts.iter().any(|name| name == object.name())
        });
        // Last, so that it shows whether a deletion of the namespace has removed any object.
        let path = format!("/api/v1/namespaces/{application}{query}");
        let namespace = storage
            .get(&path)
            .await
            .map_err(unreadable(&path))?
            .unwrap_or_default();
        Ok(Live { namespace, objects })
    }

    pub fn exists(&self) -> bool {
        !self.namespace.is_null() && !self.namespace.is_terminating()
    }

    pub fn find(&self, object: &Value) -> Option<&Value> {
        self.objects
            .iter()
            .find(|other| other.name() == object.name() && other.key() == object.key())
    }

    pub fn exported(&self) -> impl Iterator<Item = &Value> {
        self.objects
            .iter()
            .filter(|object| is_exported(object, &self.objects))
    }

    pub fn export(&self) -> Export {
        let mut objects = Vec::from_iter(self.exported().map(clean));
        objects.sort_by_cached_key(|object| (creation_order(object), object.key()));
        objects.dedup_by_key(|object| object.key());
        let claims = self
            .exported()
            .filter(|object| object.built_in_kind() == CLAIM);
        let claims = claims.map(|claim| {
            (
                claim.name().into(),
                VolumeId::of_claim(claim.text("/metadata/uid")),
            )
        });
        Export {
            namespace: clean(&self.namespace),
            objects,
            claims: claims.collect(),
        }
    }

    /// Returns when an object was last created or updated, by the API server's clock.
    pub fn changed_at(&self) -> Option<Timestamp> {
        let times = self.exported().flat_map(|object| {
            let managers = object.items("/metadata/managedFields").iter();
            let managers = managers.filter(|manager| manager["subresource"] != "status");
            let updates = managers.map(|manager| manager.text("/time"));
            updates.chain([object.text("/metadata/creationTimestamp")])
        });
        let time = humantime::parse_rfc3339(times.max()?).ok()?;
        Some(Timestamp(time.duration_since(UNIX_EPOCH).ok()?.as_secs()))
    }
}
