//! Plans `volume import`: which node gets the files, and how they reach the claim.

mod progress;

use std::path::Path;

use futures_util::future::join_all;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Claim, NewClaim};
use hepto_restic::Id;
use hepto_rpc::Reason;
use hepto_volume::client;
use hepto_volume::command::{Command, Plan};
use hepto_volume::core::backup_policy::Policy;
use hepto_volume::core::placement::World;
use hepto_volume::core::view::View;
use hepto_volume::import::{self, Import, Upload, UploadStatus};
use hepto_volume::model::{Source, TaskId, Volume, VolumeId};
use hepto_volume::quantity::parse_quantity;
use hepto_volume::system::{now, random};

use crate::{Admin, Ticket, api_error};

/// The storage classes in which an import creates volumes.
pub const CLASSES: [&str; 2] = [DEFAULT_CLASS, BULK_CLASS];
const DEFAULT_CLASS: &str = "local-path";
const BULK_CLASS: &str = "bulk";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// What an import would do.
pub struct ImportPlan {
    /// The node that gets the files.
    pub node: String,
    /// Its upload there.
    pub upload: Upload,
    /// What the node already has.
    pub status: UploadStatus,
    /// What follows the upload.
    pub mode: Mode,
}

/// How the files reach the claim.
pub enum Mode {
    /// In a new volume, which has no name and path yet. The claim is created unless it exists.
    Create(Box<NewClaim>),
    /// By a restore in place.
    Replace(VolumeId, Box<Plan>),
    /// An earlier run has created the volume.
    Created,
    /// An earlier run has started this restore.
    Started(Ticket),
}

impl Admin {
    /// Checks an import, except for its space. Changes nothing.
    pub async fn plan_import(&self, import: &Import) -> Result<ImportPlan, Diagnostic> {
        let view = &self.view().await?;
        let namespace = &import.namespace;
        if !view.cluster.namespaces.contains_key(namespace) {
            return Err(diagnostic!(E_VOLUME_REFUSED::no_namespace, namespace));
        }
        let Some(claim) = find_claim(view, import) else {
            return self.plan_new_volume(view, import, None).await;
        };
        if claim.is_terminating || claim.is_ephemeral {
            return Err(unusable(import));
        }
        let id = VolumeId::of_claim(&claim.uid);
        // During an operation, the PersistentVolume may be detached or missing.
        let assignment = view.assignments().find(|assignment| assignment.id() == id);
        let recorded = assignment.map(|assignment| (&assignment.volume, &assignment.primary));
        let found = view.found.get(&id);
        let attached = found.and_then(|found| Some((&found.volume, found.node.as_ref()?)));
        match attached.or(recorded) {
            Some((volume, node)) => self.plan_replacement(view, import, volume, node).await,
            None => self.plan_new_volume(view, import, Some(claim)).await,
        }
    }

    async fn plan_replacement(
        &self,
        view: &View,
        import: &Import,
        volume: &Volume,
        node: &str,
    ) -> Result<ImportPlan, Diagnostic> {
        check_option(import, "to", &import.to, node)?;
        if let Source::Claim {
            capacity, class, ..
        } = &volume.source
        {
            check_option(import, "class", &import.class, class)?;
            check_size(import, capacity)?;
        }
        let upload = Upload {
            volume: import.volume(),
            is_bulk: volume.is_bulk(),
        };
        let status = self.upload_status(node, &upload).await?;
        let id = status.token.map(|token| import.id(token));
        let record = view.records.get(&import.namespace);
        let operation = record
            .zip(id)
            .and_then(|(record, id)| progress::operation(record, id));
        let entry = record.and_then(|record| record.volumes.get(&volume.id));
        let mode = if let Some(id) = operation {
            Mode::Started(Ticket {
                application: import.namespace.clone(),
                id,
                is_cancellation: false,
            })
        } else if id.is_some_and(|id| volume.path.ends_with(upload.directory_name(id))) {
            Mode::Created
        } else if entry.is_none_or(|entry| entry.assignment.backup_nodes.is_empty()) {
            let volume = import.volume();
            return Err(diagnostic!(E_IMPORT_REFUSED::no_backups, volume));
        } else {
            let command = restore_command(import, volume.id, node, Id::default());
            Mode::Replace(volume.id, Box::new(self.plan(command, false).await?))
        };
        Ok(ImportPlan {
            node: node.into(),
            upload,
            status,
            mode,
        })
    }

