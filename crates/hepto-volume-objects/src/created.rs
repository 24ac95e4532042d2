//! The objects that a restore creates, for the command that undoes it. No I/O.

use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

use crate::export::Export;
use crate::live::Live;
use crate::suspension::{is_argo_application, is_flux_manager};

/// An object that did not exist before the restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreatedObject {
    /// Not the application's for a HelmChart in `kube-system`.
    pub namespace: String,
    /// As kubectl takes it: `KIND.GROUP/NAME`.
    pub resource: String,
    /// A rollback to the state before the restore would keep it.
    pub survives_rollback: bool,
    /// Its deletion could also delete a claim that existed before the restore.
    pub holds_claim: bool,
}

impl CreatedObject {
    pub(super) fn of(object: &Value, export: &Export, live: &Live) -> CreatedObject {
        let is_claim = |other: &&Value| other.built_in_kind() == CLAIM;
        let owned: Vec<_> = export
            .objects
            .iter()
            .filter(is_claim)
            .filter(|claim| claim.owners().iter().any(|owner| object.is_named_by(owner)))
            .collect();
        let is_installer =
            object["kind"] == "HelmChart" || is_flux_manager(object) || is_argo_application(object);
        let has_claims = live.objects.iter().any(|other| is_claim(&other));
        let kind = format!("{}.{}", object.text("/kind").to_lowercase(), object.group());
        CreatedObject {
            namespace: object.text("/metadata/namespace").into(),
            resource: format!("{}/{}", kind.trim_end_matches('.'), object.name()),
            survives_rollback: matches!(object.built_in_kind(), "" | CLAIM)
                || !object.owners().is_empty()
                || !owned.is_empty(),
            holds_claim: (is_installer && has_claims)
                || owned.iter().any(|claim| live.find(claim).is_some()),
        }
    }
}
