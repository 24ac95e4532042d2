//! Selects a backup of a whole namespace, or of one application in it.

mod export;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::cloudnative_pg::Instance;
use hepto_volume::core::generations::Generations;
use hepto_volume::core::placement::World;
use hepto_volume::history::{Point, Selection, Selector, select};
use hepto_volume::model::{LocalState, RestorePoints, Snapshot, StoredExport};
use hepto_volume::system::now;
use hepto_volume_objects::live::Live;
use hepto_volume_objects::members::{Graph, Members, claim_title};
use hepto_volume_objects::{Export, Filter};

use crate::claim_history::align;
use crate::{Admin, Choice, CommandLine, History, all_nodes, instants, safety_backups};

/// What a restore does with the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectMode {
    /// Nothing.
    Skip,
    /// It creates those that are missing.
    Missing,
    /// It also reverts those that differ, and deletes newer ones.
    Revert,
}

/// What to restore.
#[derive(Debug, Clone, Copy)]
pub struct BackupRequest<'a> {
    /// The namespace, or `node.NODE`.
    pub application: &'a str,
    /// `None` for all of it.
    pub filter: Option<&'a Filter>,
    /// Which backup.
    pub selector: &'a Selector,
    /// No objects are read if it skips them.
    pub mode: ObjectMode,
    /// Set if it will replace data, so that a doubtful [`Choice`] is an error.
    pub restore: Option<&'a CommandLine>,
    /// A restore may take the replicas of one store from different instants.
    pub force: bool,
}

/// The volumes and the objects of one instant.
#[derive(Debug)]
pub struct ApplicationBackup {
    /// Never empty.
    pub points: RestorePoints,
    /// The same, with the neighbouring backups.
    pub selection: Selection,
    /// `None` if no reachable node has one.
    pub export: Option<Export>,
    /// Where that is.
    pub stored: Option<StoredExport>,
    /// The backup precedes every export, so the first one stands in.
    pub is_export_later: bool,
    /// The deleted claims that are not in this backup, each with its newest snapshot.
    pub left_out: BTreeMap<String, Snapshot>,
    /// The backup nodes that have not responded.
    pub unreachable: BTreeSet<String>,
    /// Why it may not be the backup that the person means.
    pub warning: Option<String>,
    /// Set if the request has a filter.
    pub(super) members: Option<Members>,
}

/// Returns what has backups, by name. A database counts as one claim for each of its parts, under
/// the name of the primary instance's claim.
fn included_volumes<'a>(world: World<'a>, application: &str) -> BTreeMap<String, Generations<'a>> {
    let record = world.view.records.get(application).into_iter();
    let mut all = BTreeMap::new();
    for entry in record.flat_map(|record| record.volumes.values()) {
        let volume = &entry.assignment;
        if volume.is_purged() || volume.interval.is_none() {
            continue;
        }
        let mut name = volume.volume.name();
        let generations = match Instance::of(&entry.template) {
            Some(instance) => {
                let generations = Generations::of_database(world, application, instance);
                let present = generations.present.and_then(|id| world.view.member(id));
                let latest = generations
                    .latest()
                    .map(|entry| entry.assignment.volume.name());
                name = present
                    .map(|member| member.name())
                    .or(latest)
                    .unwrap_or(name);
                generations
            }
            None => Generations::of(world, application, &name),
        };
        all.insert(name, generations);
    }
    all
}

/// The names of claims, as `NAMESPACE/CLAIM`.
type Names = BTreeSet<String>;

struct Search<'a> {
    admin: &'a Admin,
    world: World<'a>,
    request: BackupRequest<'a>,
    /// Sorted by name.
    histories: Vec<History>,
    /// Empty without a filter.
    live: Live,
}

impl Admin {
    /// Selects the snapshots of an application's volumes, deleted ones too, and reads its objects.
    pub async fn select_backup(
        &self,
        request: BackupRequest<'_>,
    ) -> Result<ApplicationBackup, Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        let world = World {
            view,
            peers,
            now: now(),
        };
        let application = request.application;
        let mut histories = Vec::new();
        for (name, generations) in included_volumes(world, application) {
            if !generations.present.is_some_and(|id| view.is_excluded(id)) {
                let mut history = self.read_history(world, &name, &generations).await;
                if history.database.is_some() {
                    history
                        .snapshots
                        .sort_by_key(|(_, snapshot)| Reverse(snapshot.time));
                }
                histories.push(history);
            }
        }
        if let Some(record) = view.records.get(application) {
            safety_backups::narrow(&mut histories, record, request.selector);
        }
        self.drop_replica_snapshots(world, application, &mut histories, request.selector)
            .await?;
        if histories.is_empty() {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::no_backup_node,
                volume = application
            ));
        }
        let live = match request.filter {
            Some(_) => Live::current(&self.storage, application).await?,
            None => Live::default(),
        };
        let search = Search {
            admin: self,
            world,
            request,
            histories,
            live,
        };
        search.run().await
    }

    /// Returns the newest backup that the selector allows, for a use that replaces no data.
    pub async fn application_backup(
        &self,
        application: &str,
        selector: &Selector,
    ) -> Result<ApplicationBackup, Diagnostic> {
        let request = BackupRequest {
            application,
            filter: None,
            selector,
            mode: ObjectMode::Missing,
            restore: None,
            force: false,
        };
        self.select_backup(request).await
    }
}

