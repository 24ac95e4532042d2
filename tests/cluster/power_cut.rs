//! The harness's power cut drops unwritten data, on the disk and in the volume image.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Error, Result, ensure};
use hepto_tests::Node;

use crate::cluster::Cluster;
use crate::node::wait_for_state;
use crate::pods::DATA;
use crate::report::Report;

const CONTENT: &[u8] = b"content";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::with_layout(&[(1, "mars")], |_, spec| {
        spec.with("node", "volume_image = true")
    });
    cluster.start(report);
    report.step(
        "the node boots, and only synced files have survived",
        || cut_power(&mut cluster.nodes[0]),
    );
    cluster.stop(report);
}

fn cut_power(node: &mut Node) -> Result<()> {
    let before = directories(node)?;
    for directory in &before {
        fs::write(directory.join("synced"), CONTENT)?;
        rustix::fs::syncfs(File::open(directory)?)?;
    }
    for directory in &before {
        fs::write(directory.join("unsynced"), CONTENT)?;
    }
    node.power_off();
    node.start();
    wait_for_state(node, "ready");
    for directory in directories(node)? {
        ensure!(
            is_intact(&directory.join("synced")),
            "lost in {directory:?}"
        );
        ensure!(
            !is_intact(&directory.join("unsynced")),
            "kept in {directory:?}"
        );
    }
    Ok(())
}

fn directories(node: &Node) -> Result<[PathBuf; 2]> {
    let volumes = node.host_path(&format!("{DATA}/storage"));
    Ok([volumes.map_err(Error::msg)?, node.spec.storage.clone()])
}

fn is_intact(file: &Path) -> bool {
    fs::read(file).is_ok_and(|content| content == CONTENT)
}
