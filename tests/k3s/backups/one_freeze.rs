//! One freeze serves all backup nodes. If it fails, the backup is a live copy.

use std::os::unix::fs::FileExt;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use hepto_tests::{ensure, files_under, isolated, until, within};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::Cluster;

#[test]
fn two_backup_nodes_get_the_same_instant_from_one_freeze() {
    isolated(|| {
        let cluster = Cluster::start();
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        // This ends the first backups, which may have started at different times.
        cluster.run("backup blog");
        cluster.wait_for_write("venus");
        let venus = cluster.node("venus");
        let start = venus.log().len();
        cluster.run("backup blog");
        let count = |text| venus.log()[start..].matches(text).count();
        until(OPERATION_TIMEOUT, "both are logged", || {
            count("frozen_ms=") >= 2
        });
        assert_eq!(count("frozen_ms=") - count("frozen_ms=0"), 1);

        // The pod writes all the time, so separate freezes would yield different files.
        let [mars, pluto] = ["mars", "pluto"].map(|node| {
            let target = tempfile::tempdir_in(hepto_tests::directory()).unwrap();
            let repository = cluster.copy_repository(DATA, node);
            let restored = repository.restore("latest", target.path()).unwrap();
            let mut files = files_under(&restored);
            files.sort();
            files
                .iter()
                .map(|file| fs::read(file).unwrap())
                .collect::<Vec<_>>()
        });
        assert!(!mars.is_empty() && mars == pluto);
        cluster.stop();
    });
}

#[test]
fn backup_command_reports_a_live_copy() {
    isolated(|| {
        let cluster = Cluster::start();
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        // No freeze stops this process, which is not in a pod.
        let file = fs::File::create(cluster.directory(DATA).join("busy")).unwrap();
        file.write_all_at(&vec![1; 4 << 20], 0).unwrap();
        let (stop, stopped) = mpsc::channel::<()>();
        let writer = thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_micros(100)).is_err() {
                file.write_all_at(b"x", 0).unwrap();
            }
        });
        let (report, _) = within(OPERATION_TIMEOUT, "a live copy", || {
            let report = cluster.run("backup blog");
            ensure(report["consistent"] == false, report.to_string()).map(|()| report)
        });
        assert!(report["warnings"].to_string().contains(DATA), "{report}");
        let status = cluster.node("venus").status().unwrap().to_string();
        assert!(status.contains("node.volume_image = true"), "{status}");
        stop.send(()).unwrap();
        writer.join().unwrap();
        assert_eq!(cluster.run("backup blog")["consistent"], true);
        cluster.stop();
    });
}
