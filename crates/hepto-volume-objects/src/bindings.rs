//! Binds a claim that comes back without a backup to the PersistentVolume that it had.
//!
//! Kubernetes never does that: a released volume still has the UID of the deleted claim, so a new
//! claim stays Pending, or gets an empty volume.

use hepto_diagnostic::Diagnostic;
use hepto_kube::Error;
use hepto_kube::storage::Storage;
use hepto_volume::model::VolumeId;
use hepto_volume::object::{CLAIM, Object};
use serde_json::{Value, json};

use crate::clean::{clean, content};
use crate::discovery::{object_path, unreadable};

pub const VOLUMES: &str = "/api/v1/persistentvolumes";

/// The volume that a recreated claim gets.
#[derive(Debug, Clone, Copy)]
pub enum Binding<'a> {
    /// Whichever its manifest selects.
    Unknown,
    /// Its former one, which still exists.
    Existing(&'a Value),
    /// A static one from the export.
    Deleted(&'a Value),
    /// None: the one that it names belongs to another claim, or is being deleted.
    Unavailable(&'a Value),
}

/// A volume that an operation has detached is only retained until it is attached again.
fn is_retained(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        && volume["metadata"]["annotations"]["hepto-node/reclaim-policy"].is_null()
        && !volume.is_terminating()
}

fn is_reserved_for(volume: &Value, claim: &Value) -> bool {
    let reference = &volume["spec"]["claimRef"];
    reference["name"] == claim.name() && reference["namespace"] == claim["metadata"]["namespace"]
}

/// Returns the static volumes of the claims among `objects` whose data outlives the object.
pub async fn static_volumes(
    storage: &Storage,
    objects: &[Value],
) -> Result<Vec<Value>, Diagnostic> {
    let mut volumes = Vec::new();
    for claim in objects
        .iter()
        .filter(|object| object.built_in_kind() == CLAIM)
    {
        let claim = clean(claim);
        let Some(path) = object_path(VOLUMES, claim.text("/spec/volumeName")) else {
            continue;
        };
        let volume = storage
            .json
            .get(&path)
            .await
            .map_err(unreadable(&path))?
            .unwrap_or_default();
        let is_static =
            volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"].is_null();
        if is_static && is_retained(&volume) && is_reserved_for(&volume, &claim) {
            let mut volume = content(&clean(&volume));
            volume.remove("/spec/claimRef", &["uid", "resourceVersion"]);
            volumes.push(volume);
        }
    }
    Ok(volumes)
}

impl<'a> Binding<'a> {
    /// `id` identifies the claim of the backup, and `saved` are the export's volumes.
    pub fn of(
        claim: &Value,
        id: Option<&VolumeId>,
        existing: &'a [Value],
        saved: &'a [Value],
    ) -> Binding<'a> {
        let name = claim.text("/spec/volumeName");
        let is_former = |volume: &&Value| {
            if !name.is_empty() {
                return volume.name() == name;
            }
            let uid = volume.text("/spec/claimRef/uid");
            // An interrupted restore has already removed the UID.
            is_reserved_for(volume, claim)
                && (uid.is_empty() || id == Some(&VolumeId::of_claim(uid)))
        };
        let Some(volume) = existing.iter().find(is_former) else {
            return saved
                .iter()
                .find(is_former)
                .map_or(Binding::Unknown, Binding::Deleted);
        };
        let reference = &volume["spec"]["claimRef"];
        let has_data = reference["uid"].is_null() || is_retained(volume);
        if reference.is_null() || (is_reserved_for(volume, claim) && has_data) {
            Binding::Existing(volume)
        } else if name.is_empty() {
            Binding::Unknown
        } else {
            Binding::Unavailable(volume)
        }
    }

    /// Makes the volume available to this claim alone, and names it in the claim.
    pub async fn prepare(self, storage: &Storage, claim: &mut Value) -> Result<(), Error> {
        let volume = match self {
            Binding::Unknown | Binding::Unavailable(_) => return Ok(()),
            Binding::Deleted(volume) => storage.json.create(VOLUMES, volume).await?,
            Binding::Existing(volume) => {
                let patch = json!({
                    "metadata": { "resourceVersion": volume["metadata"]["resourceVersion"] },
                    "spec": { "claimRef": {
                        "namespace": claim["metadata"]["namespace"], "name": claim.name(),
                        "uid": null, "resourceVersion": null,
                    } },
                });
                storage
                    .json
                    .patch(&format!("{VOLUMES}/{}", volume.name()), &patch)
                    .await?
            }
        };
        claim["spec"]["volumeName"] = volume.name().into();
        Ok(())
    }
}
