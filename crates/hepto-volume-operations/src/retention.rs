//! Reads and sets an application's retention, and checks the names of its backups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::client;
use hepto_volume::command::Plan;
use hepto_volume::core::placement::World;
use hepto_volume::core::retention::NodeState;
use hepto_volume::core::{labels, retention};
use hepto_volume::model::{Record, Retention};
use hepto_volume::requests::SyncRequest;
use hepto_volume::system::now;

use crate::{Admin, all_nodes};

/// What keeps an application's backups.
#[derive(Debug)]
pub struct RetentionStatus {
    /// The newest setting.
    pub retention: Retention,
    /// By backup node.
    pub nodes: BTreeMap<String, NodeState>,
    /// The named backups, each with its nodes.
    pub names: BTreeMap<String, BTreeSet<String>>,
}

impl Admin {
    /// Queries the retention of a namespace, which need not have a volume yet, or of `node.NODE`.
    pub async fn retention(&self, application: &str) -> Result<RetentionStatus, Diagnostic> {
        let view = &self.view().await?;
        let (mut record, version) = self.read(application).await?;
        if version.is_none() && !view.cluster.namespaces.contains_key(application) {
            return Err(diagnostic!(E_VOLUME_UNKNOWN::namespace, name = application));
        }
        let peers = &self.reports(all_nodes(view)).await;
        let world = World {
            view,
            peers,
            now: now(),
        };
        record.retention = retention::newest(peers, self.keys()?, application, &record);
        Ok(RetentionStatus {
            nodes: retention::node_states(world, &record),
            names: labels::names(world, application),
            retention: record.retention,
        })
    }

    /// Replaces `old`, and sends the new setting to the nodes that respond. The leader sends it to the others.
    pub async fn set_retention(
        &self,
        application: &str,
        old: &Retention,
        mut new: Retention,
    ) -> Result<(), Diagnostic> {
        let view = self.view().await?;
        let peers = self.reports(all_nodes(&view)).await;
        // The time orders it after a setting that only an offline node still has.
        new.revision = now().wall.0.max(old.revision.saturating_add(1));
        self.keys()?.sign_retention(application, &mut new);
        let edit = |record: &mut Record| {
            if record.retention.revision > old.revision && record.retention != new {
                return Err(diagnostic!(E_VOLUME_RETENTION::conflict, application));
            }
            record.retention = new.clone();
            Ok(record.clone())
        };
        let record = self.update(application, edit).await?;
        let online = peers.0.keys().filter(|node| peers.is_reachable(node));
        let requests = online.map(|node| {
            let retention = retention::deliveries(&peers, &record, node);
            client::sync(
                &self.members,
                node,
                SyncRequest {
                    retention,
                    ..SyncRequest::default()
                },
            )
        });
        // The nodes' next reports show the results.
        join_all(requests).await;
        Ok(())
    }

    /// Gives a planned backup a name, unless that is taken or no node could store it.
    pub async fn name_backup(&self, plan: &mut Plan, name: &str) -> Result<(), Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        labels::check_name(
            World {
                view,
                peers,
                now: now(),
            },
            &plan.application,
            name,
        )?;
        plan.backup_name = Some(name.to_owned());
        Ok(())
    }
}
