//! Resolves the container images of this suite to the tags found in the image archives.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::cluster::K3S_IMAGES_ENV;
use crate::objects::elements;

/// Repository and source of each required image.
const REQUIRED: [(&str, &str); 8] = [
    ("rancher/mirrored-coredns-coredns", K3S),
    ("rancher/local-path-provisioner", K3S),
    ("rancher/mirrored-library-busybox", K3S),
    ("rancher/mirrored-metrics-server", K3S),
    ("rancher/klipper-lb", K3S),
    ("rancher/mirrored-library-traefik", K3S),
    ("quay.io/metallb/controller", METALLB),
    ("quay.io/metallb/speaker", METALLB),
];
pub const K3S: &str = "in k3s-airgap-images-<architecture>.tar.zst of the same k3s release";
const METALLB: &str = "from MetalLB; make download gets it";

/// Image names, including tags.
#[derive(Debug)]
pub struct Images(BTreeSet<String>);

impl Images {
    /// Reads the image names from all archives in `HEPTO_K3S_IMAGES`.
    ///
    /// # Panics
    /// If any image is missing. The message lists all missing images.
    pub fn read() -> Images {
        Images::read_required(&REQUIRED)
    }

    /// Like [`Images::read`], for another list of repositories and their sources.
    pub fn read_required(required: &[(&str, &str)]) -> Images {
        let dir = std::env::var_os(K3S_IMAGES_ENV).unwrap_or_else(|| {
            panic!(
                "{K3S_IMAGES_ENV} is not set; point it to a directory with archives of these images:{}",
                describe(required)
            )
        });
        let entries = fs::read_dir(&dir)
            .unwrap_or_else(|error| panic!("{K3S_IMAGES_ENV}={}: {error}", dir.display()));
        let names = entries.flatten().flat_map(|entry| names(&entry.path()));
        let images = Images(names.collect());
        let missing: Vec<_> = required
            .iter()
            .copied()
            .filter(|(repository, _)| images.tagged(repository).is_none())
            .collect();
        assert!(
            missing.is_empty(),
            "no archive in {K3S_IMAGES_ENV}={} has these images:{}",
            dir.display(),
            describe(&missing)
        );
        images
    }

    /// Returns the tagged name of the image from this repository.
    fn tagged(&self, repository: &str) -> Option<&str> {
        let mut names = self.0.iter().map(String::as_str);
        names.find(|name| {
            name.rsplit_once(':')
                .is_some_and(|(prefix, _)| prefix == repository)
        })
    }

    /// Replaces each `IMAGE(repository)` in a manifest with the available image.
    ///
    /// # Panics
    /// If there is no image from that repository.
    pub fn fill(&self, manifest: &str) -> String {
        let mut parts = manifest.split("IMAGE(");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (repository, rest) = part.split_once(')').expect("a repository in brackets");
            let name = self.tagged(repository);
            text.push_str(name.unwrap_or_else(|| panic!("{repository} is not in REQUIRED")));
            text.push_str(rest);
        }
        text
    }

    /// Lists the required images with their tags, for the report.
    pub fn list(&self) -> String {
        let names = REQUIRED
            .iter()
            .filter_map(|(repository, _)| self.tagged(repository));
        names.collect::<Vec<_>>().join(", ")
    }
}

fn describe(images: &[(&str, &str)]) -> String {
    let line = |(repository, source): &(&str, &str)| format!("\n  {repository} ({source})");
    images.iter().map(line).collect()
}

/// Reads the image names from an archive in `docker save` format or OCI layout.
fn names(archive: &Path) -> Vec<String> {
    let docker = read_json(archive, "manifest.json");
    let tags = elements(&docker).flat_map(|image| elements(&image["RepoTags"]).cloned());
    let layout = read_json(archive, "index.json");
    let names = elements(&layout["manifests"])
        .map(|image| image["annotations"]["io.containerd.image.name"].clone());
    let names: Vec<String> = tags
        .chain(names)
        .filter_map(|name| {
            let name = name.as_str()?.trim_start_matches("docker.io/");
            Some(name.trim_start_matches("library/").to_owned())
        })
        .collect();
    assert!(!names.is_empty(), "{} names no image", archive.display());
    names
}

/// Reads a JSON file from the root of an archive. Returns null if it is missing.
fn read_json(archive: &Path, name: &str) -> Value {
    // tar detects the compression.
    let output = Command::new("tar")
        .args(["--extract", "--to-stdout", "--occurrence=1", "--file"])
        .arg(archive)
        .arg(name)
        .output()
        .expect("tar starts");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}
