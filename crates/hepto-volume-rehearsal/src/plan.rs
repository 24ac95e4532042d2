//! Selects the backup and the node of a rehearsal.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::command::{Command, Plan};
use hepto_volume::core::backup_policy::Policy;
use hepto_volume::core::view::View;
use hepto_volume::history::Selector;
use hepto_volume::model::rehearsal::copy_name;
use hepto_volume::model::{RestorePoint, RestorePoints};
use hepto_volume_operations::{Admin, api_error};
use serde_json::Value;

use crate::isolation::Environment;
use crate::manifests::Manifests;
use crate::site::{Page, pages};
use crate::{databases, namespace};

/// The options of `volume rehearse`.
#[derive(Clone, Copy)]
#[allow(missing_docs, reason = "the command's help documents them")]
pub struct Options<'a> {
    pub application: &'a str,
    pub to: Option<&'a str>,
    pub expect: Option<&'a str>,
    pub path: Option<&'a str>,
    pub keep: bool,
}

/// A rehearsal that has been checked, and has not started.
pub struct Rehearsal<'a> {
    /// The copy's namespace.
    pub copy: String,
    /// The node that runs it.
    pub node: String,
    /// The time of the oldest snapshot.
    pub backup_time: Timestamp,
    /// `hepto-node/backup-nodes` allows that node.
    pub is_node_listed: bool,
    /// What prevents a real failover. The copy ignores some of that, such as node selectors.
    pub obstacles: Vec<Diagnostic>,
    /// Its objects.
    pub manifests: Manifests,
    pub(super) admin: &'a Admin,
    pub(super) options: Options<'a>,
    /// The exported Namespace.
    pub(super) original: Value,
    pub(super) environment: Environment,
    pub(super) restore: Plan,
    pub(super) pages: Vec<Page>,
    pub(super) ready_timeout: Duration,
}

impl<'a> Rehearsal<'a> {
    /// Checks a rehearsal of the newest backup. Changes nothing.
    pub async fn prepare(
        admin: &'a Admin,
        options: Options<'a>,
    ) -> Result<Rehearsal<'a>, Diagnostic> {
        let application = options.application;
        let copy = copy_name(options.application);
        let backup = admin
            .application_backup(application, &Selector::Newest)
            .await?;
        let export = backup
            .export
            .ok_or_else(|| diagnostic!(E_REHEARSAL_REFUSED::no_export, application))?;
        let export = export.for_copy();
        let view = admin.view().await?;
        // The copy needs no particular instance of a database.
        let points: RestorePoints = backup
            .points
            .iter()
            .map(|(id, point)| {
                (
                    point.source.unwrap_or(*id),
                    RestorePoint::new(&point.node, &point.snapshot),
                )
            })
            .collect();
        let record = view.records.get(application);
        let entries: Vec<_> = points
            .keys()
            .filter_map(|id| record?.volumes.get(id))
            .collect();
        let restored: BTreeSet<_> = entries
            .iter()
            .filter_map(|entry| entry.assignment.volume.claim())
            .collect();
        let objects = databases::substitute(&export.objects, &entries)?;
        let manifests = Manifests::new(&objects, &restored, &copy);
        let original = admin
            .storage
            .workloads(application)
            .await
            .map_err(api_error)?;
        databases::check_used(&objects, &restored, &manifests.expected, &original)?;
        if manifests.expected.is_empty() {
            return Err(diagnostic!(E_REHEARSAL_REFUSED::no_workload, application));
        }
        let pages = pages(&export.objects, options.path);
        if options.expect.is_some() && pages.is_empty() {
            return Err(diagnostic!(E_REHEARSAL_REFUSED::no_site, application));
        }
        namespace::check_absent(&admin.storage, application).await?;
        let assessed = admin.list_applications().await?.applications.into_iter();
        let own = assessed.filter(|recovery| recovery.application == application);
        let mut targets = Vec::new();
        let mut obstacles = Vec::new();
        for part in own.flat_map(|recovery| recovery.parts) {
            match part.targets {
                Ok(nodes) => targets.extend(nodes.into_iter().map(|(node, _)| node)),
                Err(error) => obstacles.push(error),
            }
        }
        let (node, restore) = select_node(admin, &view, options, &points, &targets).await?;
        let times = backup
            .selection
            .points
            .iter()
            .flatten()
            .map(|(_, snapshot)| snapshot.time);
        let timeouts = backup
            .points
            .keys()
            .filter_map(|id| Some(view.policy(*id)?.ready_timeout));
        Ok(Rehearsal {
            backup_time: times.min().unwrap_or(Timestamp(0)),
            ready_timeout: timeouts
                .max()
                .unwrap_or(Policy::parse(application, &[]).ready_timeout),
            environment: Environment::read(&admin.storage, &node).await?,
            original: export.namespace,
            is_node_listed: restore.unlisted_target.is_none(),
            obstacles,
            copy,
            node,
            manifests,
            admin,
            options,
            restore,
            pages,
        })
    }
}

/// Returns the best node that can take the volumes, and the plan of their restore.
async fn select_node(
    admin: &Admin,
    view: &View,
    options: Options<'_>,
    points: &RestorePoints,
    failover_targets: &[String],
) -> Result<(String, Plan), Diagnostic> {
    let application = options.application;
    let volumes = view
        .assignments()
        .filter(|volume| points.contains_key(&volume.id()));
    let backup_nodes = volumes.clone().flat_map(|volume| &volume.backup_nodes);
    let backup_nodes = backup_nodes.filter(|node| view.may_hold(application, node));
    let mut nodes = match options.to {
        Some(node) => vec![node],
        None => backup_nodes
            .map(String::as_str)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>(),
    };
    nodes.retain(|name| {
        view.cluster
            .nodes
            .get(*name)
            .is_some_and(|node| node.is_ready && !node.is_cordoned)
    });
    // Sort key: another home than the original's, then the order of a failover.
    nodes.sort_by_key(|node| {
        let is_near = volumes
            .clone()
            .any(|volume| view.is_same_home(node, &volume.primary));
        let rank = failover_targets.iter().position(|target| target == node);
        (is_near, rank.unwrap_or(usize::MAX))
    });
    let mut first_error = None;
    for node in nodes {
        let command = Command::Copy {
            name: application.into(),
            points: points.clone(),
            namespace: copy_name(application),
            node: node.into(),
        };
        match admin.prepare(command).await {
            Ok(plan) => return Ok((node.into(), plan)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| match options.to {
        Some(node) => diagnostic!(E_REHEARSAL_REFUSED::unusable_node, node),
        None => diagnostic!(E_REHEARSAL_REFUSED::no_node, application),
    }))
}
