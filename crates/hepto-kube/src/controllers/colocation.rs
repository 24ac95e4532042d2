//! Installs the admission policies that keep an application on one node.

mod policies;

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use http::Request;
use http::header::CONTENT_TYPE;

use crate::client::{FIELD_MANAGER, get};
use crate::context::Context;
use crate::error::{NOT_FOUND, tolerate};
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Master};

const API: &str = "/apis/admissionregistration.k8s.io/v1";
/// Reverts edits, and covers an upgrade of Kubernetes that the mesh has missed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

/// Applies the policies. The API server stores nothing if they are unchanged.
#[derive(Default)]
pub struct Colocation;

impl Reconciler for Colocation {
    const NAME: &'static str = "colocation";
    type Input = Vec<Master>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading()
    }

    fn input(state: &State) -> Vec<Master> {
        state.view.masters.clone()
    }

    async fn reconcile(&mut self, context: &Context, _: &Vec<Master>) -> Outcome {
        let resources = tolerate(&[NOT_FOUND], context.client.request_text(get(API)).await)?;
        // Kubernetes serves them since 1.36.
        if resources.is_some_and(|list| list.contains(policies::RESOURCE)) {
            for (path, object) in policies::objects() {
                let request = Request::patch(format!(
                    "{API}/{path}?fieldManager={FIELD_MANAGER}&force=true"
                ))
                .header(CONTENT_TYPE, "application/apply-patch+yaml")
                .body(object.to_string().into_bytes());
                let request = request.expect("the path is a valid constant");
                context.client.request_text(request).await?;
            }
        }
        Ok(Requeue::After(RESYNC_INTERVAL))
    }

    fn diagnostic(error: &Error) -> Option<Diagnostic> {
        // Other failures are outages of the API server, which have their own warning.
        matches!(error.status(), Some(400 | 403 | 422))
            .then(|| diagnostic!(W_VOLUME_COLOCATION, error))
    }
}
