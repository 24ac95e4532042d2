//! Checks of restores, failures that a person must fix, and directories that were replaced.

use std::os::unix::fs::MetadataExt;

use hepto_diagnostic::{Code, Diagnostic};
use hepto_volume::requests::RestoreCheck;

use super::*;

fn check_request(cluster: &Cluster, snapshot: &str, path: Option<&str>) -> RestoreCheck {
    RestoreCheck {
        source: None,
        volume: cluster.assignment.id(),
        from: "happy".into(),
        snapshot: snapshot.into(),
        path: path.map(Into::into),
        is_in_place: true,
        is_prefetch: false,
    }
}

fn check(cluster: &Cluster, snapshot: &str, path: Option<&str>) -> Result<bool, Diagnostic> {
    let verdict = cluster.call("master", "sleepy", &check_request(cluster, snapshot, path));
    verdict.unwrap().map(|preview| preview.is_unchanged)
}

fn in_place_task(id: TaskId, snapshot: String) -> RestoreTask {
    RestoreTask {
        source: None,
        id,
        node: "sleepy".into(),
        from: "happy".into(),
        snapshot,
        path: None,
        destination: Destination::InPlace,
    }
}

fn reopen(cluster: &mut Cluster) -> VolumeReport {
    cluster.assign(&BOTH, |assignment| {
        assignment.version.epoch += 1;
        assignment.version.phase = Phase::Active;
        assignment.backup = None;
        assignment.restore = None;
        assignment.interval = None;
    });
    cluster.wait_for_state("sleepy", LocalState::Open)
}

fn problem(node: &Volumes, code: Code) -> Option<String> {
    let found = node
        .own_problems()
        .into_iter()
        .find(|problem| problem.code() == code);
    found.map(|problem| problem.message())
}

#[test]
fn check_previews_or_refuses_while_the_volume_is_open() {
    let mut cluster = Cluster::new();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster).id;
    assert_eq!(check(&cluster, &first, None), Ok(true));
    fs::write(cluster.data("sleepy").join("file"), "later").unwrap();
    assert_eq!(check(&cluster, &first, Some("file")), Ok(false));
    let refusal = check(&cluster, &first, Some("flie")).unwrap_err();
    assert_eq!(refusal.code(), Code::E_BACKUP_RESTORE);
    assert!(refusal.message().ends_with("contains file"), "{refusal}");
    check(&cluster, &"0".repeat(64), None).unwrap_err();
    assert_eq!(read(&cluster.data("sleepy")), "later");

    let request = check_request(&cluster, &first, None);
    let error = cluster.call("happy", "sleepy", &request).unwrap_err();
    assert!(error.is(Reason::Denied));
    stop(happy);
    let error = cluster.call("master", "sleepy", &request).unwrap_err();
    assert!(error.is(Reason::Failed) && error.to_string().contains("happy"));
    stop(sleepy);
}

#[test]
fn damaged_backup_fails_permanently_and_status_names_the_file_after_the_rollback() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let data = cluster.data("sleepy");
    write_large_file(&cluster);
    let first = first_backup(&mut cluster).id;
    fs::remove_file(data.join("large")).unwrap();
    fs::write(data.join("new"), "kept").unwrap();
    let (_, safety) = final_backup(&mut cluster, SnapshotKind::Safety);
    fs::remove_file(largest_pack(&cluster, "happy")).unwrap();
    let refusal = check(&cluster, &first, None).unwrap_err().message();
    assert!(refusal.contains(" /volumes/data/large"), "{refusal}");

    let task = in_place_task(TaskId(2), first);
    cluster.assign(&BOTH, |assignment| assignment.restore = Some(task));
    let report = cluster.wait_for_report("sleepy", |report| report.failure.is_some());
    assert!(report.is_failure_permanent);
    restore(&mut cluster, "sleepy", &safety, Destination::InPlace);
    reopen(&mut cluster);
    assert!(data.join("new").exists() && !data.join("large").exists());
    let message = problem(&nodes[1], Code::W_BACKUP_JOB).unwrap();
    assert!(
        message.contains(" /volumes/data/large") && message.contains("happy"),
        "{message}"
    );
    nodes.into_iter().for_each(stop);
}

