//! The reconcilers, and what the node learns from them.

mod approved_nodes;
mod certificate_retry;
mod certificates;
mod charts;
mod gateway;
mod hairpin;
mod leader_job;
mod own_node;
mod service_addresses;
mod solvers;
pub mod state;

use hepto_diagnostic::Diagnostic;
use hepto_kube::feature::{self, Context, Reconciler, State};

use self::certificates::IngressCertificates;
use self::leader_job::OnLeader;
use self::state::StateExt;
use crate::model::certificate_expiry::HostCertificate;
use crate::model::setup::Delivery;
use crate::model::site_hosts;

/// Runs all reconcilers. Never completes.
pub async fn run(context: Context) {
    tokio::join!(
        // On the leader.
        feature::run::<approved_nodes::ApprovedNodes>(&context),
        feature::run::<OnLeader<charts::IngressCharts>>(&context),
        feature::run::<OnLeader<certificate_retry::IngressIssuance>>(&context),
        feature::run::<OnLeader<gateway::IngressGateway>>(&context),
        feature::run::<solvers::IngressSolvers>(&context),
        // On every master.
        feature::run::<IngressCertificates>(&context),
        // On every node, for its own Node object.
        feature::run::<own_node::IngressLabel>(&context),
        feature::run::<own_node::IngressDelivery>(&context),
    );
}

/// The view from Kubernetes. Reading it sends no request.
#[derive(Debug, Default)]
pub struct Report {
    /// The cluster's setup, on an ingress node.
    pub setup: Delivery,
    /// The hosts of all sites, on an ingress node; `None` until its Node is in the cache.
    pub site_hosts: Option<Vec<String>>,
    /// The hosts of all sites, on a master of a cluster with an ingress node.
    pub certificates: Vec<HostCertificate>,
    /// On such a master, one for each outdated or failed chart.
    pub chart_problems: Vec<Diagnostic>,
}

impl Report {
    pub fn new(state: &State) -> Report {
        let ingress = state.ingress();
        let mut report = Report {
            site_hosts: state.own_node().map(|node| site_hosts::decode(node)),
            setup: match ingress.status {
                Some(_) => ingress.setup.clone(),
                None => Delivery::Disabled,
            },
            ..Report::default()
        };
        if IngressCertificates::is_active(state) {
            report.certificates.clone_from(&ingress.certificates);
            report.chart_problems.clone_from(&ingress.chart_problems);
        }
        report
    }
}
