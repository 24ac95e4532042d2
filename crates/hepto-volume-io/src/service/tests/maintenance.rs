//! A node maintains one repository at a time, and the others get their turn without another backup.

use hepto_diagnostic::diagnostic;
use hepto_rpc::Cancel;
use hepto_volume::model::VolumeId;

use super::*;
use crate::service::repository_permit::Permit;
use crate::service::state::Subject;

#[test]
fn volumes_that_arrive_during_other_maintenance_are_all_maintained_after_it() {
    let mut cluster = Cluster::new();
    let [happy, sleepy] = BOTH.map(|node| cluster.start(node));
    let cancel = Cancel::default();
    let other = VolumeId::of_claim("other");
    let busy = Permit::exclusive(&happy.shared, other, &cancel, &mut || ()).unwrap();

    let subjects = ["data", "database", "uploads"].map(|name| {
        let directory = cluster.path("sleepy", "init/root/volumes").join(name);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("file"), name).unwrap();
        cluster.assignment.volume = fixtures::claim(name);
        // An earlier failure makes maintenance due, and only its success clears the problem.
        let subject = Subject::Maintenance(cluster.assignment.id());
        let problem = diagnostic!(W_BACKUP_STORE::maintenance, volume = name, error = "full");
        happy
            .shared
            .state()
            .set_problem(subject.clone(), Some(problem));
        cluster.set_interval(&BOTH, 3600);
        cluster.wait_for_report("sleepy", |report| !report.facts.sent.is_empty());
        subject
    });
    stop(sleepy);
    wait_until("the backups' sessions end", || {
        happy.shared.state().sessions.len() == 1
    });
    let is_reported = |subject| happy.shared.state().problems.contains_key(subject);
    assert!(subjects.iter().all(is_reported));

    drop(busy);
    wait_until("all are maintained", || !subjects.iter().any(is_reported));
    // No password stays in memory.
    assert!(happy.shared.state().deferred_maintenance.is_empty());
    stop(happy);
}