#[test]
fn replacement_of_a_lost_directory_is_kept_as_diverged_unless_it_is_empty() {
    for has_data in [true, false] {
        let mut cluster = Cluster::new();
        let nodes = BOTH.map(|node| cluster.start(node));
        let first = first_backup(&mut cluster).id;
        let data = cluster.data("sleepy");
        fs::rename(&data, data.with_file_name("lost")).unwrap();
        fs::create_dir(&data).unwrap();
        if has_data {
            fs::write(data.join("file"), "fresh").unwrap();
        }
        check(&cluster, &first, Some("file")).unwrap_err();
        assert_eq!(check(&cluster, &first, None), Ok(false));
        cluster.set_phase(&BOTH, Phase::Stopped);
        restore(&mut cluster, "sleepy", &first, Destination::InPlace);
        assert!(!data.is_dir());
        assert_eq!(reopen(&mut cluster).diverged.len(), usize::from(has_data));
        assert_eq!(read(&data), "first");
        let kept = fs::read_to_string(data.with_extension("old-1").join("file"));
        assert_eq!(kept.ok().as_deref(), has_data.then_some("fresh"));
        nodes.into_iter().for_each(stop);
    }
}

#[test]
fn repointed_volume_is_adopted_and_its_former_directory_is_left_alone() {
    for (primary, name) in [("sleepy", "copy"), ("grumpy", "data")] {
        let mut cluster = Cluster::new();
        let nodes = ALL.map(|node| cluster.start(node));
        first_backup(&mut cluster);
        let copy = cluster.data(primary).with_file_name(name);
        fs::create_dir(&copy).unwrap();
        fs::write(copy.join("file"), "other").unwrap();
        cluster.assign(&ALL, |assignment| {
            assignment.volume.path.set_file_name(name);
            assignment.primary = primary.into();
            assignment.may_adopt = true;
            assignment.version.generation = 2;
            assignment.version.epoch = 2;
        });
        let report = cluster.wait_for_report(primary, |report| !report.facts.sent.is_empty());
        let new_claim = Destination::NewDirectory("/volumes/new".into());
        restore(
            &mut cluster,
            "happy",
            &report.facts.sent["happy"].id,
            new_claim,
        );
        assert_eq!(read(&cluster.data("happy").with_file_name("new")), "other");
        assert_eq!(read(&cluster.data("sleepy")), "first");
        nodes.into_iter().for_each(stop);
    }
}

#[test]
fn move_back_reuses_the_directory_that_was_left_behind() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    first_backup(&mut cluster);
    let path = cluster.data("sleepy").join("file");
    let original = fs::File::open(&path).unwrap();
    let (task, last) = final_backup(&mut cluster, SnapshotKind::Regular);
    for (from, to) in [("sleepy", "happy"), ("happy", "sleepy")] {
        let origin = restore(&mut cluster, to, &last, Destination::Staging);
        cluster.assign(&BOTH, |assignment| {
            make_primary(assignment, to, origin);
            assignment.handover = Some(task);
        });
        cluster.wait_for_state(from, LocalState::None);
        cluster.wait_for_state(to, LocalState::Open);
    }
    assert_eq!(
        path.metadata().unwrap().ino(),
        original.metadata().unwrap().ino()
    );
    nodes.into_iter().for_each(stop);
}

