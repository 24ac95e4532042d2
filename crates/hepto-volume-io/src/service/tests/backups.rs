//! Backups, restores and moves.

mod failback;
mod restores;

use hepto_restic::{FileType, Storage};
use hepto_volume::model::{Branch, Destination, Lifecycle, RestoreTask};
use hepto_volume::repository::cached::CachedRemote;
use hepto_volume::repository::client::Remote;
use hepto_volume::repository::message::{Append, Open};

use super::*;
use crate::service::jobs;
use crate::service::state::{Running, Work};

const ALL: [&str; 3] = ["happy", "sleepy", "grumpy"];

/// Starts regular backups, and returns the first snapshot.
fn first_backup(cluster: &mut Cluster) -> Snapshot {
    cluster.set_interval(&BOTH, 3600);
    let report = cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
    cluster.assign(&["sleepy"], |new| new.may_adopt = false);
    report.facts.sent["happy"].clone()
}

pub fn restore(
    cluster: &mut Cluster,
    node: &str,
    snapshot: &str,
    destination: Destination,
) -> TaskId {
    let id = TaskId(hepto_volume::system::random());
    let task = RestoreTask {
        source: None,
        id,
        node: node.into(),
        from: "happy".into(),
        snapshot: snapshot.into(),
        path: None,
        destination,
    };
    cluster.assign(&["happy", node], |new| new.restore = Some(task));
    cluster.wait_for_report(node, |report| {
        report.task(id).is_some_and(|task| task.is_done)
    });
    id
}

fn make_primary(assignment: &mut Assignment, node: &str, origin: TaskId) {
    assignment.version.generation += 1;
    assignment.version.epoch += 1;
    assignment.version.phase = Phase::Active;
    assignment.primary = node.into();
    assignment.origin = Some(origin);
    assignment.backup = None;
    assignment.restore = None;
    assignment.interval = None;
}

#[test]
fn backup_waits_for_its_node_and_the_schedule_survives_a_restart() {
    let mut cluster = Cluster::new();
    let sleepy = cluster.start("sleepy");
    cluster.set_interval(&["sleepy"], 3600);
    cluster.wait_for_report("sleepy", |report| report.facts.errors.contains_key("happy"));
    let happy = cluster.start("happy");
    let snapshot = first_backup(&mut cluster);
    assert_eq!((snapshot.files, snapshot.size), (1, 5));
    assert!(snapshot.is_consistent);
    assert_eq!(cluster.history("happy"), std::slice::from_ref(&snapshot));
    let state = |node| fs::read_to_string(cluster.path(node, "volumes/state.json")).unwrap();
    assert!(state("sleepy").contains(cluster.password.as_str()));
    assert!(!state("happy").contains(cluster.password.as_str()));

    stop(sleepy);
    let sleepy = cluster.start("sleepy");
    let report = cluster.wait_for_state("sleepy", LocalState::Open);
    assert_eq!(report.facts.sent["happy"], snapshot);
    let state = sleepy.shared.state();
    let (capture, interval) = state.node.captures().remove(0);
    assert!(
        state.schedule.due(&capture, interval) > hepto_volume::clock::boot_time() + interval / 2
    );
    drop(state);

    // A backup node that has lost its state finds the repository.
    stop(happy);
    fs::write(cluster.path("happy", "volumes/state.json"), "garbage").unwrap();
    let happy = cluster.start("happy");
    cluster.wait_for_report("happy", |report| {
        report.newest() == std::slice::from_ref(&snapshot)
    });
    let codes: Vec<_> = happy
        .own_problems()
        .iter()
        .map(|problem| problem.code().as_str())
        .collect();
    assert_eq!(codes, ["E-BACKUP-STATE"]);
    [sleepy, happy].into_iter().for_each(stop);
}

