//! The reconcilers. Each keeps its decision in a pure function.

mod backup_offer;
mod colocation;
mod coredns;
pub mod former_masters;
mod homes;
mod lost_nodes;
mod path_labels;
pub mod pause_label;
mod provisioner;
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
        reconciler::run::<former_masters::FormerMasters>(context),
        reconciler::run::<coredns::CoreDns>(context),
        reconciler::run::<service_lb::ServiceLbCleanup>(context),
        reconciler::run::<colocation::Colocation>(context),
        // On every master.
        reconciler::run::<lost_nodes::LostNodes>(context),
        reconciler::run::<provisioner::Provisioner>(context),
        reconciler::run::<removed_nodes::ReplacedNodes>(context),
        // On every node, for its own Node object.
        reconciler::run::<backup_offer::BackupOffer>(context),
        reconciler::run::<path_labels::PathLabels>(context),
        reconciler::run::<pause_label::PauseLabel>(context),
        reconciler::run::<uncordon::Uncordon>(context),
    );
}
