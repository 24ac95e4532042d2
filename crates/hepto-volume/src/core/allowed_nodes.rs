//! The annotation that restricts a namespace's backup nodes.
//!
//! Unlike the other annotations, an invalid one does not fall back to the default, since that would
//! send the data to any node.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Cluster;

const ANNOTATION: &str = "hepto-node/backup-nodes";

/// The nodes that may store an application's backups.
#[derive(Debug, Clone)]
pub struct AllowedNodes {
    pub nodes: BTreeSet<String>,
    /// While it is set, `nodes` may lack a node that was meant, so no copy is deleted.
    pub error: Option<Diagnostic>,
}

/// Returns the restrictions, by namespace. Misspelled and misplaced annotations restrict too.
pub fn parse(cluster: &Cluster) -> BTreeMap<String, AllowedNodes> {
    let namespaces = cluster.namespaces.iter();
    let namespaces = namespaces.map(|(name, annotations)| (name, None, annotations));
    let claims = cluster.claims.values();
    let claims = claims.map(|claim| (&claim.namespace, Some(&claim.name), &claim.annotations));
    let mut all = BTreeMap::new();
    for (application, claim, annotations) in namespaces.chain(claims) {
        for (annotation, value) in annotations.iter().filter(|(name, _)| is_similar(name)) {
            let names: Vec<_> = value
                .trim()
                .trim_end_matches(',')
                .split(',')
                .map(str::trim)
                .collect();
            let allowed = all
                .entry(application.clone())
                .or_insert_with(|| AllowedNodes {
                    nodes: names.iter().map(ToString::to_string).collect(),
                    error: None,
                });
            allowed.nodes.retain(|node| names.contains(&node.as_str()));
            if annotation != ANNOTATION || claim.is_some() {
                let object = claim.map_or(application.clone(), |claim| {
                    format!("{application}/{claim}")
                });
                allowed.error = Some(diagnostic!(
                    W_VOLUME_BACKUP_NODES::misplaced,
                    annotation,
                    object,
                    application
                ));
            } else if let Some(name) = names
                .iter()
                .find(|name| !cluster.nodes.contains_key(**name))
            {
                let name = format!("\"{}\"", format!("{name:.64}").escape_debug());
                allowed.error = Some(diagnostic!(
                    W_VOLUME_BACKUP_NODES::unknown,
                    application,
                    name
                ));
            }
        }
    }
    all
}

/// No other annotation of a namespace or a claim has `node` after the prefix.
fn is_similar(annotation: &str) -> bool {
    let name = annotation.split_once('/');
    name.is_some_and(|(_, name)| name.to_ascii_lowercase().contains("node"))
}
