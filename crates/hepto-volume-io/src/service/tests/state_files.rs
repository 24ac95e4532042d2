//! A primary starts with missing or damaged files.

use super::*;

const DAMAGES: [fn(&Path); 3] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::write(path, "").unwrap(),
    |path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[10..40].fill(0);
        fs::write(path, bytes).unwrap();
    },
];

fn adopt(cluster: &mut Cluster) {
    cluster.assign(&["sleepy"], |new| new.may_adopt = true);
    cluster.wait_for_state("sleepy", LocalState::Open);
    cluster.assign(&["sleepy"], |new| new.may_adopt = false);
}

/// Adopts the directory, and restarts the primary with a damaged file.
fn restart_with(cluster: &mut Cluster, file: &str, damage: fn(&Path)) -> Volumes {
    let sleepy = cluster.start("sleepy");
    adopt(cluster);
    stop(sleepy);
    damage(&cluster.path("sleepy", file));
    cluster.start("sleepy")
}

#[test]
fn lost_state_is_rebuilt_and_spares_earlier_copies() {
    for damage in DAMAGES {
        let mut cluster = Cluster::new();
        let earlier = cluster.data("sleepy").with_extension("old-1");
        fs::create_dir(&earlier).unwrap();
        let sleepy = restart_with(&mut cluster, "volumes/state.json", damage);
        cluster.assign(&["sleepy"], |_| ());
        cluster.wait_for_state("sleepy", LocalState::Open);
        cluster.assign(&["sleepy"], |new| {
            new.primary = "happy".into();
            new.version.epoch += 1;
        });
        cluster.wait_for_state("sleepy", LocalState::None);
        assert!(!cluster.data("sleepy").with_extension("fenced").exists());
        assert_eq!(fs::read_dir(earlier).unwrap().count(), 0);
        stop(sleepy);
    }
}

#[test]
fn directory_that_a_failover_was_replacing_is_not_adopted_again() {
    let mut cluster = Cluster::new();
    let sleepy = restart_with(&mut cluster, "volumes/state.json", DAMAGES[0]);
    cluster.assign(&["sleepy"], |new| new.origin = Some(TaskId(1)));
    assert_eq!(
        cluster.wait_for_report("sleepy", |_| true).state,
        LocalState::Missing
    );
    stop(sleepy);
}

#[test]
fn lost_identity_record_is_named_and_a_forced_backup_replaces_it() {
    for damage in DAMAGES {
        let mut cluster = Cluster::new();
        let record = format!("/volumes/.hepto/identity/{}", cluster.assignment.id());
        let sleepy = restart_with(&mut cluster, &format!("init/root{record}"), damage);
        cluster.wait_for_state("sleepy", LocalState::Missing);
        assert!(sleepy.status().problems[0].message().contains(&record));
        adopt(&mut cluster);
        stop(sleepy);
    }
}
