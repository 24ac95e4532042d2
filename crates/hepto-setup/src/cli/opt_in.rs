//! `opt-in` and `opt-out` of `ingress` and `k3s`: change the config, and reload.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fmt, fs, io};

use clap::Args;
use hepto_base::atomic_file;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_daemon::cli::reload::{self, ReloadArgs};
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_rollout::follower;
use toml::{Table, Value};

use crate::apply_changes;

/// Arguments of `opt-in` and `opt-out`.
#[derive(Debug, Args)]
pub struct OptInArgs {
    /// The node.
    #[command(flatten)]
    pub target: Target,
}

/// Sets `ingress.enabled`.
pub fn run(args: &OptInArgs, enabled: bool) -> anyhow::Result<ExitCode> {
    let file = ConfigFile::find(&args.target)?;
    let failed =
        |error: &dyn fmt::Display| diagnostic!(E_INGRESS_OPT_IN, path = file.path.display(), error);
    let outcome = if enabled {
        "is an ingress node. `hepto-node status` shows whether visitors reach it"
    } else {
        "is not an ingress node"
    };
    file.edit(&|text| with_setting(text, enabled), &failed, outcome)?;
    Ok(ExitCode::SUCCESS)
}

/// Sets `k3s.cluster_upgrades`. An opt-out also moves the cluster's version into `k3s.version`.
pub fn run_upgrades(args: &OptInArgs, enabled: bool) -> anyhow::Result<ExitCode> {
    let file = ConfigFile::find(&args.target)?;
    let Ok((config, _)) = hepto_control::config_file::read_as_is(&file.path) else {
        return Ok(Exit::BadConfig.into());
    };
    let path = file.path.display();
    if enabled && !follower::is_eligible(&config) {
        return Err(diagnostic!(E_UPGRADE_OPT_IN::config, path).into());
    }
    let mut change = format!("[k3s]\ncluster_upgrades = {enabled}\n");
    let directory = config.node_directory();
    let mut removed = "";
    if let Some(requested) = follower::version_override(&config)
        && !enabled
    {
        // An installation that is in progress is abandoned.
        let version = follower::last_good(&directory).unwrap_or(requested);
        follower::version_file(&directory).save(&version)?;
        change += &format!("version = \"{version}\"");
        removed = "k3s.sha256 = ''";
    }
    let edit = |text: &str| apply_changes(text, &removed.parse().ok()?, &change.parse().ok()?);
    let failed = |error: &dyn fmt::Display| diagnostic!(E_UPGRADE_OPT_IN::file, path, error);
    if enabled {
        file.edit(&edit, &failed, "accepts upgrades of k3s from the masters")?;
    } else {
        file.edit(&edit, &failed, "runs only the k3s in its config")?;
        follower::version_file(&directory).remove()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The config of a node that may be running.
struct ConfigFile<'a> {
    target: &'a Target,
    node: String,
    path: PathBuf,
    is_running: bool,
}

impl ConfigFile<'_> {
    fn find(target: &Target) -> anyhow::Result<ConfigFile<'_>> {
        let run_directory = node_selection::resolve(target)?;
        let not_running = match node_selection::connect(&run_directory) {
            Ok(_) => None,
            Err(error) if error.code() == Code::E_NOT_RUNNING => Some(error),
            Err(error) => return Err(error.into()),
        };
        let recorded = RunRecord::read(&run_directory.path).map(|record| record.config);
        let is_running = not_running.is_none();
        let path = match (recorded.or(target.config.clone()), not_running) {
            (Some(path), _) => path,
            (None, Some(error)) => return Err(error.into()),
            (None, None) => {
                anyhow::bail!("cannot find the node's config file; name it with --config")
            }
        };

        Ok(ConfigFile {
            target,
            node: run_directory.node,
            path,
            is_running,
        })
    }

    /// Edits the file and reloads the node. If that does not accept the change, restores the file.
    fn edit(
        &self,
        edit: &dyn Fn(&str) -> Option<String>,
        failed: &dyn Fn(&dyn fmt::Display) -> Diagnostic,
        outcome: &str,
    ) -> anyhow::Result<()> {
        let path = &self.path;
        let node = &self.node;
        let before = hepto_config::read_text(path).map_err(|error| failed(&error))?;
        let after = edit(&before).ok_or_else(|| failed(&"it is not a valid config"))?;
        if after != before {
            replace(path, &after).map_err(|error| failed(&error))?;
        }
        if !self.is_running {
            eprintln!("{node} is not running; the setting applies at its next start");
            return Ok(());
        }
        let reloaded = reload::run(ReloadArgs {
            target: self.target.clone(),
            wait: true,
            timeout: None,
        });
        if let Err(error) = reloaded {
            if after != before && !runs_new_config(&error) {
                match replace(path, &before) {
                    Ok(()) => eprintln!("{} is unchanged", path.display()),
                    Err(error) => eprintln!("{}", failed(&error)),
                }
            }
            return Err(error);
        }
        eprintln!("{node} {outcome}");
        Ok(())
    }
}

/// Whether a reload took place and only the wait for peers or k3s failed.
fn runs_new_config(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref().map(Diagnostic::code);
    code.is_some_and(|code| {
        code == Code::E_RELOAD_SLOW || code.topic() == Code::W_K3S_BACKOFF.topic()
    })
}

/// Returns the config with the setting, or `None` if it is malformed. Other keys and comments stay.
fn with_setting(text: &str, enabled: bool) -> Option<String> {
    let config: Table = text.parse().ok()?;
    let current = config
        .get("ingress")
        .and_then(|section| section.get("enabled"));
    if current.map_or(Some(false), Value::as_bool) == Some(enabled) {
        return Some(text.to_owned());
    }
    let change = format!("ingress.enabled = {enabled}").parse().ok()?;
    apply_changes(text, &Table::new(), &change)
}

/// Replaces the file atomically. A symbolic link to it, its mode and its owner stay.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let old = fs::metadata(&path)?;
    atomic_file::write(&path, old.mode() & 0o777, text.as_bytes())?;
    fs::set_permissions(&path, old.permissions())?;
    chown(&path, Some(old.uid()), Some(old.gid()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_the_setting_changes() {
        let original = "# mine\n[node]\nname = \"mars\" # attic\n";
        assert_eq!(with_setting(original, false).as_deref(), Some(original));
        let opted_in = with_setting(original, true).unwrap();
        assert_eq!(opted_in, format!("{original}\n[ingress]\nenabled = true\n"));
        let opted_out = with_setting(&opted_in, false).unwrap();
        assert_eq!(opted_out, opted_in.replace("true", "false"));
        let template = with_setting(&hepto_config::DEFAULT, true).unwrap();
        assert_eq!(
            template.replacen("\nenabled = true", "", 1),
            *hepto_config::DEFAULT
        );
        assert_eq!(with_setting("[node", true), None);
        assert_eq!(with_setting("ingress = true", true), None);
    }

    #[test]
    fn link_and_mode_survive_the_replacement() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o660)).unwrap();
        symlink(&file, &link).unwrap();
        replace(&link, "new").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o660);
    }
}
