//! What a repository records about its volume.

use hepto_restic::VolumeMetadata;

use crate::model::{Assignment, Lifecycle, Source};
use crate::quantity::parse_quantity;

/// Returns the contents of `hepto/volume.json`.
pub fn metadata(assignment: &Assignment) -> VolumeMetadata {
    let storage_class = match &assignment.volume.source {
        Source::Claim { class, .. } => class.clone(),
        Source::Directory { .. } => String::new(),
    };
    VolumeMetadata {
        name: assignment.volume.name(),
        size: claimed_bytes(assignment),
        storage_class,
        extra: serde_json::to_value(assignment).unwrap_or_default(),
        ..VolumeMetadata::default()
    }
}

/// Returns the capacity for which a store keeps room. A deleted claim cannot grow.
pub(crate) fn claimed_bytes(assignment: &Assignment) -> u64 {
    let may_grow = matches!(assignment.lifecycle, Lifecycle::Bound | Lifecycle::Orphaned);
    match &assignment.volume.source {
        Source::Claim { capacity, .. } if may_grow => parse_quantity(capacity).unwrap_or(0),
        _ => 0,
    }
}