#[test]
fn cached_overview_follows_commits_and_the_loss_of_the_repository() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let cache = tempfile::tempdir().unwrap();
    // Returns how many index files a session has, and how many of them it must still download.
    let count_indexes = |cluster: &Cluster| {
        let open = Open {
            volume: cluster.assignment.id(),
            append: Some(Append {
                kind: SnapshotKind::Regular,
                epoch: 1,
                password: cluster.password.clone(),
            }),
            known: None,
        };
        let route = cluster.route("sleepy", "happy");
        let session = CachedRemote::open(route, open.clone(), cache.path()).unwrap();
        // This closes the first session.
        Remote::open(route, &open).unwrap();
        let indexes = session.list(FileType::Index).unwrap();
        let uncached = indexes
            .iter()
            .filter(|(id, _)| session.read(FileType::Index, id).is_err());
        (indexes.len(), uncached.count())
    };
    cluster.back_up(&BOTH, "happy", SnapshotKind::Regular);
    assert_eq!(count_indexes(&cluster), (1, 1));
    fs::write(cluster.data("sleepy").join("file"), "second").unwrap();
    cluster.back_up(&BOTH, "happy", SnapshotKind::Regular);
    assert_eq!(count_indexes(&cluster), (2, 1));

    let repository = cluster
        .path("happy", "backups")
        .join(cluster.assignment.id().to_string());
    // The node still writes to the repository while it closes the session.
    let [happy, _] = &nodes;
    wait_until("the repository is removed", || {
        let is_closed = happy.shared.state().sessions.is_empty();
        is_closed && fs::remove_dir_all(&repository).is_ok()
    });
    assert_eq!(count_indexes(&cluster), (0, 0));
    cluster.back_up(&BOTH, "happy", SnapshotKind::Regular);
    assert_eq!(count_indexes(&cluster), (1, 0));
    nodes.into_iter().for_each(stop);
}

#[test]
fn repeat_of_an_empty_first_backup_is_restored_by_default() {
    let mut cluster = Cluster::new();
    fs::write(cluster.data("sleepy").join("file"), "").unwrap();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    assert_eq!(first_backup(&mut cluster).size, 0);
    wait_until("the session ends", || {
        happy.shared.state().sessions.is_empty()
    });
    fs::write(cluster.data("sleepy").join("file"), "data").unwrap();
    let (capture, _) = sleepy.shared.state().node.captures().remove(0);
    let mut job = Running {
        work: Work::Scheduled(capture),
        cancel: Default::default(),
        started: hepto_volume::system::now(),
        round: None,
    };
    job.started.boot += Duration::from_secs(180);
    sleepy.shared.state().running.push(job.clone());
    let result = jobs::run(&sleepy.shared, &job);
    (sleepy.shared.state().running).retain(|other| other.work != job.work);
    let Ok(jobs::Output::Backup(output)) = result else {
        panic!("the backup failed");
    };
    assert_eq!(output.snapshots[0].size, 4);
    assert!(!output.snapshots[0].is_triggered());
    [happy, sleepy].into_iter().for_each(stop);
}

#[test]
fn move_carries_the_last_write_and_deletes_the_old_copy() {
    let mut cluster = Cluster::new();
    let nodes = ALL.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster);
    restore(&mut cluster, "grumpy", &first.id, Destination::Staging);
    fs::write(cluster.data("sleepy").join("file"), "last").unwrap();
    let (task, last) = final_backup(&mut cluster, SnapshotKind::Regular);
    let report = cluster.wait_for_report("sleepy", |_| true);
    assert!(report.state == LocalState::Closed && cluster.data("sleepy").is_file());
    let origin = restore(&mut cluster, "grumpy", &last, Destination::Staging);
    cluster.assign(&ALL, |new| {
        make_primary(new, "grumpy", origin);
        new.handover = Some(task);
    });
    cluster.wait_for_state("grumpy", LocalState::Open);
    assert_eq!(read(&cluster.data("grumpy")), "last");

    let report = cluster.wait_for_state("sleepy", LocalState::None);
    assert!(report.holds_data && report.diverged.is_empty());
    cluster.assign(&ALL, |new| new.has_backup = true);
    cluster.wait_for_report("sleepy", |report| !report.holds_data);
    let volumes = fs::read_dir(cluster.data("sleepy").parent().unwrap()).unwrap();
    let names: Vec<_> = volumes.map(|volume| volume.unwrap().file_name()).collect();
    assert_eq!(names, [".hepto"]);
    nodes.into_iter().for_each(stop);
}

