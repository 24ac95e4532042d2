//! `volume files` and `volume export`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_tests::{Outcome, files_under, isolated_for, minutes, stdout};
use serde_json::{Value, json};

use super::fixture::{Cluster, NODES, OFFER, random_bytes, text};

const FILES: &str = "shop/files";
const ODD_NAME: &[u8] = b"uploads/\x1b[2J\n\xff\xc2\x9b\xe2\x80\xae";
const ESCAPED_NAME: &str = r"uploads/\x1b[2J\n\xff\u009b\u202e";
/// Too large for the octal field of a tar header.
const OWNER: u32 = 1_000_680_000;

#[test]
fn master_without_a_copy_reads_every_backup() {
    isolated_for(minutes(4), || {
        let mut cluster = Cluster::start_with(&NODES, |spec| match &*spec.name {
            "pluto" => spec.with("backup", OFFER),
            _ => spec,
        });
        cluster.create_namespace("shop", &json!({}));
        let data = cluster.create_volume(FILES, &json!({}));
        let photo = random_bytes(300_000);
        populate(&data, &photo);
        cluster.wait_for_backups(FILES, &["pluto"]);
        cluster.run_with_retries("backup shop");
        check_listing(&cluster);
        check_output_file(&cluster);

        fs::write(data.join("note"), "overwritten").unwrap();
        cluster.run("restore shop/files --yes");
        let history = cluster.master().volume_history(FILES).unwrap();
        let safety = history
            .iter()
            .find(|entry| entry["kind"] == "safety")
            .unwrap();
        let copy = cluster.extract(&format!("{FILES} --snapshot {}", text(safety, "snapshot")));
        assert_eq!(fs::read(copy.join("note")).unwrap(), b"overwritten");
        let copy = cluster.extract(&format!("{FILES} --at {}", text(safety, "time")));
        assert_eq!(fs::read(copy.join("note")).unwrap(), b"original");

        let claim = "/api/v1/namespaces/shop/persistentvolumeclaims/files";
        cluster.api("DELETE", claim, &Value::Null).unwrap();
        cluster.wait_for_state(FILES, "deleted");
        let repository = cluster.repository(FILES, "pluto");
        cluster.node_mut("venus").shut_down();
        let copy = cluster.extract("shop/files --path /uploads/");
        assert_eq!(fs::read(copy.join("uploads/photo")).unwrap(), photo);
        assert_eq!(copy.join("uploads/photo").metadata().unwrap().uid(), OWNER);
        assert!(copy.join(OsStr::from_bytes(ODD_NAME)).is_symlink() && !copy.join("note").exists());
        cluster.restart("venus");

        check_damage(&cluster, &repository);
        cluster.stop();
    });
}

impl Cluster {
    /// Pipes `volume export` into tar. Returns the directory, which the next call reuses.
    pub fn extract(&self, arguments: &str) -> PathBuf {
        let directory = self.lab.directory.join("extracted");
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir(&directory).expect("create a directory");
        let outcome = run(self, &format!("export {arguments} | tar -xC extracted"));
        assert_eq!(outcome.code, 0, "{}", outcome.stderr);
        directory
    }
}

/// Runs a `volume` command in a shell, in the lab's directory.
fn run(cluster: &Cluster, line: &str) -> Outcome {
    let (command, rest) = line.split_once(' ').expect("a command with arguments");
    let script = format!("cd \"$2\" && \"$0\" volume {command} --config \"$1\" {rest}");
    let master = cluster.master();
    let mut shell = Command::new("bash");
    shell
        .args(["-o", "pipefail", "-c", &script])
        .arg(master.command(&[]).get_program());
    Outcome::in_space(
        master.home().space(),
        shell.args([&master.config, &cluster.lab.directory]),
    )
}

#[track_caller]
fn assert_fails(cluster: &Cluster, line: &str, code: &str) -> String {
    let outcome = run(cluster, line);
    assert!(
        outcome.code != 0 && outcome.stderr.contains(code),
        "{}",
        outcome.stderr
    );
    assert_eq!(outcome.stdout, "");
    outcome.stderr
}

fn populate(data: &Path, photo: &[u8]) {
    fs::create_dir(data.join("uploads")).expect("create a directory");
    fs::write(data.join("note"), "original").expect("write");
    fs::write(data.join("uploads/photo"), photo).expect("write");
    chown(data.join("uploads/photo"), Some(OWNER), None).expect("chown");
    symlink("\x07", data.join(OsStr::from_bytes(ODD_NAME))).expect("create a link");
}

fn check_listing(cluster: &Cluster) {
    let paths = |arguments: &str| {
        let entries = cluster.run(&format!("files {FILES} {arguments}"));
        let entries = entries.as_array().expect("an array").iter();
        entries
            .map(|entry| text(entry, "path").to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(paths(""), ["note", "uploads"]);
    assert_eq!(
        paths("-R"),
        ["note", "uploads", ESCAPED_NAME, "uploads/photo"]
    );
    assert_eq!(
        cluster.run("files shop/files uploads/photo")[0]["size"],
        300_000
    );
    let list = run(cluster, "files shop/files uploads").stdout;
    assert!(list.contains(&format!("{ESCAPED_NAME} -> \\a\n")), "{list}");
    let error = assert_fails(
        cluster,
        "files shop/files uploads/nonexistent",
        "E-BACKUP-PATH",
    );
    assert!(error.contains(ESCAPED_NAME), "{error}");
    assert_fails(
        cluster,
        "export shop/files --path ../volume",
        "E-BACKUP-PATH",
    );
    assert_fails(
        cluster,
        "files shop/files --at 2001-01-01",
        "E-VOLUME-NO-SNAPSHOT",
    );
}

fn check_output_file(cluster: &Cluster) {
    assert_eq!(
        run(cluster, "export shop/files --path note -o note.tar").code,
        0
    );
    assert_fails(cluster, "export shop/files -o note.tar", "E-BACKUP-OUTPUT");
    assert_fails(cluster, "export shop/files >/dev/full", "E-BACKUP-OUTPUT");
    let archive = cluster.lab.directory.join("note.tar");
    assert_eq!(
        archive.metadata().expect("the archive").mode() & 0o777,
        0o600
    );
    let content = stdout(Command::new("tar").arg("-xOf").arg(archive));
    assert_eq!(content.as_deref(), Ok("original"));
}

fn check_damage(cluster: &Cluster, repository: &Path) {
    for pack in files_under(&repository.join("data")) {
        let file = File::options().write(true).open(pack).expect("open a pack");
        if file.metadata().expect("its size").len() > 200_000 {
            file.write_all_at(&[0; 64], 100_000).expect("write");
        }
    }
    let directory = cluster.lab.directory.join("output");
    fs::create_dir(&directory).expect("create a directory");
    let error = assert_fails(
        cluster,
        "export shop/files -o output/all.tar",
        "E-BACKUP-READ",
    );
    assert!(error.contains("uploads/photo"), "{error}");
    assert_eq!(files_under(&directory), [] as [PathBuf; 0]);
    assert!(
        cluster
            .extract("shop/files --path note")
            .join("note")
            .exists()
    );
}