    async fn plan_new_volume(
        &self,
        view: &View,
        import: &Import,
        claim: Option<&Claim>,
    ) -> Result<ImportPlan, Diagnostic> {
        let default_size = format!("{}Gi", import.bytes / GIB + 1);
        let mut new = NewClaim {
            namespace: import.namespace.clone(),
            name: import.claim.clone(),
            node: import.to.clone().unwrap_or_default(),
            capacity: import.size.clone().unwrap_or(default_size),
            class: import.class.as_deref().unwrap_or(DEFAULT_CLASS).into(),
            ..NewClaim::default()
        };
        if let Some(claim) = claim {
            self.match_claim(import, claim, &mut new).await?;
        }
        let upload = Upload {
            volume: import.volume(),
            is_bulk: new.class == BULK_CLASS,
        };
        if new.node.is_empty() {
            new.node = self.select_node(view, import, &upload).await?;
        }
        let node = new.node.clone();
        if !view.cluster.nodes.contains_key(&node) {
            return Err(diagnostic!(E_VOLUME_UNKNOWN::node, name = node));
        }
        let status = self.upload_status(&node, &upload).await?;
        let own_name = status
            .token
            .map(|token| import::volume_name(import.id(token)));
        let mode = match claim.and_then(|claim| claim.volume_name.clone()) {
            None => Mode::Create(Box::new(new)),
            name if name == own_name => Mode::Created,
            Some(_) => return Err(unusable(import)),
        };
        Ok(ImportPlan {
            node,
            upload,
            status,
            mode,
        })
    }

    /// Makes the new volume fit a claim that has none.
    async fn match_claim(
        &self,
        import: &Import,
        claim: &Claim,
        new: &mut NewClaim,
    ) -> Result<(), Diagnostic> {
        let object = self.claim_object(import).await?;
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let spec = &object["spec"];
        new.class = text(&spec["storageClassName"]);
        new.capacity = text(&spec["resources"]["requests"]["storage"]);
        new.template = claim.template.clone();
        if spec["volumeMode"] == "Block" {
            return Err(unusable(import));
        }
        if !CLASSES.contains(&new.class.as_str()) && claim.volume_name.is_none() {
            let volume = import.volume();
            return Err(diagnostic!(E_IMPORT_REFUSED::class, volume));
        }
        if let Some(node) = object["metadata"]["annotations"][SELECTED_NODE].as_str() {
            check_option(import, "to", &import.to, node)?;
            new.node = node.into();
        }
        check_option(import, "class", &import.class, &new.class)?;
        check_size(import, &new.capacity)
    }

    /// Prefers the node that has a part of the upload, then one with the namespace's other volumes,
    /// then the one with the most space.
    async fn select_node(
        &self,
        view: &View,
        import: &Import,
        upload: &Upload,
    ) -> Result<String, Diagnostic> {
        let namespace = &import.namespace;
        let nodes = &view.cluster.nodes;
        let statuses = join_all(nodes.keys().map(|name| self.upload_status(name, upload))).await;
        let candidates = nodes
            .iter()
            .zip(statuses)
            .filter_map(|((name, node), status)| {
                let is_usable = status.is_ok()
                    && node.is_ready
                    && !node.is_cordoned
                    && view.may_hold(namespace, name);
                let status = status.unwrap_or_default();
                let has_upload = status.token.is_some();
                let volumes = view.found_in(namespace);
                let count = volumes
                    .filter(|found| found.node.as_ref() == Some(name))
                    .count();
                // A pod cannot mount claims on two nodes, so an outage must not split the namespace.
                let rank = (has_upload, count, status.available);
                (is_usable || has_upload || count > 0).then_some((rank, name))
            });
        let best = candidates.max().map(|(_, name)| name.clone());
        best.ok_or_else(|| diagnostic!(E_IMPORT_REFUSED::no_node, volume = import.volume()))
    }

    /// Queries what a node has of an upload.
    pub async fn upload_status(
        &self,
        node: &str,
        upload: &Upload,
    ) -> Result<UploadStatus, Diagnostic> {
        match client::call(&self.members, node, upload).await {
            Err(error) if error.is_unsupported() => {
                Err(diagnostic!(E_IMPORT_REFUSED::old_node, node, error))
            }
            result => result.map_err(|error| node_error(node, &error)),
        }
    }

