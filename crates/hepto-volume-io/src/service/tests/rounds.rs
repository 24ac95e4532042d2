//! Backups to several nodes, and large first backups. Snapshots have the same capture ID only if
//! they are from the same freeze.

use hepto_volume::core::node::Access;
use hepto_volume::model::VolumeId;

use super::*;
use crate::service::state::{Session, Work};

const ALL: [&str; 3] = ["happy", "grumpy", "sleepy"];

fn start_all() -> (Cluster, [Volumes; 3]) {
    let mut cluster = Cluster::new();
    cluster.assignment.backup_nodes.push("grumpy".into());
    let nodes = ALL.map(|node| cluster.start(node));
    (cluster, nodes)
}

/// Makes new sessions on a repository hang, as they do while another node writes to it.
fn block(node: &Volumes, volume: VolumeId) {
    node.shared.state().sessions.push(Session {
        volume,
        peer: "master".parse().unwrap(),
        access: Some(Access::Append(SnapshotKind::Regular, 1)),
        cancel: Default::default(),
    });
}

fn unblock(node: &Volumes) {
    let sessions = &mut node.shared.state().sessions;
    sessions.retain(|session| session.peer.to_string() != "master");
}

fn captures(cluster: &Cluster, node: &str) -> Vec<String> {
    let history = cluster.history(node).into_iter();
    history.map(|snapshot| snapshot.capture).collect()
}

#[test]
fn scheduled_and_requested_backups_are_each_one_capture_and_leave_no_spool() {
    let (mut cluster, nodes) = start_all();
    cluster.set_interval(&ALL, 3600);
    cluster.wait_for_report("sleepy", |report| report.facts.sent.len() == 2);
    fs::write(cluster.data("sleepy").join("file"), "second").unwrap();
    cluster.assign(&ALL, |new| {
        let id = TaskId(1);
        let nodes = new.backup_nodes.clone();
        let kind = SnapshotKind::Regular;
        new.backup = Some(BackupTask { id, nodes, kind });
    });
    cluster.wait_for_report("sleepy", |report| {
        report.task(TaskId(1)).is_some_and(|task| task.is_done)
    });
    assert_eq!(captures(&cluster, "happy"), captures(&cluster, "grumpy"));
    let sizes = (cluster.history("grumpy").into_iter()).map(|snapshot| snapshot.size);
    assert_eq!(sizes.collect::<Vec<_>>(), [5, 6]);
    let caches = cluster.path("sleepy", "init/root/volumes/.hepto/cache");
    wait_until("only the caches remain", || {
        fs::read_dir(&caches).unwrap().count() == 2
    });
    nodes.into_iter().for_each(stop);
}

#[test]
fn hanging_node_delays_no_other_and_then_rejoins_the_rounds() {
    let (mut cluster, nodes) = start_all();
    block(&nodes[1], cluster.assignment.id());
    cluster.set_interval(&ALL, 3600);
    let report = cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
    let first = &report.facts.sent["happy"];
    fs::write(cluster.data("sleepy").join("file"), "second").unwrap();
    cluster.back_up(&ALL, "happy", SnapshotKind::Regular);
    assert_eq!(cluster.history("happy").pop().unwrap().size, 6);

    unblock(&nodes[1]);
    let report = cluster.wait_for_report("sleepy", |report| report.facts.sent.len() == 2);
    let late = &report.facts.sent["grumpy"];
    assert_eq!((&late.capture, late.size), (&first.capture, 5));
    cluster.set_interval(&ALL, 2);
    wait_until("both nodes have a later capture", || {
        let happy = captures(&cluster, "happy");
        (captures(&cluster, "grumpy").iter()).any(|id| *id != first.capture && happy.contains(id))
    });
    nodes.into_iter().for_each(stop);
}

#[test]
fn large_first_backup_does_not_delay_the_other_volume_and_ends_in_a_common_capture() {
    check_large_first_backup(None);
}

