//! What a backup keeps of an application's objects.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::model::VolumeId;
use hepto_volume::object::{CLAIM, Object};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::addresses::{ClusterIps, cluster_ips};
use crate::clean::{clean, content, creation_order};
use crate::live::{Live, Omitted, is_of_kind};

/// The objects of one application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The Namespace.
    pub namespace: Value,
    /// In the order of their creation. Their owner references have no UIDs.
    pub objects: Vec<Value>,
    /// The volume of each claim, by the claim's name.
    pub claims: BTreeMap<String, VolumeId>,
    /// Empty in the exports of `51c0771`.
    #[serde(default, skip_serializing_if = "Omitted::is_empty")]
    pub(crate) omitted: Omitted,
    /// They are not in `objects`, where an earlier release or a copy would insist on them.
    #[serde(default, skip_serializing_if = "ClusterIps::is_empty")]
    pub(crate) cluster_ips: ClusterIps,
    /// The static PersistentVolumes of its claims.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) volumes: Vec<Value>,
}

impl Export {
    pub(super) fn of(live: &Live) -> Export {
        let claims = live
            .exported()
            .filter(|object| object.built_in_kind() == CLAIM);
        let claims = claims.map(|claim| {
            let volume = VolumeId::of_claim(claim.text("/metadata/uid"));
            (claim.name().into(), volume)
        });
        let addresses = live
            .exported()
            .map(|object| (object.name().to_owned(), cluster_ips(object)));
        let mut export = Export {
            namespace: clean(&live.namespace),
            objects: live.exported().map(clean).collect(),
            claims: claims.collect(),
            omitted: live.omitted.clone(),
            cluster_ips: addresses.filter(|(_, list)| !list.is_empty()).collect(),
            volumes: live.static_volumes.clone(),
        };
        export.sort();
        export
    }

    /// Takes the objects of the kinds that could not be listed from the previous export. Returns an
    /// error to report, unless only an APIService is down of which that export has no object.
    pub(super) fn carry_over(
        &mut self,
        live: &Live,
        previous: Option<Export>,
    ) -> Option<Diagnostic> {
        let mut failure = None;
        for (kind, error) in &live.unreadable {
            let objects = previous.iter().flat_map(|export| &export.objects);
            let objects: Vec<_> = objects
                .filter(|object| is_of_kind(object, kind))
                .cloned()
                .collect();
            if !objects.is_empty() || !live.unavailable_groups.contains(kind) {
                self.objects.extend(objects);
                self.omitted.unreadable_kinds.insert(kind.clone());
                failure = Some(diagnostic!(E_OBJECTS_EXPORT::partial, kind, error));
            }
        }
        self.sort();
        failure
    }

    fn sort(&mut self) {
        let objects = &mut self.objects;
        objects.sort_by_cached_key(|object| (creation_order(object), object.key()));
        objects.dedup_by_key(|object| object.key());
    }

    /// Removes the owners and the field managers, so that each object can be created as it is.
    #[must_use]
    pub fn for_copy(self) -> Export {
        Export {
            namespace: content(&self.namespace),
            objects: self.objects.iter().map(content).collect(),
            ..self
        }
    }
}
