//! Explains why a stopped node cannot start, as far as its files show.

use std::path::Path;

use hepto_control::node_selection::Target;
use hepto_control::state::check_identity;
use hepto_diagnostic::Diagnostic;

use crate::local_nodes::config_files;
use crate::systemd::CONFIG_DIR;

/// Returns the errors of the target's storage, keys and identity. Without a name or a file, checks every installed node.
pub fn start_errors(target: &Target) -> Vec<Diagnostic> {
    if let Some(path) = &target.config {
        return of_config(path);
    }
    config_files(Path::new(CONFIG_DIR))
        .filter(|path| target.node.as_ref().is_none_or(|name| is_named(path, name)))
        .flat_map(|path| of_config(&path))
        .collect()
}

/// A name is `NODE` or `CLUSTER.NODE`, and an installed config is named after its node.
fn is_named(path: &Path, name: &str) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    stem.rsplit('.').next() == name.rsplit('.').next()
}

fn of_config(path: &Path) -> Vec<Diagnostic> {
    match hepto_config::read_lenient(path) {
        Ok((config, _)) => check_identity(&config).err().into_iter().collect(),
        Err(report) => {
            let errors = report.host_errors();
            errors.map(|error| error.diagnostic.clone()).collect()
        }
    }
}
