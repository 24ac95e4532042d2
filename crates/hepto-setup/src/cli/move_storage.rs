//! `hepto-node node move-storage`.
//!
//! The copy is built in a staging directory, where no node can start. Once it is exact, the old
//! directory is marked, the config is edited, and the copy gets the node's name, in that order. So at
//! most one of the two can start, and the files show where an interrupted run stopped.

mod passes;
mod staging;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::ensure;
use clap::Args;
use hepto_base::atomic_file;
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::quote;
use hepto_config::{Config, is_same_file};
use hepto_control::config_file::read_as_is;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{self, RunRecord, relocation};
use hepto_control::terminal::{expect_root, print};
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_sandbox::disk::{self, Mirror};
use hepto_status::format::{bytes, duration, join};
use toml::Table;

use self::staging::Staging;
use super::storage_steps::{self as steps, Confirmation};
use super::{opt_in, uninstall};
use crate::background::wait_for_run_record;

/// The k3s binaries, which the nodes of one storage share.
const SHARED_DIR: &str = ".hepto";

/// Arguments of `node move-storage`.
#[derive(Debug, Args)]
pub struct MoveStorageArgs {
    /// The new `node.storage`: a directory on the new disk
    #[arg(value_name = "DIR")]
    storage: PathBuf,
    /// Accept a directory on the system disk, or on the disk that the node uses now
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: Target,
}

struct Move {
    run: RunDirectory,
    /// The config as this command found it.
    config: Config,
    /// Its canonical node directory.
    source: PathBuf,
    /// The new storage, canonical.
    storage: PathBuf,
    staging: Staging,
}

/// Moves the node's directory to another disk.
pub fn run(mut args: MoveStorageArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_MOVE_ROOT))?;
    ensure!(
        args.storage.is_dir(),
        diagnostic!(E_MOVE_TARGET::absent, path = args.storage.display())
    );
    let storage = args.storage.canonicalize()?;
    if args.target.config.is_none() {
        // An interrupted run may have left the node stopped.
        args.target.config = staging::pending_config(&storage, args.target.node.as_deref());
    }
    let run = node_selection::resolve(&args.target)?;
    let Ok((config, _)) = read_as_is(&uninstall::config_file(args.target.clone(), &run)?) else {
        return Ok(Exit::BadConfig.into());
    };
    let source = config.node_directory();
    if let Some(record) = RunRecord::read(&run.path) {
        ensure!(
            is_same_file(&record.directory, &source),
            diagnostic!(
                E_MOVE_CONFIG::edited,
                directory = record.directory.display(),
                path = config.path.display()
            )
        );
    }
    let operation = Move {
        staging: Staging::new(&storage, &config.instance()),
        source: source.canonicalize().unwrap_or(source),
        run,
        config,
        storage,
    };
    if operation.is_copied() {
        let _locks = operation.lock_both_copies()?;
        let step = format!(
            "Finish the move to {}, and start the node.",
            operation.storage.display()
        );
        if let Some(code) = args.confirmation.review(&[step])? {
            return Ok(code);
        }
        return operation.finish(None);
    }
    state::check_identity(&operation.config)?;
    let _lock = steps::lock_out_others(&operation.source)?;
    let size = operation.check(args.force)?;
    if let Some(code) = args.confirmation.review(&operation.describe(size)?)? {
        return Ok(code);
    }
    let stopped_at = operation.copy(size)?;
    let _copy_lock = steps::lock_out_others(&operation.staging.verified())?;
    operation.finish(stopped_at)
}

impl Move {
    fn destination(&self) -> PathBuf {
        self.storage.join(self.config.node.name.as_str())
    }

    fn is_configured(&self) -> bool {
        is_same_file(&self.config.node.storage, &self.storage)
    }

    /// Whether an earlier run has completed the copy, and the old one cannot have run since.
    fn is_copied(&self) -> bool {
        let is_marked = relocation::moved_to(&self.source).as_ref() == Some(&self.storage);
        self.is_configured() || (is_marked && self.staging.verified().exists())
    }

