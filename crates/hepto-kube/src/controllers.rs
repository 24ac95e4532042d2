//! The reconcilers. Each keeps its decision in a pure function.

mod backup_offer;
mod coredns;
mod homes;
pub mod ingress_certificates;
mod ingress_charts;
mod ingress_cluster;
mod ingress_issuance;
mod ingress_node;
mod ingress_solvers;
mod path_labels;
pub mod pause_label;
mod removed_nodes;
mod service_lb;
pub mod uncordon;

use crate::context::Context;
use crate::reconciler;

/// Runs all reconcilers. Never completes.
pub async fn run(context: &Context) {
    tokio::join!(
        // On the leader.
        reconciler::run::<homes::Homes>(context),
        reconciler::run::<removed_nodes::RemovedNodes>(context),
        reconciler::run::<coredns::CoreDns>(context),
        reconciler::run::<service_lb::ServiceLbCleanup>(context),
        reconciler::run::<ingress_cluster::IngressCluster>(context),
        reconciler::run::<ingress_charts::IngressCharts>(context),
        reconciler::run::<ingress_issuance::IngressIssuance>(context),
        reconciler::run::<ingress_solvers::IngressSolvers>(context),
        // On every master.
        reconciler::run::<ingress_certificates::IngressCertificates>(context),
        reconciler::run::<removed_nodes::ReplacedNodes>(context),
        // On every node, for its own Node object.
        reconciler::run::<backup_offer::BackupOffer>(context),
        reconciler::run::<ingress_node::IngressLabel>(context),
        reconciler::run::<ingress_node::IngressDelivery>(context),
        reconciler::run::<path_labels::PathLabels>(context),
        reconciler::run::<pause_label::PauseLabel>(context),
        reconciler::run::<uncordon::Uncordon>(context),
    );
}