    /// Fails unless the node can hold both the upload and the files.
    pub async fn check_import_space(
        &self,
        import: &Import,
        plan: &ImportPlan,
    ) -> Result<(), Diagnostic> {
        // Only the restore knows how many of the files it has written already, and it checks too.
        if plan.status.is_complete {
            return Ok(());
        }
        let mut replaced = 0;
        if let (Mode::Replace(volume, _), None) = (&plan.mode, &import.path) {
            let peers = self.reports(crate::all_nodes(&self.view().await?)).await;
            replaced = peers
                .newest(*volume)
                .map_or(0, |backup| backup.restored_size());
        }
        let upload = import.bytes.saturating_sub(plan.status.bytes);
        let needed = upload.saturating_add(import.bytes.saturating_sub(replaced));
        if needed <= plan.status.available {
            return Ok(());
        }
        Err(diagnostic!(
            E_IMPORT_REFUSED::space,
            needed = needed.div_ceil(MIB),
            node = plan.node,
            available = plan.status.available / MIB
        ))
    }

    /// Returns a warning if no backup node has room for the files.
    pub async fn import_backup_warning(
        &self,
        import: &Import,
        plan: &ImportPlan,
    ) -> Result<Option<Diagnostic>, Diagnostic> {
        let view = &self.view().await?;
        let claim = find_claim(view, import).map(|claim| &claim.annotations);
        let namespace = view.cluster.namespaces.get(&import.namespace);
        let annotations: Vec<_> = claim.into_iter().chain(namespace).collect();
        let is_excluded = Policy::parse("", &annotations).interval.is_none();
        if is_excluded || matches!(plan.mode, Mode::Created | Mode::Started(_)) {
            return Ok(None);
        }
        let peers = &self.reports(crate::all_nodes(view)).await;
        let now = now();
        Ok(World { view, peers, now }.import_warning(import, &plan.node))
    }

    /// Starts the restore of an import, so that a second run recognizes it.
    pub async fn submit_import(&self, plan: &Plan, id: TaskId) -> Result<Ticket, Diagnostic> {
        self.submit_as(plan, progress::attempt(id, random())).await
    }

    /// Returns the claim, or null if there is none.
    pub async fn claim_object(&self, import: &Import) -> Result<serde_json::Value, Diagnostic> {
        let Import {
            namespace, claim, ..
        } = import;
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
        let object = self.storage.json.get(&path).await.map_err(api_error)?;
        Ok(object.unwrap_or_default())
    }

    /// Creates the PersistentVolume of an import's directory, and the claim if it is missing.
    pub async fn create_imported_volume(
        &self,
        mut new: NewClaim,
        id: TaskId,
        directory: &Path,
    ) -> Result<(), Diagnostic> {
        new.volume_name = import::volume_name(id);
        new.path = directory.into();
        let reserved = self.storage.reserve_volume(new.clone()).await;
        reserved.map_err(api_error)?;
        self.storage.create_claim(new).await.map_err(api_error)
    }
}

/// Returns the restore of an uploaded snapshot.
pub fn restore_command(import: &Import, volume: VolumeId, node: &str, snapshot: Id) -> Command {
    Command::Restore {
        name: import.namespace.clone(),
        points: [(volume, import::restore_point(node, snapshot))].into(),
        path: import.path.clone(),
        into: None,
    }
}

/// Converts the error of a session. `E-IMPORT-CONNECTION` is worth a retry.
pub fn node_error(node: &str, cause: &hepto_rpc::Error) -> Diagnostic {
    let error = hepto_base::plain_text(&cause.to_string());
    if cause.is(Reason::Failed) {
        return diagnostic!(E_IMPORT_FAILED::node, node, error);
    }
    diagnostic!(E_IMPORT_CONNECTION::node, node, error)
}

fn find_claim<'a>(view: &'a View, import: &Import) -> Option<&'a Claim> {
    let mut claims = view.claims.values();
    claims.find(|claim| claim.namespace == import.namespace && claim.name == import.claim)
}

fn unusable(import: &Import) -> Diagnostic {
    diagnostic!(E_IMPORT_REFUSED::unusable, volume = import.volume())
}

/// An option for a new claim is accepted if the existing one matches it.
fn check_option(
    import: &Import,
    option: &str,
    requested: &Option<String>,
    value: &str,
) -> Result<(), Diagnostic> {
    if requested
        .as_ref()
        .is_none_or(|requested| requested == value)
    {
        return Ok(());
    }
    let volume = import.volume();
    Err(diagnostic!(E_IMPORT_REFUSED::option, volume, option, value))
}

/// The API server rewrites a quantity such as `1024Mi`.
fn check_size(import: &Import, capacity: &str) -> Result<(), Diagnostic> {
    if import.size.as_deref().and_then(parse_quantity) == parse_quantity(capacity) {
        return Ok(());
    }
    check_option(import, "size", &import.size, capacity)
}