#[test]
fn requested_backup_waits_for_a_large_first_backup_and_reports_its_progress() {
    let id = TaskId(1);
    let nodes = vec!["happy".into()];
    let kind = SnapshotKind::Regular;
    check_large_first_backup(Some(&BackupTask { id, nodes, kind }));
}

#[test]
fn large_import_does_not_delay_the_other_volume_and_ends_in_a_common_capture() {
    let mut cluster = Cluster::new();
    cluster.slice.bytes = 1000;
    let small_directory = cluster.data("sleepy").with_file_name("small");
    fs::create_dir(&small_directory).unwrap();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    let other = hold_back_seeds(&sleepy);
    cluster.assignment.interval = Some(Duration::from_secs(1));
    let mut request = cluster.delivery();
    request.deliveries.extend(cluster.delivery().deliveries);
    request.deliveries[1].assignment.volume = fixtures::claim("small");
    let small = request.deliveries[1].assignment.id();
    for node in BOTH {
        wait_for("a response", || cluster.call("master", node, &request).ok());
    }
    let facts = || sleepy.shared.state().facts(small).clone();
    let sent = || facts().sent.remove("happy");
    let before = wait_for("a backup", sent);
    assert_eq!((before.size, facts().has_unsaved_data), (0, false));
    let report = cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
    let size = report.facts.sent["happy"].size;

    let import = small_directory.with_file_name("import");
    fs::write(&import, [1; 2000]).unwrap();
    fs::rename(import, small_directory.join("import")).unwrap();
    let progress = wait_for("a seed", || {
        let progress = facts().first_backups.remove("happy")?;
        facts().has_unsaved_data.then_some(progress)
    });
    assert_eq!((progress.done, progress.total), (0, 2000));
    fs::write(cluster.data("sleepy").join("later"), "123").unwrap();
    cluster.wait_for_report("sleepy", |report| {
        report.facts.sent["happy"].size == size + 3
    });
    assert_eq!(sent().unwrap().size, 0);

    (sleepy.shared).update(|state| state.running.retain(|job| job.work != other));
    let after = wait_for("the import", || {
        sent().filter(|snapshot| snapshot.size == 2000)
    });
    assert!(captures(&cluster, "happy").contains(&after.capture));
    wait_until("it is protected", || {
        facts().first_backups.is_empty() && !facts().has_unsaved_data
    });
    [happy, sleepy].into_iter().for_each(stop);
}

#[test]
fn reread_after_a_restart_does_not_delay_the_other_volume_and_is_reported() {
    let mut cluster = Cluster::new();
    cluster.slice.bytes = 1000;
    let directory = cluster.data("sleepy").with_file_name("photos");
    fs::create_dir(&directory).unwrap();
    let path = directory.join("photo");
    fs::write(&path, [1; 2000]).unwrap();
    let mtime = std::time::SystemTime::now() - Duration::from_secs(3600);
    fs::File::open(&path).unwrap().set_modified(mtime).unwrap();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    cluster.assignment.interval = Some(Duration::from_secs(1));
    let mut request = cluster.delivery();
    request.deliveries.extend(cluster.delivery().deliveries);
    request.deliveries[1].assignment.volume = fixtures::claim("photos");
    let photos = request.deliveries[1].assignment.id();
    for node in BOTH {
        wait_for("a response", || cluster.call("master", node, &request).ok());
    }
    let sent = |node: &Volumes| node.shared.state().facts(photos).sent.get("happy").cloned();
    wait_for("a backup", || sent(&sleepy));
    let report = cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
    let size = report.facts.sent["happy"].size;

    // A restart ends the watch. No backup may start one before the file has its new ctime.
    let other = hold_back_seeds(&sleepy);
    let before = wait_for("no backup runs", || {
        let mut state = sleepy.shared.state();
        (state.running.len() == 1).then(|| {
            sleepy.shared.changes.watcher.stop_unused(false);
            fs::set_permissions(&path, fs::metadata(&path).unwrap().permissions()).unwrap();
            state.facts(photos).sent["happy"].clone()
        })
    });
    fs::write(cluster.data("sleepy").join("later"), "123").unwrap();
    cluster.wait_for_report("sleepy", |report| {
        report.facts.sent["happy"].size == size + 3
    });
    assert_eq!(sent(&sleepy).unwrap().id, before.id);
    let hints = sleepy
        .shared
        .changes
        .problems(&sleepy.shared.state().node, "sleepy");
    assert!(
        hints
            .iter()
            .any(|hint| hint.code() == hepto_diagnostic::Code::W_BACKUP_REREAD),
        "{hints:?}"
    );

    (sleepy.shared).update(|state| state.running.retain(|job| job.work != other));
    let after = wait_for("the reread", || {
        sent(&sleepy).filter(|new| new.id != before.id)
    });
    assert!(captures(&cluster, "happy").contains(&after.capture));
    [happy, sleepy].into_iter().for_each(stop);
}

