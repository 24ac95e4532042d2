//! A download mirror on the simulated Internet that serves the k3s stand-in as a release.

use std::fs;
use std::net::TcpListener;

use hepto_lab::Namespaces;
use hepto_tests::{DNS_ROOTS, Identity, Mirror, directory, enter, sha256, stand_in};

use crate::PROGRAM;

/// Publishes the version that the guide's `[k3s]` block names. Returns that block with the lines
/// that select the mirror.
pub fn publish(internet: &Namespaces, block: &str) -> String {
    let version = block.split('"').nth(1).expect("a quoted version");
    let listener = enter(internet, || TcpListener::bind((DNS_ROOTS[0], 0)));
    let mirror = Mirror::start(listener, Identity::Valid);
    let [binary, checksums] = match cfg!(target_arch = "aarch64") {
        true => ["k3s-arm64", "sha256sum-arm64.txt"],
        false => ["k3s", "sha256sum-amd64.txt"],
    };
    let program = stand_in(PROGRAM);
    let contents = fs::read(&program).expect("read the k3s stand-in");
    mirror.put(&format!("/{version}/{binary}"), &contents);
    let line = format!("{}  {binary}\n", sha256(&program));
    mirror.put(&format!("/{version}/{checksums}"), line.as_bytes());
    let ca_file = directory().join("mirror.pem");
    fs::write(&ca_file, &mirror.authority).expect("write the file");
    format!("{block}mirror = {:?}\nca_file = {ca_file:?}\n", mirror.url)
}
