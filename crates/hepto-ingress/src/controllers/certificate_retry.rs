//! Requests certificates again when [`certificate_retry`] finds them due.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use hepto_kube::Error;
use hepto_kube::feature::{CONFLICT, Change, Context, NOT_FOUND, State};
use hepto_kube::field::text;

use super::leader_job::LeaderJob;
use super::state::StateExt;
use crate::cluster::certificate_retry;
use crate::model::setup::Settings;
use crate::rest::{self, Object};

#[derive(Default)]
pub struct IngressIssuance {
    /// The ACME server, and the UID of each Certificate that was replaced for it. A server whose
    /// orders are never recognized as its own must not cause a loop.
    replaced: BTreeSet<(String, String)>,
}

impl LeaderJob for IngressIssuance {
    const NAME: &'static str = "ingress-issuance";
    const INTERVAL: Duration = Duration::from_secs(30);

    async fn poll(&mut self, context: &Context, settings: &Settings) -> Result<(), Error> {
        let client = &context.client;
        let nodes = context.state.read(State::ingress_nodes);
        for managed in certificate_retry::list(client, settings, &nodes).await? {
            self.replaced
                .retain(|(server, _)| *server == managed.server);
            let certificate = &managed.certificate;
            let uid = text(&certificate["metadata"]["uid"]);
            let key = (managed.server.clone(), uid.into());
            let is_retry = managed.issuance.failure.is_some();
            let is_due = managed.due.is_some_and(|due| due <= SystemTime::now());
            if !is_due || (!is_retry && self.replaced.contains(&key)) {
                continue;
            }
            let note = if is_retry {
                "requested the certificate again after a failure"
            } else {
                "requested a new certificate, because the ACME server has changed"
            };
            match managed.request(client, note).await {
                Err(error) if matches!(error.status(), Some(CONFLICT | NOT_FOUND)) => continue,
                result => result?,
            }
            self.replaced.insert(key);
            let object = Object::of(rest::CERTIFICATE, certificate).reference(certificate);
            let change = Change::normal("CertificateRequested", note);
            context.record(object, change).await;
        }
        Ok(())
    }
}
