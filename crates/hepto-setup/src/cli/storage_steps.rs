//! The steps that `node move-storage`, `node adopt` and `master trust` share.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use hepto_base::mountinfo;
use hepto_config::Config;
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::quote;
use hepto_control::config_file::print_diagnostics;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::relocation;
use hepto_control::terminal::{confirm, print};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use toml::{Table, Value};

use super::new_node::wait_for;
use crate::apply_changes;
use crate::background::{start_in_background, wait_for_run_record};
use crate::cli::wait::Goal;
use crate::preflight::{Level, check_storage};
use crate::systemd::{self, systemctl};

const STOP_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const READY_TIMEOUT: Duration = Duration::from_secs(600);

/// The settings with one path on the host, other than `node.storage`.
const PATH_SETTINGS: [(&str, &str); 9] = [
    ("node", "bulk_storage"),
    ("backup", "directory"),
    ("k3s", "binary"),
    ("k3s", "airgap_images"),
    ("k3s", "ca_file"),
    ("cluster", "overlay_key_file"),
    ("cluster", "cluster_key_file"),
    ("cluster", "agent_key_file"),
    ("ddns", "token_file"),
];

/// Whether to carry a plan out.
#[derive(Debug, Args)]
pub struct Confirmation {
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
}

impl Confirmation {
    /// Prints the plan and prompts. Returns an exit code if the command ends here.
    pub fn review(&self, steps: &[String]) -> anyhow::Result<Option<ExitCode>> {
        print(format!("The plan:\n  - {}\n", steps.join("\n  - ")).as_bytes())?;
        if self.dry_run {
            print(b"This was a dry run: nothing was changed.\n")?;
            return Ok(Some(ExitCode::SUCCESS));
        }
        if self.yes || prompt()? {
            return Ok(None);
        }
        eprintln!("nothing was changed");
        Ok(Some(Exit::Failed.into()))
    }
}

/// Prompts for confirmation.
pub fn prompt() -> anyhow::Result<bool> {
    confirm("Continue?", diagnostic!(E_SETUP_ASK))
}

/// Excludes other moves and adoptions of a node directory. The node itself can still run.
pub fn lock_out_others(directory: &Path) -> Result<File, Diagnostic> {
    let path = directory.display();
    let file = File::open(directory.join("identity"))
        .map_err(|_| diagnostic!(E_ADOPT_STORAGE::none, path))?;
    file.try_lock()
        .map_err(|_| diagnostic!(E_MOVE_BUSY, path))?;
    Ok(file)
}

pub fn set(config: &mut Table, section: &str, key: &str, value: impl Into<Value>) {
    if let Value::Table(section) = config.entry(section).or_insert(Table::new().into()) {
        section.insert(key.to_owned(), value.into());
    }
}

pub fn set_path(config: &mut Table, section: &str, key: &str, path: &Path) {
    set(config, section, key, path.display().to_string());
}

pub fn text_setting<'a>(config: &'a Table, section: &str, key: &str) -> Option<&'a str> {
    config.get(section)?.get(key)?.as_str()
}

/// Returns the values of [`PATH_SETTINGS`].
pub fn paths(config: &Table) -> impl Iterator<Item = &Path> {
    PATH_SETTINGS
        .into_iter()
        .filter_map(move |(section, key)| text_setting(config, section, key).map(Path::new))
}

/// Replaces each of those values for which `new_path` returns another.
pub fn rewrite_paths(config: &mut Table, new_path: impl Fn(&Path) -> Option<PathBuf>) {
    for (section, key) in PATH_SETTINGS {
        if let Some(path) =
            text_setting(config, section, key).and_then(|old| new_path(Path::new(old)))
        {
            set_path(config, section, key, &path);
        }
    }
}

/// Gives the text of a config these settings, and keeps its comments.
pub fn render(text: &str, settings: &Table) -> anyhow::Result<String> {
    let edited = text
        .parse()
        .ok()
        .and_then(|before| apply_changes(text, &before, settings));
    edited.context("the config is not valid TOML")
}

/// Validates `text` as the future contents of the config file at `path`.
pub fn validate(path: &Path, text: &str, node: &str) -> anyhow::Result<Config> {
    // The disk of the temporary directory may be the full one.
    let mut copy = tempfile::NamedTempFile::new_in("/run")?;
    copy.write_all(text.as_bytes())?;
    match hepto_config::read_from_copy(path, copy.path()) {
        Ok((config, _)) => Ok(config),
        Err(report) => {
            print_diagnostics(&report);
            Err(diagnostic!(E_SETUP_PREFLIGHT, node)
                .with_exit(Exit::BadConfig)
                .into())
        }
    }
}

