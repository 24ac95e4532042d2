//! `volume import`. The formats of sources are tested in `hepto-volume-import`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::process::Child;

use hepto_tests::{Laptop, Outcome, assert_lacks, isolated_for, minutes, until};
use serde_json::json;

use super::application::{DATA, claim_path, selected_node};
use super::fixture::{Cluster, FullDisk, OFFER, text};
use crate::{PAIR, TIMEOUT};

#[test]
fn import_from_a_laptop_continues_after_every_step() {
    isolated_for(minutes(5), || {
        let cluster = Cluster::start_with(&PAIR, |spec| spec.with("backup", OFFER));
        let laptop = Laptop::new(&cluster.lab, 8);
        cluster.deploy(&json!({}), &["data"]);
        laptop.enroll(cluster.master(), &["alice"]);
        laptop.shell("mkdir old; echo one >old/page; tar -czf old.tgz -C old .");
        check_new_claims(&cluster, &laptop);
        check_unbound_claim(&cluster, &laptop);
        check_running_application(&cluster, &laptop);
        assert_eq!(upload_count(&cluster), 0);
        check_refusals(&cluster, &laptop);
        cluster.stop();
    });
}

fn import(laptop: &Laptop, arguments: &str) -> Outcome {
    let line = format!("volume import {arguments}");
    laptop.run(&line.split(' ').collect::<Vec<_>>())
}

/// Starts an import, and returns once it has printed `step`.
fn run_until(laptop: &Laptop, arguments: &str, step: &str) -> Child {
    let mut child = laptop.spawn(&format!("exec hepto-node volume import {arguments}"));
    let mut stderr = BufReader::new(child.stderr.as_mut().expect("stderr is a pipe"));
    let mut output = String::new();
    while !output.contains(step) {
        let length = stderr.read_line(&mut output).expect("read the output");
        assert!(length > 0, "no {step:?} in:\n{output}");
    }
    child
}

fn kill(mut child: Child) {
    child.kill().expect("kill the command");
    child.wait_with_output().expect("wait for its server");
}

fn upload_count(cluster: &Cluster) -> usize {
    let uploads = cluster.directory(DATA).with_file_name(".hepto/import");
    fs::read_dir(uploads).map_or(0, Iterator::count)
}

fn assert_page(cluster: &Cluster, volume: &str, path: &str) {
    let path = cluster.directory(volume).join(path);
    assert_eq!(fs::read_to_string(&path).expect(volume), "one\n");
    assert_eq!(fs::metadata(&path).expect(volume).uid(), 33);
}

fn check_new_claims(cluster: &Cluster, laptop: &Laptop) {
    import(laptop, "blog/new old --dry-run").assert(0, &["new volume on venus"]);
    import(laptop, "blog/new old").assert(2, &["E-VOLUME-CONFIRM"]);
    assert!(cluster.get(&claim_path("blog/new")).is_err());
    assert_eq!(upload_count(cluster), 0);

    for step in ["uploading", "writing", "creating", "binding"] {
        let volume = format!("blog/{step}");
        let arguments = format!("{volume} old --owner=33 --yes");
        kill(run_until(laptop, &arguments, &format!("\n{step} ")));
        if cluster.get(&claim_path(&volume)).is_ok() {
            // The import may have finished before the signal.
            cluster.wait_for_backups(&volume, &["mars"]);
        }
        let outcome = import(laptop, &arguments);
        assert_lacks(&outcome.assert(0, &["import done"]).text, &["To undo"]);
        assert_page(cluster, &volume, "page");
    }
}

fn check_unbound_claim(cluster: &Cluster, laptop: &Laptop) {
    let claim = json!({ "metadata": { "name": "photos" }, "spec": {
        "storageClassName": "bulk", "accessModes": ["ReadWriteOncePod"],
        "resources": { "requests": { "storage": "80Gi" } },
    } });
    cluster.create_namespace("album", &json!({ "hepto-node/backup": "false" }));
    let claims = "/api/v1/namespaces/album/persistentvolumeclaims";
    cluster
        .api("POST", claims, &claim)
        .expect("create the claim");
    import(laptop, "album/photos old.tgz --owner=33 --to=mars --yes").success();
    assert_page(cluster, "album/photos", "page");
    let volume = cluster.persistent_volume("album/photos");
    assert_eq!(selected_node(&volume), "mars");
    assert_eq!(volume["spec"]["capacity"]["storage"], "80Gi");
    assert_eq!(volume["spec"]["accessModes"], claim["spec"]["accessModes"]);
    assert!(text(&volume["spec"]["local"], "path").contains("/bulk/"));
}

fn check_running_application(cluster: &Cluster, laptop: &Laptop) {
    cluster.wait_for_backups(DATA, &["mars"]);
    let arguments = "blog/data old.tgz --owner=33 --path=site/pages --yes";
    kill(run_until(laptop, arguments, "now restores"));
    import(laptop, arguments).assert(0, &["only completes", "To undo"]);
    assert_page(cluster, DATA, "site/pages/page");
    cluster.assert_nothing_lost("venus");

    let outcome = import(laptop, "blog/data old --owner=33 --yes --json");
    let report = outcome.assert(0, &["DELETED"]).json("volume-operation");
    assert_page(cluster, DATA, "page");
    assert!(!cluster.directory(DATA).join("site").exists());
    laptop.shell(&format!("unset HEPTO_REMOTE; {}", text(&report, "undo")));
    assert_page(cluster, DATA, "site/pages/page");
    assert!(!cluster.directory(DATA).join("page").exists());
}

fn check_refusals(cluster: &Cluster, laptop: &Laptop) {
    for (arguments, expected) in [
        ("other/data old", "does not exist"),
        ("blog/new old --to=moon", "E-VOLUME-UNKNOWN"),
        ("blog/data old --to=mars", "cannot change it from venus"),
        ("album/photos old", "cannot get a safety backup"),
        ("blog/../data old", "NAMESPACE/CLAIM"),
    ] {
        import(laptop, &format!("{arguments} --yes")).assert_fails(&[expected]);
    }
    // Only the upload finds that the link has no target.
    laptop.shell("ln old/page link; tar -cf bad.tar --transform=s,page,x,R old link");
    import(laptop, "blog/new bad.tar --yes").assert(1, &["E-IMPORT-ARCHIVE"]);
    assert_eq!(upload_count(cluster), 1);
    cluster.run("import blog/new --discard");
    assert_eq!(upload_count(cluster), 0);

    let _disk = FullDisk::new(cluster.node("venus"));
    until(TIMEOUT, "a full disk is refused", || {
        let outcome = import(laptop, "blog/new old --dry-run");
        outcome.code == 1 && outcome.text.contains("0 MiB are available")
    });
}
