//! Keeps the state of the websites' certificates and charts available for a master's `status`.

use std::time::{Duration, SystemTime};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::ingress_node::parse_setup;
use crate::context::Context;
use crate::ingress::helm::FailedRelease;
use crate::ingress::manifests::SECRET;
use crate::ingress::{Chart, InstalledChart, certificates, installed};
use crate::reconciler::{Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Role};

/// A watch would keep all Secrets in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(120);

/// Polls the Ingresses, their Secrets and the charts while an ingress node is set up.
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
        let settings = parse_setup(&SECRET.require(client).await?)?.settings;
        let nodes = context.state.read(State::ingress_nodes);
        let hosts = certificates::list(client, &settings, &nodes, SystemTime::now()).await?;
        context.state.set(|state| &mut state.certificates, hosts);
        let charts = installed::list(client, &settings).await?;
        let mut problems: Vec<_> = charts
            .iter()
            .filter_map(InstalledChart::diagnostic)
            .collect();
        for chart in Chart::managed(&settings) {
            if FailedRelease::find(client, chart).await?.is_some() {
                // Helm's error may quote a value, which the status page must not show.
                problems.push(diagnostic!(W_INGRESS_HELM::summary, name = chart.release()));
            }
        }
        context
            .state
            .set(|state| &mut state.chart_problems, problems);
        Ok(Requeue::After(POLL_INTERVAL))
    }

    /// The leader reports the same causes.
    fn diagnostic(_: &Error) -> Option<Diagnostic> {
        None
    }
}