impl Search<'_> {
    async fn run(&self) -> Result<ApplicationBackup, Diagnostic> {
        let mut names = self.initial_names().await?;
        // The export names the other claims of that time, and they may change the selection.
        let mut backup = loop {
            let backup = self.read(&names).await?;
            let count = names.len();
            names.extend(
                self.names(|history| self.is_wanted(history) && self.has_claim(&backup, history)),
            );
            if names.len() == count {
                break backup;
            }
        };
        for history in &self.histories {
            if !names.contains(&history.name) {
                let is_listed = history.present.is_none() && self.request.filter.is_none();
                if is_listed && let Some(newest) = history.newest(&Selector::Newest) {
                    backup.left_out.insert(history.name.clone(), newest);
                }
            }
        }
        backup.warning = self.check_choice(&names, &backup.selection.points)?;
        if self.request.restore.is_some() {
            self.check(&names, &backup)?;
        }
        Ok(backup)
    }

    fn names(&self, condition: impl Fn(&History) -> bool) -> Names {
        let histories = self.histories.iter().filter(|history| condition(history));
        histories.map(|history| history.name.clone()).collect()
    }

    fn named<'s>(&'s self, names: &'s Names) -> impl Iterator<Item = &'s History> + Clone {
        let histories = self.histories.iter();
        histories.filter(|history| names.contains(&history.name))
    }

    /// Returns whether the name stands for this history. It does for all parts of its database.
    fn is_named(&self, history: &History, claim: &str) -> bool {
        let mut named = self
            .histories
            .iter()
            .filter(|history| history.claims().contains(claim));
        named.any(|other| {
            other.name == history.name
                || (other.database.is_some() && other.database == history.database)
        })
    }

    /// Returns whether one of the application's claims is restored with the others.
    fn is_wanted(&self, history: &History) -> bool {
        let is_deleted = history.present.is_none();
        match (self.request.selector, self.request.filter) {
            (Selector::BeforeDeletion, _) => is_deleted || history.has_predecessor(),
            // The name of an existing claim stands for no healthy claim's data.
            (_, Some(Filter::Claim(claim))) if self.request.mode != ObjectMode::Revert => {
                let mut named = self
                    .histories
                    .iter()
                    .filter(|history| self.is_named(history, claim));
                is_deleted
                    || named.any(|named| {
                        named.present.is_none()
                            || (named.has_predecessor() && history.has_predecessor())
                    })
            }
            _ => true,
        }
    }

    async fn initial_names(&self) -> Result<Names, Diagnostic> {
        let BackupRequest {
            application,
            selector,
            ..
        } = self.request;
        let is_before_deletion = *selector == Selector::BeforeDeletion;
        let mut names = match self.request.filter {
            Some(Filter::Claim(claim)) => self.names(|history| self.is_named(history, claim)),
            Some(filter) => self.labelled_names(filter).await?,
            None if is_before_deletion && self.histories.iter().any(History::has_predecessor) => {
                self.names(History::has_predecessor)
            }
            None => self.namespace_names(),
        };
        if names.is_empty() {
            let filter = self
                .request
                .filter
                .map(Filter::to_string)
                .unwrap_or_default();
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::no_match,
                application,
                filter
            ));
        }
        if is_before_deletion {
            names = &names & &self.names(|history| self.is_wanted(history));
        }
        if names.is_empty() {
            return Err(diagnostic!(E_VOLUME_REFUSED::not_recreated, application));
        }
        Ok(names)
    }

    /// Returns the existing claims. If none has a matching backup, it adds the deleted ones of the
    /// last capture that matches.
    fn namespace_names(&self) -> Names {
        let matches = self.histories.iter().filter_map(|history| {
            Some((
                history.present.is_some(),
                history.newest(self.request.selector)?,
            ))
        });
        let anchor = matches.max_by_key(|(exists, snapshot)| (*exists, snapshot.time));
        self.names(|history| {
            let mut snapshots = history.snapshots.iter();
            history.present.is_some()
                || anchor.as_ref().is_none_or(|(exists, anchor)| {
                    !exists && snapshots.any(|(_, other)| other.capture == anchor.capture)
                })
        })
    }

    /// Returns the selected claims that exist. If no workload uses them, or none has a matching
    /// backup, it adds the last deleted claim that was selected according to its own backup.
    async fn labelled_names(&self, filter: &Filter) -> Result<Names, Diagnostic> {
        let selector = self.request.selector;
        let graph = Graph::new(self.live.objects.iter());
        let members = graph.members(filter);
        let mut names = self.names(|history| lists_claim(&members.own, history));
        let has_backup = self
            .named(&names)
            .any(|history| history.newest(selector).is_some());
        let has_database = self.named(&names).any(|history| history.database.is_some());
        if has_backup && (has_database || !graph.users(&members.own).is_empty()) {
            return Ok(names);
        }
        let deleted = self
            .histories
            .iter()
            .filter(|history| history.present.is_none());
        let deleted = deleted.filter_map(|history| Some((history.newest(selector)?.time, history)));
        let mut deleted: Vec<_> = deleted.collect();
        deleted.sort_by_key(|(time, _)| *time);
        for (_, history) in deleted.into_iter().rev() {
            let backup = self.read(&[history.name.clone()].into()).await?;
            if self.has_claim(&backup, history) {
                names.insert(history.name.clone());
                break;
            }
        }
        Ok(names)
    }

    async fn read(&self, names: &Names) -> Result<ApplicationBackup, Diagnostic> {
        let selector = self.request.selector;
        let mut histories: Vec<_> = self.named(names).cloned().collect();
        align(&mut histories, selector);
        let histories = histories.iter();
        let candidates: Vec<_> = histories
            .clone()
            .map(|history| history.candidates(selector))
            .collect();
        let selection = select(&candidates, selector);
        if selection.is_err() {
            self.check_choice(names, &[])?;
        }
        let mut backup = ApplicationBackup {
            points: RestorePoints::new(),
            selection: selection?,
            export: None,
            stored: None,
            is_export_later: false,
            left_out: BTreeMap::new(),
            unreachable: self
                .histories
                .iter()
                .flat_map(|history| history.unreachable.clone())
                .collect(),
            warning: None,
            members: None,
        };
        for (history, point) in histories.zip(&backup.selection.points) {
            if let Some(point) = point {
                backup.points.extend([history.restore_point(point)]);
            } else if let Some(node) = history.unreachable.last() {
                // It may have the backup without which this volume would be left out.
                return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node));
            }
        }
        if self.request.mode != ObjectMode::Skip {
            self.add_export(&mut backup).await?;
        }
        backup.members = self.request.filter.map(|filter| {
            let saved = backup.export.iter().flat_map(|export| &export.objects);
            Graph::new(saved.chain(&self.live.objects)).members(filter)
        });
        Ok(backup)
    }

    fn check_choice(
        &self,
        names: &Names,
        points: &[Option<Point>],
    ) -> Result<Option<String>, Diagnostic> {
        let Some(command) = self.request.restore else {
            return Ok(None);
        };
        let histories: Vec<_> = self.named(names).collect();
        let is_intact = |history: &History| history.present.is_some() && !history.has_predecessor();
        let choice = Choice {
            histories: &histories,
            points,
            selector: self.request.selector,
            command,
            has_intact_claims: self.histories.iter().any(is_intact),
        };
        choice.check()?;
        let requested = choice.check_requested(self.request.mode == ObjectMode::Revert)?;
        let warnings = requested.into_iter().chain(choice.emptied_claims());
        Ok(warnings.reduce(|first, second| format!("{first}\n{second}")))
    }

    fn check(&self, names: &Names, backup: &ApplicationBackup) -> Result<(), Diagnostic> {
        let World { view, peers, .. } = self.world;
        if !self.request.force {
            instants::check(
                &self.named(names).collect::<Vec<_>>(),
                &backup.selection.points,
            )?;
        }
        for history in self.named(names) {
            let has_source = |id: &_| {
                backup
                    .points
                    .get(id)
                    .is_some_and(|point| point.source.is_some())
            };
            let Some(id) = history.present.filter(has_source) else {
                continue;
            };
            let assignment = view.assignments().find(|volume| volume.id() == id);
            let report = assignment.and_then(|volume| peers.volume(&volume.primary, id));
            let is_unreachable = assignment.is_some_and(|volume| peers.is_failing(&volume.primary));
            let is_changing = report.is_none_or(|report| report.state == LocalState::Changing)
                || view
                    .member(id)
                    .is_some_and(|member| !member.instance.is_initialized);
            if !is_unreachable && is_changing {
                return Err(diagnostic!(
                    E_VOLUME_RECREATED::unbound,
                    volume = history.name
                ));
            }
        }
        Ok(())
    }

    /// Returns whether the claim was a part of the application at the time of the backup.
    fn has_claim(&self, backup: &ApplicationBackup, history: &History) -> bool {
        let claims = history.claims();
        let export = backup.export.as_ref();
        let is_exported = export.map(|export| {
            claims
                .iter()
                .any(|claim| export.claims.contains_key(*claim))
        });
        let Some(members) = &backup.members else {
            return is_exported == Some(true);
        };
        let is_deleted = history.present.is_none();
        let is_member = lists_claim(&members.own, history)
            || (is_deleted && lists_claim(&members.shared, history));
        // The last backup of one claim may be from after the deletion of another.
        let is_lost =
            *self.request.selector == Selector::BeforeDeletion && history.has_predecessor();
        is_member && (is_lost || is_exported.unwrap_or(!is_deleted))
    }
}

fn lists_claim(titles: &BTreeSet<String>, history: &History) -> bool {
    let mut claims = history.claims().into_iter();
    claims.any(|claim| titles.contains(&claim_title(claim)))
}
