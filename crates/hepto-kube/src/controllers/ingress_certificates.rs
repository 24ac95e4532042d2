//! Keeps the state of the websites' certificates available for a master's `status`.

use std::time::{Duration, SystemTime};

use hepto_diagnostic::Diagnostic;

use super::ingress_node::parse_setup;
use crate::context::Context;
use crate::ingress::certificates;
use crate::ingress::manifests::SECRET;
use crate::reconciler::{Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Role};

/// A watch would keep all Secrets in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(120);

/// Polls the Ingresses and their Secrets while an ingress node is set up.
#[derive(Default)]
pub struct IngressCertificates;

impl Reconciler for IngressCertificates {
    const NAME: &'static str = "ingress-certificates";
    type Input = ();
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.target.role == Role::Master && state.is_operational() && state.is_ingress_set_up()
    }

    fn input(_: &State) {}

    async fn reconcile(&mut self, context: &Context, (): &()) -> Result<Requeue, Error> {
        let client = &context.client;
        let setup = parse_setup(&SECRET.require(client).await?)?;
        let hosts = certificates::list(client, &setup.settings, SystemTime::now()).await?;
        context.state.set(|it| &mut it.certificates, hosts);
        Ok(Requeue::After(POLL_INTERVAL))
    }

    /// The leader reports the same causes.
    fn diagnostic(_: &Error) -> Option<Diagnostic> {
        None
    }
}