#[test]
fn old_primary_keeps_and_uploads_its_last_writes_until_they_are_discarded() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster);
    fs::write(cluster.data("sleepy").join("file"), "diverged").unwrap();
    let origin = restore(&mut cluster, "happy", &first.id, Destination::Staging);
    let node = "sleepy".into();
    let epoch = 1;
    cluster.assign(&BOTH, |new| {
        make_primary(new, "happy", origin);
        new.diverged.insert(Branch { node, epoch });
    });
    cluster.wait_for_state("happy", LocalState::Open);
    assert_eq!(read(&cluster.data("happy")), "first");
    let diverged = wait_for("the upload", || cluster.history("happy").into_iter().nth(1));
    assert_eq!(diverged.kind, SnapshotKind::Diverged);
    let copy = cluster.data("sleepy").with_extension("old-1");
    assert_eq!(read(&copy), "diverged");
    let new_claim = Destination::NewDirectory("/volumes/new".into());
    restore(&mut cluster, "happy", &diverged.id, new_claim);
    assert_eq!(
        read(&cluster.data("happy").with_file_name("new")),
        "diverged"
    );

    cluster.assign(&BOTH, |new| {
        new.restore = None;
        new.discarded = std::mem::take(&mut new.diverged);
    });
    wait_until("the discard", || {
        !copy.exists() && cluster.history("happy").len() == 1
    });
    cluster.wait_for_report("happy", |report| {
        let repository = report.facts.repository.as_ref();
        repository.is_some_and(|repository| repository.diverged.is_empty())
    });

    // A reader delays the deletion, which shows that nothing is written to the repository meanwhile.
    let store = nodes[0].shared.settings.store.open();
    let id = cluster.assignment.id().to_string();
    let reader = wait_for("a read session", || store.read(&id).ok());
    let metadata = store.info(&id).unwrap().metadata;
    cluster.assign(&["happy"], |new| new.lifecycle = Lifecycle::Discarded);
    assert_eq!(store.info(&id).unwrap().metadata, metadata);
    drop(reader);
    let repository = cluster.path("happy", "backups").join(id);
    wait_until("the removal", || !repository.exists());
    nodes.into_iter().for_each(stop);
}

#[test]
fn replaced_directory_is_not_backed_up_and_can_be_restored_in_place() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster);
    let data = cluster.data("sleepy");
    fs::rename(&data, data.with_file_name("lost")).unwrap();
    fs::create_dir(&data).unwrap();
    cluster.wait_for_state("sleepy", LocalState::Missing);
    assert_eq!(nodes[1].shared.state().node.captures(), []);

    fs::remove_dir(&data).unwrap();
    cluster.set_phase(&["sleepy"], Phase::Stopped);
    restore(&mut cluster, "sleepy", &first.id, Destination::InPlace);
    assert!(!data.is_dir());
    cluster.assign(&["sleepy"], |new| {
        new.version.epoch = 2;
        new.version.phase = Phase::Active;
        new.restore = None;
        new.interval = None;
    });
    cluster.wait_for_state("sleepy", LocalState::Open);
    assert_eq!(read(&data), "first");
    nodes.into_iter().for_each(stop);
}

#[test]
fn full_store_is_reported_on_both_nodes_and_keeps_its_history() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster);
    let mut random = std::io::Read::take(fs::File::open("/dev/urandom").unwrap(), 20 << 20);
    let mut file = fs::File::create(cluster.data("sleepy").join("large")).unwrap();
    std::io::copy(&mut random, &mut file).unwrap();
    cluster.set_interval(&["sleepy"], 1);
    cluster.wait_for_report("sleepy", |report| {
        report
            .facts
            .errors
            .values()
            .any(|error| error.contains("space"))
    });
    let mut problems = nodes[0].own_problems().into_iter();
    assert!(problems.any(|problem| problem.code().as_str() == "W-BACKUP-FULL"));
    cluster.wait_for_report("happy", |report| report.facts.is_full);
    assert_eq!(cluster.history("happy"), [first]);
    nodes.into_iter().for_each(stop);
}

#[test]
fn directory_that_cannot_be_checked_counts_as_missing() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    first_backup(&mut cluster);
    // A symbolic link to itself makes the check fail with ELOOP, while the directory stays intact.
    let hidden = hepto_volume::fence::hide::hidden_path(&cluster.data("sleepy"));
    std::os::unix::fs::symlink(&hidden, &hidden).unwrap();
    cluster.wait_for_report("sleepy", |report| {
        report.state == LocalState::Missing && report.facts.is_unreadable
    });
    fs::remove_file(&hidden).unwrap();
    cluster.wait_for_report("sleepy", |report| {
        report.state == LocalState::Open && !report.facts.is_unreadable
    });
    nodes.into_iter().for_each(stop);
}

#[test]
fn first_backup_reports_its_progress_until_it_is_committed() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    // The commit waits while all workers for verification seem busy.
    nodes[0].shared.state().verifying += 100;
    cluster.set_interval(&BOTH, 3600);
    let progress = wait_for("the progress", || {
        cluster.wait_for_report("sleepy", |_| true);
        let status = nodes[1].status();
        status.volumes.first()?.backups.first()?.progress
    });
    assert!(progress.total >= 5, "{progress:?}");
    nodes[0].shared.state().verifying -= 100;
    let report = cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
    assert!(report.facts.first_backups.is_empty());
    nodes.into_iter().for_each(stop);
}

