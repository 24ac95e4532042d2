//! Stock restic reads the store's repositories, with nothing but the directory and the password.

use std::process::Command;

use super::*;

/// Returns everything that restic printed.
fn restic(fixture: &Fixture, arguments: &[&str]) -> String {
    let output = (Command::new("restic").arg("--no-cache").args(arguments))
        .env("RESTIC_REPOSITORY", fixture.files().root())
        .env("RESTIC_PASSWORD", fixture.password.as_str())
        .output()
        .expect("restic is a test dependency: run scripts/toolchain.sh");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "restic {arguments:?}: {text}");
    text
}

fn check_and_restore(fixture: &Fixture, (snapshot, expected): &(Id, Listing)) {
    let report = restic(fixture, &["check", "--read-data"]);
    // restic exits with 0 for unindexed and duplicate packs, but then suggests a command to run.
    assert!(
        report.contains("no errors were found") && !report.contains("`restic "),
        "{report}"
    );
    let target = tempfile::tempdir_in(fixture.root.path()).unwrap();
    restic(
        fixture,
        &[
            "restore",
            &snapshot.to_hex(),
            "--target",
            target.path().to_str().unwrap(),
        ],
    );
    assert_eq!(listing(&target.path().join("volume")), *expected);
}

#[test]
fn restic_checks_and_restores_after_commits_after_a_prune_and_from_a_copy() {
    let fixture = Fixture::new();
    fixture.write("compressible", "text ".repeat(10_000));
    fixture.write("empty", "");
    std::os::unix::fs::symlink("compressible", fixture.data.join("link")).unwrap();
    let mut backups = Vec::new();
    for round in 0..7 {
        fixture.write(format!("kept/{round}"), format!("{round} ").repeat(500));
        fixture.write("database", noise(round, 20_480));
        backups.push(fixture.back_up(START + Duration::from_secs(round)));
    }
    check_and_restore(&fixture, &backups[1]);

    let packs = fixture.ids(FileType::Pack);
    assert_eq!(fixture.maintain(START + DAY).unwrap().expired_snapshots, 2);
    assert!(
        fixture
            .ids(FileType::Pack)
            .iter()
            .any(|pack| !packs.contains(pack)),
        "nothing was repacked"
    );
    check_and_restore(&fixture, &backups[6]);

    // The copy is taken during a backup, and has no empty directories.
    fixture.write("uncommitted", "data");
    fixture.upload();
    check_and_restore(&fixture.fork(), &backups[3]);
}
