//! `volume restore`: one path, in place, and into a new claim.

mod files;
mod released;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hepto_tests::{isolated_for, minutes, until};
use serde_json::{Value, json};

use self::files::{ATTRIBUTE, CREATE_FILES, DESCRIBE_FILES, shell};
use super::OPERATION_TIMEOUT;
use super::application::{DATA, assert_consistent, claim_path, journal};
use super::fixture::{Cluster, text};

#[test]
fn restore_into_a_new_claim_of_one_path_and_in_place() {
    isolated_for(minutes(8), || {
        let cluster = Cluster::start();
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let directory = cluster.directory(DATA);
        shell(&directory, CREATE_FILES);
        let post = directory.join("files/post");
        let flags = rustix::fs::XattrFlags::CREATE;
        rustix::fs::setxattr(&post, ATTRIBUTE, b"kept", flags).unwrap();
        let expected = shell(&directory, DESCRIBE_FILES);
        let acknowledged = cluster.acknowledged();
        cluster.run("backup blog");
        let newest = cluster.master().volume_history(DATA).unwrap().remove(0);
        let snapshot = text(&newest, "snapshot");
        fs::write(&post, "second\n").unwrap();
        fs::write(directory.join("later"), "").unwrap();
        cluster.run("backup blog");

        cluster.assert_refused("restore blog/dtaa --yes", "E-VOLUME-UNKNOWN");
        cluster.assert_refused("restore blog/data", "E-VOLUME-CONFIRM");
        let too_early = "restore blog/data --at 2001-01-01 --yes";
        cluster.assert_refused(too_early, "E-VOLUME-NO-SNAPSHOT");

        cluster.run(&format!("restore {DATA} --snapshot {snapshot} --into old"));
        let old = cluster.directory("blog/old");
        assert_files(&old, &expected);
        let restored = assert_consistent(&old);
        assert_eq!(restored.check_contains(&acknowledged), Ok(()));
        assert_eq!(fs::read_to_string(&post).unwrap(), "second\n");
        cluster.assert_refused("restore blog/data --into old", "E-VOLUME-REFUSED");

        let in_place = format!("restore {DATA} --snapshot {snapshot} --yes");
        cluster.run(&format!("{in_place} --path files/post"));
        let directory = cluster.directory(DATA);
        let post = directory.join("files/post");
        assert_eq!(fs::read_to_string(post).unwrap(), "first\n");
        assert!(directory.join("later").exists());
        cluster.assert_nothing_lost("venus");

        check_restore_in_place(&cluster, &expected);
        check_deleted_claim(&cluster, &expected);
        cluster.stop();
    });
}

/// Rolls the volume back to the contents of `blog/old`, and recovers what that has overwritten.
fn check_restore_in_place(cluster: &Cluster, expected: &str) {
    let directory = cluster.directory(DATA);
    fs::remove_dir_all(directory.join("files")).expect("remove the files");
    shell(
        &cluster.directory("blog/old"),
        &format!("cp -a files {directory:?}"),
    );
    cluster.run("backup blog");
    fs::remove_dir_all(directory.join("files")).expect("remove the files");
    fs::write(directory.join("unsaved"), "").expect("write a file");
    cluster.run("restore blog/data --yes");
    cluster.wait_for_write("venus");
    let directory = cluster.directory(DATA);
    assert_files(&directory, expected);
    assert!(!directory.join("unsaved").exists());
    assert_eq!(journal(&directory).check_gapless(), Ok(()));

    let history = cluster.master().volume_history(DATA).expect("history");
    let safety = history.iter().find(|backup| backup["kind"] == "safety");
    let safety = text(safety.expect("a safety backup"), "snapshot");
    cluster.run(&format!("restore {DATA} --snapshot {safety} --into undo"));
    assert!(cluster.directory("blog/undo").join("unsaved").exists());
}

fn check_deleted_claim(cluster: &Cluster, expected: &str) {
    let directory = cluster.directory(DATA);
    cluster.scale_to_zero();
    let deleted = cluster.api("DELETE", &claim_path(DATA), &Value::Null);
    deleted.expect("delete the claim");
    // This also shows that the restore has put the reclaim policy back.
    until(OPERATION_TIMEOUT, "the volume is reclaimed", || {
        !directory.exists()
    });
    cluster.wait_for_state(DATA, "deleted");
    cluster.run("restore blog/data --into undeleted");
    assert_files(&cluster.directory("blog/undeleted"), expected);
}

fn assert_files(directory: &Path, expected: &str) {
    assert_eq!(shell(directory, DESCRIBE_FILES), expected);
    let mut value = [0; 4];
    let post = directory.join("files/post");
    rustix::fs::getxattr(post, ATTRIBUTE, &mut value).expect("the attribute");
    assert_eq!(&value, b"kept");
    let sparse = fs::metadata(directory.join("files/sparse")).expect("the sparse file");
    assert!(sparse.blocks() * 512 < sparse.len() / 8, "{sparse:?}");
}
