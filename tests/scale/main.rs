//! Measures a node at ten times the typical size. `make scale` runs these tests with the release
//! binary and writes the table.

mod cluster_status;
mod cost;
mod datastore;
mod inventory;
mod mesh;
mod offline_peers;

use std::path::PathBuf;
use std::time::Duration;

/// Timeout for steps that have no specified time limit.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the path of the binary under test.
fn program() -> String {
    let path = std::env::var_os("HEPTO_NODE").map(PathBuf::from);
    let path = path.expect("HEPTO_NODE names no program; try: make scale");
    path.display().to_string()
}
