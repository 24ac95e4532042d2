//! A former primary returns with a diverged directory.

use super::*;

/// Fails the volume over to `happy`, and returns the restored snapshot.
fn fail_over(cluster: &mut Cluster) -> Snapshot {
    let mut random = std::io::Read::take(fs::File::open("/dev/urandom").unwrap(), 1 << 20);
    let mut file = fs::File::create(cluster.data("sleepy").join("photo")).unwrap();
    std::io::copy(&mut random, &mut file).unwrap();
    drop(file);
    let first = first_backup(cluster);
    fs::write(cluster.data("sleepy").join("file"), "first, then diverged").unwrap();
    let origin = restore(cluster, "happy", &first.id, Destination::Staging);
    cluster.assign(&BOTH, |new| make_primary(new, "happy", origin));
    cluster.wait_for_state("happy", LocalState::Open);
    cluster.wait_for_state("sleepy", LocalState::None);
    first
}

#[test]
fn failback_downloads_nothing_that_the_diverged_directory_has() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    let first = fail_over(&mut cluster);
    // Any download of file data fails from here on.
    let mut packs = hepto_tests::files_under(&cluster.path("happy", "backups"));
    packs.sort_by_key(|path| path.metadata().map_or(0, |file| file.len()));
    let pack = packs.pop().unwrap();
    let zeros = vec![0; fs::read(&pack).unwrap().len()];
    assert!(zeros.len() > 1 << 20);
    hepto_base::atomic_file::write(&pack, 0o400, &zeros).unwrap();

    let origin = restore(&mut cluster, "sleepy", &first.id, Destination::Staging);
    cluster.assign(&BOTH, |new| make_primary(new, "sleepy", origin));
    let report = cluster.wait_for_state("sleepy", LocalState::Open);
    assert_eq!(report.diverged, [1].into());
    let live = cluster.data("sleepy");
    let copy = live.with_extension("old-1");
    assert_eq!(
        [read(&live), read(&copy)],
        ["first", "first, then diverged"]
    );
    assert!(fs::read(live.join("photo")).unwrap() == fs::read(copy.join("photo")).unwrap());
    nodes.into_iter().for_each(stop);
}

#[test]
fn first_backup_to_a_returned_node_follows_its_own_upload() {
    let mut cluster = Cluster::new();
    let nodes = BOTH.map(|node| cluster.start(node));
    fail_over(&mut cluster);
    cluster.assignment.backup_nodes = vec!["sleepy".into()];
    cluster.set_interval(&["sleepy", "happy"], 3600);
    std::thread::sleep(Duration::from_secs(2));
    let branch = Branch {
        node: "sleepy".into(),
        epoch: 1,
    };
    cluster.assign(&BOTH, |new| new.diverged = [branch].into());
    let report = cluster.wait_for_report("sleepy", |report| !report.newest().is_empty());
    assert_eq!(cluster.history("sleepy")[0].kind, SnapshotKind::Diverged);
    assert!(report.facts.repository.unwrap().size < 2 << 20);
    nodes.into_iter().for_each(stop);
}
