//! `takeover --from DIR`: rebuilds a cluster that has lost all nodes from the copies of `volume pull`.

use std::path::{Path, PathBuf};

use hepto_age::Identity;
use hepto_base::plain_text;
use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore;
use hepto_status::format::rfc3339;
use hepto_volume_pull::{Copies, Rebuild};

/// Returns the newest master snapshot that the keys open, and the backups that its cluster key opens.
pub fn select(path: &Path, keys: &[Identity]) -> Result<(PathBuf, Rebuild), Diagnostic> {
    let copies = Copies::find(path)?;
    let mut errors = Vec::new();
    for file in copies.snapshots() {
        match restore::verify(&file, keys, None) {
            Ok(contents) => {
                let rebuild = copies.select(contents.cluster_key, &mut |name| {
                    eprintln!("verifying {name}")
                })?;
                let skipped = errors.iter().map(|error: &Diagnostic| {
                    diagnostic!(
                        W_PULL_SKIPPED::snapshot,
                        error = plain_text(&error.message())
                    )
                });
                for warning in skipped.chain(rebuild.warnings.clone()) {
                    eprintln!("warning: {warning}");
                }
                print_errors(&rebuild);
                return Ok((file, rebuild));
            }
            Err(error) => errors.push(error),
        }
    }
    Err(errors
        .into_iter()
        .next()
        .unwrap_or(diagnostic!(E_PULL_EMPTY, path = path.display())))
}

/// Names what no copy has intact.
pub fn print_errors(rebuild: &Rebuild) {
    for error in &rebuild.errors {
        eprintln!("error: {error}");
    }
}

/// Returns whether every volume comes back whole.
pub fn is_complete(rebuild: Option<&Rebuild>) -> bool {
    rebuild.is_none_or(|rebuild| rebuild.errors.is_empty())
}

/// Returns the last step of the plan.
pub fn describe(rebuild: &Rebuild) -> String {
    let mut text = format!(
        "  - Treat ALL other nodes as lost, and recover {} volume(s) on this machine.\n",
        rebuild.volumes.len()
    );
    for volume in &rebuild.volumes {
        let name = plain_text(&volume.assignment.volume.name());
        let state = match volume.lost_paths().len() {
            0 => "intact".into(),
            count => format!("WITHOUT {count} damaged file(s) or directories"),
        };
        text += &format!("      {name}: {state}, as of {}\n", rfc3339(volume.time));
    }
    text + "\n"
}

pub fn import(rebuild: &Rebuild, config: &Config) -> Result<bool, Diagnostic> {
    let path = &config.backup.directory;
    eprintln!("copying the backups into {}", path.display());
    rebuild
        .import(&config.node.name, path)
        .map_err(|error| diagnostic!(E_PULL_IMPORT, path = path.display(), error))
}