/// A node receives one seed at a time, so the returned job holds back the real one.
fn hold_back_seeds(primary: &Volumes) -> Work {
    let work = Work::Seed(hepto_volume::core::node::Capture {
        application: String::new(),
        to: "happy".into(),
        volumes: Vec::new(),
    });
    primary
        .shared
        .state()
        .running
        .push(crate::service::state::Running {
            work: work.clone(),
            cancel: Default::default(),
            started: hepto_volume::system::now(),
            round: None,
        });
    work
}

fn check_large_first_backup(task: Option<&BackupTask>) {
    let mut cluster = Cluster::new();
    cluster.slice.time = Duration::ZERO;
    cluster.slice.bytes = 1000;
    // A full pack ends the first slice before the next file.
    let size = (4 << 20) + 5;
    let mut random = std::io::Read::take(fs::File::open("/dev/urandom").unwrap(), 4 << 20);
    let mut file = fs::File::create(cluster.data("sleepy").join("archive")).unwrap();
    std::io::copy(&mut random, &mut file).unwrap();
    fs::create_dir(cluster.data("sleepy").with_file_name("small")).unwrap();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    let other = hold_back_seeds(&sleepy);
    cluster.assignment.interval = Some(Duration::from_secs(3600));
    cluster.assignment.backup = task.cloned();
    let mut request = cluster.delivery();
    request.deliveries.extend(cluster.delivery().deliveries);
    request.deliveries[1].assignment.volume = fixtures::claim("small");
    let small = request.deliveries[1].assignment.id();
    for node in BOTH {
        wait_for("a response", || cluster.call("master", node, &request).ok());
    }
    let sent = || {
        sleepy
            .shared
            .state()
            .facts(small)
            .sent
            .get("happy")
            .cloned()
    };
    wait_for("a backup of the small volume", sent);
    let report = cluster.wait_for_report("sleepy", |report| {
        let progress = report.facts.first_backups.get("happy");
        progress.is_some_and(|progress| (progress.done, progress.total) == (0, size))
    });
    assert!(report.facts.sent.is_empty());
    wait_until("a request has the seed's progress", || {
        let report = sleepy
            .shared
            .state()
            .node
            .report(hepto_volume::system::now());
        let progress = report
            .volumes
            .values()
            .find_map(|volume| volume.facts.progress);
        progress.map(|progress| progress.total) == task.map(|_| size)
    });

    (sleepy.shared).update(|state| state.running.retain(|job| job.work != other));
    let report = cluster.wait_for_report("sleepy", |report| {
        !report.facts.sent.is_empty() && task.is_none_or(|task| report.task(task.id).is_some())
    });
    let large = &report.facts.sent["happy"];
    assert_eq!(
        (&large.capture, large.size),
        (&sent().unwrap().capture, size)
    );
    assert!(report.facts.first_backups.is_empty());
    [happy, sleepy].into_iter().for_each(stop);
}