/// Runs the preflight checks of the storage, and checks that it is mounted at boot.
pub fn check_disk(config: &Config) -> anyhow::Result<()> {
    for result in check_storage(config) {
        if let Some(diagnostic) = result.diagnostic() {
            ensure!(result.level != Level::Error, diagnostic.clone());
            eprintln!("warning: {diagnostic}");
        }
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
    if let Some(point) = unlisted_mount_point(&config.node.storage, &mounts, &fstab) {
        eprintln!(
            "warning: {}",
            diagnostic!(W_MOVE_FSTAB, path = point.display())
        );
    }
    Ok(())
}

fn unlisted_mount_point(storage: &Path, mounts: &str, fstab: &str) -> Option<PathBuf> {
    let point = mountinfo::parse(mounts)
        .map(|mount| mount.point)
        .filter(|point| storage.starts_with(point) && point.parent().is_some())
        .max()?;
    let is_listed = fstab
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .any(|listed| mountinfo::unescape(listed) == point);
    (!is_listed).then_some(point)
}

/// Marks a node directory as an old copy. A disk that has become read-only can still be replaced.
pub fn retire(directory: &Path, new_storage: &Path) {
    if let Err(error) = relocation::mark(directory, new_storage) {
        eprintln!(
            "warning: {}",
            diagnostic!(W_MOVE_MARK, path = directory.display(), error)
        );
    }
}

/// Stops the node of `directory`, if it runs or is starting.
pub fn stop(config: &Path, run: &RunDirectory, directory: &Path) -> anyhow::Result<()> {
    if let Some(unit) = systemd::unit(config) {
        eprintln!("Stopping {unit}.");
        systemctl(&["stop", &unit])?;
    }
    wait_for_run_record(&run.path, directory)?;
    let start = Instant::now();
    while run.path.exists()
        && let Err(error) = hepto_daemon::cli::stop::stop(run)
    {
        // A node that is already stopping rejects the request.
        ensure!(start.elapsed() < STOP_TIMEOUT, error);
        thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// Starts the node, unless it runs.
pub fn start(config: &Config) -> Result<(), Diagnostic> {
    let run = RunDirectory::new(config.cluster.name.as_str(), config.node.name.as_str());
    if node_selection::connect(&run).is_ok() {
        return Ok(());
    }
    let node = &config.node.name;
    eprintln!("Starting {node}.");
    if let Some(unit) = systemd::unit(&config.path) {
        return systemctl(&["start", &unit])
            .map_err(|error| diagnostic!(E_SETUP_START, unit, error));
    }
    let file = config.node_directory().join("hepto-node.log");
    let log = file.display();
    start_in_background(config, &file)
        .map_err(|error| diagnostic!(E_MOVE_START, node, error, log))?;
    eprintln!(
        "warning: {}",
        diagnostic!(W_MOVE_SYSTEMD, node, log, path = quote(&config.path))
    );
    Ok(())
}

/// Starts the node, and waits until it is ready.
pub fn start_and_wait(config: &Config) -> anyhow::Result<()> {
    start(config)?;
    let node = &config.node.name;
    let directory = config.node_directory();
    if !directory.join(hepto_daemon::PAUSE_MARKER).exists() {
        let target = Target {
            config: Some(config.path.clone()),
            node: None,
        };
        wait_for(&target, node.as_str(), Goal::Ready, READY_TIMEOUT)?;
    }
    Ok(print(
        format!("{node} runs from {}.\n", directory.display()).as_bytes(),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_that_is_not_mounted_at_boot_is_reported() {
        let mounts =
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:17 / /mnt/ssd rw - ext4 /dev/sdb1 rw\n";
        let unlisted =
            |storage: &str, fstab: &str| unlisted_mount_point(Path::new(storage), mounts, fstab);
        assert_eq!(unlisted("/srv", ""), None);
        assert_eq!(unlisted("/mnt/ssd/a", "UUID=1 /mnt/ssd/ ext4"), None);
        assert_eq!(
            unlisted("/mnt/ssd/a", "#UUID=1 /mnt/ssd ext4"),
            Some("/mnt/ssd".into())
        );
    }
}