/// Returns the path of the largest pack in a node's repository.
pub fn largest_pack(cluster: &Cluster, node: &str) -> PathBuf {
    let repository = cluster
        .path(node, "backups")
        .join(cluster.assignment.id().to_string());
    let files = hepto_restic::Directory::new(repository);
    let packs = files.list(FileType::Pack).unwrap().into_iter();
    files.path(FileType::Pack, &packs.max_by_key(|pack| pack.1).unwrap().0)
}

/// Writes a file that does not compress, and returns its contents.
pub fn write_large_file(cluster: &Cluster) -> Vec<u8> {
    let words = std::iter::repeat_with(|| hepto_volume::system::random().to_le_bytes());
    let contents: Vec<u8> = words.take(32 << 10).flatten().collect();
    fs::write(cluster.data("sleepy").join("large"), &contents).unwrap();
    contents
}

/// Stops the volume and backs it up. Returns the task and the snapshot.
fn final_backup(cluster: &mut Cluster, kind: SnapshotKind) -> (TaskId, String) {
    cluster.assignment.version.phase = Phase::Stopped;
    cluster.back_up(&BOTH, "happy", kind)
}

#[test]
fn failover_target_starts_from_its_own_backup_unless_that_is_damaged() {
    // Only one node keeps the large file, so the restore succeeds only if it reads it there.
    for damaged in ["happy", "grumpy"] {
        let mut cluster = Cluster::new();
        cluster.assignment.backup_nodes.push("grumpy".into());
        let nodes = ALL.map(|node| cluster.start(node));
        let data = cluster.data("sleepy");
        let large = write_large_file(&cluster);
        fs::write(data.join("deleted"), "").unwrap();
        cluster.back_up(&ALL, "grumpy", SnapshotKind::Regular);
        cluster.back_up(&ALL, "happy", SnapshotKind::Regular);
        fs::write(data.join("file"), "later").unwrap();
        fs::remove_file(data.join("deleted")).unwrap();
        let (_, newest) = cluster.back_up(&ALL, "happy", SnapshotKind::Regular);
        fs::remove_file(largest_pack(&cluster, damaged)).unwrap();

        cluster.assign(&ALL, |new| {
            new.version.phase = Phase::Revoked;
            new.backup = None;
        });
        let origin = restore(&mut cluster, "grumpy", &newest, Destination::Staging);
        cluster.assign(&["grumpy"], |new| make_primary(new, "grumpy", origin));
        cluster.wait_for_state("grumpy", LocalState::Open);
        let restored = cluster.data("grumpy");
        assert_eq!(read(&restored), "later");
        assert!(fs::read(restored.join("large")).unwrap() == large);
        assert!(!restored.join("deleted").exists());
        nodes.into_iter().for_each(stop);
    }
}

#[test]
fn damage_is_reported_while_the_primary_is_offline() {
    let mut cluster = Cluster::new();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster);
    stop(sleepy);
    wait_until("the session ends", || {
        happy.shared.state().sessions.is_empty()
    });
    fs::write(largest_pack(&cluster, "happy"), "garbage").unwrap();
    // Without this file, the last maintenance counts as long ago.
    let health = format!("backups/{}/hepto/health.json", cluster.assignment.id());
    fs::remove_file(cluster.path("happy", &health)).unwrap();
    let job = Running {
        work: Work::Housekeeping,
        cancel: Default::default(),
        started: hepto_volume::system::now(),
        round: None,
    };
    assert!(jobs::run(&happy.shared, &job).is_ok());
    let codes: Vec<_> = happy
        .own_problems()
        .iter()
        .map(|problem| problem.code())
        .collect();
    assert_eq!(codes, [hepto_diagnostic::Code::W_BACKUP_DAMAGED]);
    assert_eq!(cluster.history("happy"), [first]);
    stop(happy);
}

#[test]
fn backups_of_an_abandoned_lineage_leave_the_regular_history() {
    use SnapshotKind::{Diverged, Regular, Safety};
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    for epoch in [1, 2, 2] {
        cluster.assignment.version.epoch = epoch;
        cluster.back_up(&BOTH, "happy", Regular);
    }
    cluster.assignment.version.start_lineage(TaskId(7));
    cluster.assignment.version.epoch = 3;
    let mut request = cluster.delivery();
    request.deliveries[0].fork = Some((1, hepto_base::Timestamp(u64::MAX)));
    wait_for("a response", || {
        cluster.call("master", "happy", &request).ok()
    });
    cluster.back_up(&BOTH, "happy", Regular);
    cluster.assign(&BOTH, |new| new.backup = None);
    let kinds: Vec<_> = cluster
        .history("happy")
        .iter()
        .map(|snapshot| snapshot.kind)
        .collect();
    assert_eq!(kinds, [Regular, Safety, Diverged, Regular]);
    nodes.into_iter().for_each(stop);
}