#[test]
fn deepest_tree_is_restored_and_a_deeper_one_is_reported_at_the_first_failure() {
    let test = || {
        let mut cluster = Cluster::new();
        let nodes = BOTH.map(|node| cluster.start(node));
        let data = cluster.data("sleepy");
        let deepest = data.join("d/".repeat(hepto_restic::MAX_DEPTH - 1));
        fs::create_dir_all(&deepest).unwrap();
        fs::write(deepest.join("file"), "deep").unwrap();
        let first = first_backup(&mut cluster).id;
        assert_eq!(check(&cluster, &first, None), Ok(true));
        fs::rename(data.join("d"), data.join("renamed")).unwrap();
        final_backup(&mut cluster, SnapshotKind::Safety);
        restore(&mut cluster, "sleepy", &first, Destination::InPlace);
        reopen(&mut cluster);
        assert_eq!(read(&deepest), "deep");

        fs::create_dir(deepest.join("d")).unwrap();
        cluster.set_interval(&BOTH, 1);
        cluster.wait_for_report("sleepy", |report| !report.facts.errors.is_empty());
        let message = problem(&nodes[1], Code::W_BACKUP_FAILED).unwrap();
        assert!(
            message.contains("/volumes/data/d/d/") && message.len() < 500,
            "{message}"
        );
        nodes.into_iter().for_each(stop);
    };
    hepto_restic::with_depth_resources(test).unwrap();
}

#[test]
fn as_root_immutable_directory_is_restored_although_it_cannot_be_hidden() {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster).id;
    let data = cluster.data("sleepy");
    let directory = fs::File::open(&data).unwrap();
    let flags = ioctl_getflags(&directory).unwrap();
    ioctl_setflags(&directory, flags | IFlags::IMMUTABLE).unwrap();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        fs::write(data.join("file"), "later").unwrap();
        assert_eq!(check(&cluster, &first, None), Ok(false));
        final_backup(&mut cluster, SnapshotKind::Safety);
        restore(&mut cluster, "sleepy", &first, Destination::InPlace);
        reopen(&mut cluster);
    }));
    ioctl_setflags(&directory, flags).unwrap();
    result.unwrap();
    assert_eq!(read(&data), "first");
    assert_eq!(problem(&nodes[1], Code::E_BACKUP_FENCE), None);
    nodes.into_iter().for_each(stop);
}

#[test]
fn intact_and_lost_claim_are_restored_by_one_task() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let template = cluster.assignment.clone();
    let id = TaskId(7);
    let parent = cluster.path("sleepy", "init/root/volumes");
    let claims = ["intact", "lost"].map(|name| {
        fs::create_dir(parent.join(name)).unwrap();
        fs::write(parent.join(name).join("file"), name).unwrap();
        cluster.assignment = template.clone();
        cluster.assignment.volume = fixtures::claim(name);
        (
            name,
            first_backup(&mut cluster).id,
            cluster.assignment.clone(),
        )
    });
    fs::write(parent.join("intact/file"), "later").unwrap();
    fs::remove_dir_all(parent.join("lost")).unwrap();
    let claims = claims.map(|(name, snapshot, assignment)| {
        cluster.assignment = assignment;
        cluster.assign(&BOTH, |assignment| {
            assignment.version.phase = Phase::Stopped;
            assignment.restore = Some(in_place_task(id, snapshot));
        });
        (name, cluster.assignment.clone())
    });
    for (name, assignment) in claims {
        cluster.assignment = assignment;
        cluster.wait_for_report("sleepy", |report| report.task(id).is_some());
        reopen(&mut cluster);
        assert_eq!(read(&parent.join(name)), name);
    }
    nodes.into_iter().for_each(stop);
}

#[test]
fn directory_without_a_safety_backup_is_set_aside_rather_than_overwritten() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = first_backup(&mut cluster).id;
    let data = cluster.data("sleepy");
    fs::write(data.join("file"), "only copy").unwrap();
    cluster.set_phase(&BOTH, Phase::Stopped);
    restore(&mut cluster, "sleepy", &first, Destination::InPlace);
    assert_eq!(reopen(&mut cluster).diverged.len(), 1);
    assert_eq!(read(&data), "first");
    assert_eq!(read(&data.with_extension("old-1")), "only copy");
    nodes.into_iter().for_each(stop);
}