    /// Excludes other runs from the last steps, in which the config names either directory. The
    /// lock of the new copy follows it through its rename.
    fn lock_both_copies(&self) -> Result<Vec<File>, Diagnostic> {
        let mut directories = vec![self.staging.verified(), self.destination()];
        if !self.is_configured() {
            directories.insert(0, self.source.clone());
        }
        let locks = directories.iter().map(|path| steps::lock_out_others(path));
        // The new copy has only one of its names, and the old disk may be gone.
        let is_absent = |error: &Diagnostic| error.code() == Code::E_ADOPT_STORAGE;
        locks
            .filter(|lock| !lock.as_ref().is_err_and(is_absent))
            .collect()
    }

    fn copy_error(&self, error: io::Error) -> Diagnostic {
        diagnostic!(E_MOVE_COPY, path = self.storage.display(), error)
    }

    fn config_error(&self, error: io::Error) -> Diagnostic {
        diagnostic!(
            E_MOVE_CONFIG::unwritable,
            path = self.config.path.display(),
            error
        )
    }

    fn new_settings(&self) -> anyhow::Result<Table> {
        let mut settings = hepto_config::read_table(&self.config.path)?;
        steps::set_path(&mut settings, "node", "storage", &self.storage);
        Ok(settings)
    }

    fn render(&self, settings: &Table) -> anyhow::Result<String> {
        steps::render(&hepto_config::read_text(&self.config.path)?, settings)
    }

    /// Checks the config that the node will start with, and returns it.
    fn check_config(&self) -> anyhow::Result<Config> {
        let file = self.config.path.canonicalize()?;
        tempfile::tempfile_in(atomic_file::folder(&file))
            .map_err(|error| self.config_error(error))?;
        steps::validate(
            &self.config.path,
            &self.render(&self.new_settings()?)?,
            &self.run.node,
        )
    }

    /// Returns the size of the node's directory if it can be moved.
    fn check(&self, force: bool) -> anyhow::Result<u64> {
        staging::check_location(&self.source, &self.destination(), force)?;
        let size = disk::disk_usage(&self.source).map_err(|error| self.copy_error(error))?;
        self.staging.check_room(size)?;
        steps::check_disk(&self.check_config()?)?;
        Ok(size)
    }

    fn describe(&self, size: u64) -> anyhow::Result<Vec<String>> {
        let config = &self.config;
        let node = &config.node.name;
        let source = self.source.display();
        let mut plan = vec![format!(
            "Copy {source} ({}) to {}, and read it back from that disk.",
            bytes(size),
            self.destination().display()
        )];
        if self.run.path.exists() || self.staging.has_stopped_node() {
            let is_only_master = config.is_master() && !config.cluster.masters.is_ha();
            let api = if is_only_master {
                " and the Kubernetes API"
            } else {
                ""
            };
            plan.push(format!("Then stop {node}, and copy what has changed. Its applications{api} are down until it has started."));
        }
        plan.push(format!(
            "Set node.storage in {}, and start {node}.",
            config.path.display()
        ));
        plan.push(format!(
            "Keep {source} as an old copy, which does not start."
        ));
        let settings = self.new_settings()?;
        let mut staying: Vec<&Path> = steps::paths(&settings)
            .filter(|path| path.starts_with(&config.node.storage))
            .collect();
        staying.extend(config.node.data.iter().map(PathBuf::as_path));
        staying.extend(config.node.bulk_storage.as_deref());
        staying.push(&config.backup.directory);
        staying.retain(|path| !path.starts_with(config.node_directory()));
        staying.sort();
        staying.dedup();
        if !staying.is_empty() {
            let paths = join(staying.iter().map(|path| path.display()));
            plan.push(format!("Keep using these where they are: {paths}."));
        }
        Ok(plan)
    }

