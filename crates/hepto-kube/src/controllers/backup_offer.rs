//! Announces the node's backup space and included directories as annotations on its Node.

use serde_json::json;

use crate::Error;
use crate::backup_offer::{INCLUDE_ANNOTATION, Offer, SPACE_ANNOTATION};
use crate::context::Context;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;

/// Keeps the annotations equal to the offer.
/// `status` reports the consequence of a failure: volumes without backups.
#[derive(Default)]
pub struct BackupOffer;

impl Reconciler for BackupOffer {
    const NAME: &'static str = "backup-offer";
    /// The offer, if the annotations differ from it.
    type Input = Option<Offer>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_operational()
    }

    fn input(state: &State) -> Option<Offer> {
        let published = Offer::of(state.own_node()?);
        state
            .backup_offer
            .clone()
            .filter(|offer| *offer != published)
    }

    async fn reconcile(&mut self, context: &Context, offer: &Self::Input) -> Outcome {
        if let Some(Offer { space, directories }) = offer {
            let annotations = json!({
                SPACE_ANNOTATION: (*space > 0).then(|| space.to_string()),
                INCLUDE_ANNOTATION: (!directories.is_empty()).then(|| json!(directories).to_string()),
            });
            let patch = json!({ "metadata": { "annotations": annotations } });
            context.patch_node(&context.target.node, &patch).await?;
        }
        Ok(Requeue::Never)
    }
}
