//! Keeps the state of the websites' certificates and charts available for a master's `status`.

use std::time::Duration;

use hepto_diagnostic::diagnostic;
use hepto_kube::feature::{Context, Outcome, Reconciler, Requeue, State};
use hepto_kube::{Error, Role};

use super::own_node::read_setup;
use super::state::{StateExt, set};
use crate::cluster::certificates;
use crate::cluster::helm::FailedRelease;
use crate::cluster::installed::{self, InstalledChart};
use crate::model::chart::Chart;

/// A watch would keep all Secrets in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(120);

/// Polls the routes, their Secrets and the charts while an ingress node is set up.
/// A failure is not reported, because the leader reports the same causes.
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

    async fn reconcile(&mut self, context: &Context, (): &()) -> Outcome {
        let client = &context.client;
        let settings = read_setup(client).await?.settings;
        let nodes = context.state.read(State::ingress_nodes);
        let hosts = certificates::list(client, &settings, &nodes).await?;
        set(&context.state, |state| &mut state.certificates, hosts);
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
        set(&context.state, |state| &mut state.chart_problems, problems);
        Ok(Requeue::After(POLL_INTERVAL))
    }
}
