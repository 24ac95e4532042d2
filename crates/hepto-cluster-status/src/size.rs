//! The supported size of a cluster.

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::inventory::Inventory;

const MAX_APPLICATIONS: usize = 100;
const MAX_HOSTS: usize = 256;

/// Returns a hint for each limit that the cluster exceeds.
pub fn problems(inventory: &Inventory) -> Vec<Diagnostic> {
    let mut problems = Vec::new();
    let count = inventory.applications.len();
    if count > MAX_APPLICATIONS {
        let max = MAX_APPLICATIONS;
        problems.push(diagnostic!(W_CLUSTER_SIZE::applications, count, max));
    }
    let count = inventory.sites.len();
    if count > MAX_HOSTS {
        problems.push(diagnostic!(W_CLUSTER_SIZE::hosts, count, max = MAX_HOSTS));
    }
    problems
}