    /// Completes the copy and retires the original. Returns when it began to stop the node.
    fn copy(&self, size: u64) -> anyhow::Result<Option<Instant>> {
        let failed = |error| self.copy_error(error);
        let _keeps_disk_mounted = self.staging.open(&self.config.path).map_err(failed)?;
        relocation::record_copy(&self.source, self.staging.path());
        // The first pass reads everything, so the node should not wait for it.
        if self.staging.has_stopped_node() && hepto_status::query_status(&self.run).is_err() {
            steps::stop(&self.config.path, &self.run, &self.source)?;
        }
        self.undo_stop();
        self.copy_binaries().map_err(failed)?;
        let mut mirror = Mirror::new(self.source.clone(), self.staging.incomplete(), size);
        let mut stopped_at = None;
        wait_for_run_record(&self.run.path, &self.source)?;
        if self.run.path.exists() {
            passes::converge(&mut mirror, &self.run).map_err(failed)?;
            // That may have taken hours.
            self.check_config()?;
            self.staging.set_stopped_node(true).map_err(failed)?;
            stopped_at = Some(Instant::now());
        }
        self.copy_stopped(&mut mirror)
            .inspect_err(|_| self.undo_stop())?;
        Ok(stopped_at)
    }

    fn copy_binaries(&self) -> io::Result<()> {
        disk::copy_missing(
            &self.config.node.storage.join(SHARED_DIR),
            &self.storage.join(SHARED_DIR),
            &self.staging.path().join(SHARED_DIR),
        )
    }

    fn copy_stopped(&self, mirror: &mut Mirror) -> anyhow::Result<()> {
        steps::stop(&self.config.path, &self.run, &self.source)?;
        let _lock = state::lock(&self.source)?;
        let failed = |error| self.copy_error(error);
        // k3s may have been upgraded meanwhile.
        self.copy_binaries().map_err(failed)?;
        passes::run(mirror, false).map_err(failed)?;
        relocation::record_copy(&self.staging.incomplete(), &self.source);
        disk::rename_durably(&self.staging.incomplete(), &self.staging.verified())
            .map_err(failed)?;
        steps::retire(&self.source, &self.storage);
        Ok(())
    }

    /// Starts the node from its old storage, if this move has stopped it.
    fn undo_stop(&self) {
        if !self.staging.has_stopped_node() {
            return;
        }
        match steps::start(&self.config) {
            // If the record stays, the next run finds the node running.
            Ok(()) => drop(self.staging.set_stopped_node(false)),
            Err(error) => eprintln!("warning: {error}"),
        }
    }

    fn finish(&self, stopped_at: Option<Instant>) -> anyhow::Result<ExitCode> {
        let destination = self.destination();
        let path = &self.config.path;
        if !self.is_configured() {
            let mut settings = self.new_settings()?;
            let old = self.config.node_directory();
            steps::rewrite_paths(&mut settings, |path| {
                Some(destination.join(path.strip_prefix(&old).ok()?))
            });
            opt_in::replace(path, &self.render(&settings)?)
                .map_err(|error| self.config_error(error))?;
        }
        if self.staging.verified().exists() {
            disk::rename_durably(&self.staging.verified(), &destination)
                .map_err(|error| self.copy_error(error))?;
        }
        let config = steps::validate(path, &hepto_config::read_text(path)?, &self.run.node)?;
        state::check_identity(&config)?;
        steps::start(&config)?;
        if self.staging.path().exists() {
            fs::remove_dir_all(self.staging.path())?;
        }
        steps::start_and_wait(&config)?;
        let mut text = String::new();
        if let Some(time) = stopped_at {
            text += &format!("The restart took {}.\n", duration(time.elapsed()));
        }
        text += "If a tool such as Ansible generates the config, set the new storage there too.\n";
        for copy in relocation::copies(&destination) {
            if relocation::moved_to(&copy).is_some() {
                text += &format!(
                    "The old copy has the node's keys and data. Once you no longer need it:\n\n    rm -r {}\n",
                    quote(&copy)
                );
            }
        }
        print(text.as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}
