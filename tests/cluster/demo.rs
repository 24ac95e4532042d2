//! `hepto-node demo --k3s PATH --break`: an application survives the loss of its home.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_tests::{Inventory, Lab, Outcome, assert_contains, assert_lacks, cgroups};

use crate::cluster::{image_archives, program_under_test, this_k3s};
use crate::report::Report;

/// Runs the demo, with the real delay of the notification.
pub fn check(report: &mut Report) {
    let what = "the demo follows the notification, shows the data in another home, and cleans up";
    let images = tempfile::tempdir().expect("a temporary directory");
    link_archives(images.path());
    // Not in the test's tmpfs, which is too small.
    let demo_files = tempfile::tempdir().expect("a temporary directory");
    let lab = Lab::new(&program_under_test());
    let home = lab.home(1);
    let before = Inventory::of(&home);
    let mut demo = Command::new(program_under_test());
    demo.args(["demo", "--break", "--k3s"]).arg(this_k3s());
    demo.arg("--images").arg(images.path());
    demo.env("TMPDIR", demo_files.path());
    report.step(what, || {
        let outcome = Outcome::in_space(home.space(), &mut demo);
        println!("{}", outcome.text);
        assert_lacks(&outcome.assert(0, &[]).stderr, &["warning"]);
        let parts = [
            "A pod in the home of sleepy requests http://web.guestbook/",
            "guestbook runs in the home of happy",
            "happy is offline",
            "grumpy# hepto-node volume failover guestbook --yes",
        ];
        assert_contains(&outcome.stdout, &parts);
        let lines: Vec<_> = outcome.stdout.lines().collect();
        let pages: Vec<_> = lines
            .iter()
            .filter(|line| line.contains("Hello from"))
            .collect();
        // The visitor's request, and those before and after the failover.
        assert_eq!(pages, [pages[0]; 3]);
        assert_eq!(outcome.stdout.matches(" Ready ").count(), 3);
        let last_step = lines.iter().find(|line| line.starts_with("6. "));
        assert_lacks(last_step.expect("the last step"), &["happy"]);

        before.assert_no_leaks(&home);
        assert_eq!(cgroups("demo."), [] as [PathBuf; 0]);
        assert_eq!(fs::read_dir(demo_files.path())?.count(), 0);
        Ok(())
    });
}

/// Links the archives of k3s's images into `directory`. A k3s built from source may lack the pause
/// image, which the tests' own archive has.
fn link_archives(directory: &Path) {
    for archive in image_archives() {
        let name = archive.file_name().expect("an archive has a name");
        symlink(&archive, directory.join(name)).expect("link the archive");
    }
}
