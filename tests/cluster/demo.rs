//! `hepto-node demo --k3s PATH --break`: an application survives the loss of its home.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_tests::{Inventory, Lab, Outcome, assert_contains, assert_lacks, cgroups, stdout};
use serde_json::{Value, json};

use crate::cluster::{K3S_IMAGES_ENV, TEST_IMAGES_ENV, program_under_test, this_k3s};
use crate::objects::elements;
use crate::report::Report;

/// Runs the demo, with the real delay of the notification.
pub fn check(report: &mut Report) {
    let what = "the demo follows the notification, shows the data in another home, and cleans up";
    let k3s_images = std::env::var_os(K3S_IMAGES_ENV).expect(K3S_IMAGES_ENV);
    // Not in the test's tmpfs, which is too small.
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let demo_files = tempfile::tempdir().expect("a temporary directory");
    let archive = single_archive(k3s_images.as_ref(), scratch.path());
    let lab = Lab::new(&program_under_test());
    let home = lab.home(1);
    let before = Inventory::of(&home);
    let mut demo = Command::new(program_under_test());
    demo.args(["demo", "--break", "--k3s"]).arg(this_k3s());
    demo.arg("--images").arg(archive);
    demo.env("TMPDIR", demo_files.path());
    report.step(what, || {
        let outcome = Outcome::in_space(home.space(), &mut demo);
        println!("{}", outcome.text);
        assert_lacks(&outcome.assert(0, &[]).stderr, &["warning"]);
        let parts = [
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
        assert!(pages.len() == 2 && pages[0] == pages[1], "{pages:?}");
        let last_step = lines.iter().find(|line| line.starts_with("6. "));
        assert_lacks(last_step.expect("the last step"), &["happy"]);

        before.assert_no_leaks(&home);
        assert_eq!(cgroups("demo."), [] as [PathBuf; 0]);
        assert_eq!(fs::read_dir(demo_files.path())?.count(), 0);
        Ok(())
    });
}

/// Returns a release's archive from `directory`. A k3s built from source has none: then this merges
/// the archives there with the tests' own, which has the pause image.
fn single_archive(directory: &Path, scratch: &Path) -> PathBuf {
    let entries = fs::read_dir(directory).expect("read the image directory");
    let archives: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    let is_release = |path: &&PathBuf| path.to_string_lossy().contains("k3s-airgap-images");
    if let Some(release) = archives.iter().find(is_release) {
        return release.clone();
    }
    let merged = scratch.join("merged");
    fs::create_dir(&merged).expect("create a directory");
    let own = std::env::var_os(TEST_IMAGES_ENV).expect(TEST_IMAGES_ENV);
    let mut images = Vec::new();
    for archive in archives.into_iter().chain([own.into()]) {
        stdout(
            Command::new("tar")
                .arg("-xf")
                .arg(archive)
                .current_dir(&merged),
        )
        .expect("extract");
        images.extend(take_image_list(&merged));
    }
    fs::write(merged.join("manifest.json"), json!(images).to_string()).expect("write the list");
    let archive = scratch.join("images.tar");
    stdout(
        Command::new("tar")
            .arg("-cf")
            .arg(&archive)
            .arg(".")
            .current_dir(&merged),
    )
    .expect("archive");
    archive
}

/// Removes the index of an extracted Docker or OCI archive, and returns it in Docker's format.
fn take_image_list(directory: &Path) -> Vec<Value> {
    let take = |name: &str| -> Option<Value> {
        let text = fs::read(directory.join(name)).ok()?;
        fs::remove_file(directory.join(name)).ok()?;
        serde_json::from_slice(&text).ok()
    };
    take("oci-layout");
    let index = take("index.json");
    if let Some(images) = take("manifest.json") {
        return elements(&images).cloned().collect();
    }
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().expect("a digest");
        format!("blobs/{}", digest.replace(':', "/"))
    };
    let convert = |descriptor: &Value| {
        let manifest = take(&blob(descriptor)).expect("an image manifest");
        json!({
            "RepoTags": [descriptor["annotations"]["io.containerd.image.name"]],
            "Config": blob(&manifest["config"]),
            "Layers": elements(&manifest["layers"]).map(blob).collect::<Vec<_>>(),
        })
    };
    let index = index.expect("a Docker or OCI archive");
    elements(&index["manifests"]).map(convert).collect()
}
