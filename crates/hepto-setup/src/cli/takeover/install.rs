//! Writes the new master's config, keys and storage.

use anyhow::{Context, bail};
use hepto_age::Identity;
use hepto_config::Config;
use hepto_control::node_selection::Target;
use hepto_control::state;
use hepto_daemon::cli::reload::{self, ReloadArgs};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::restore::{self, Survivors};
use toml::Table;

use super::{Takeover, TakeoverArgs, restored_master};
use crate::cli::new_node::{NewNode, Request};
use crate::cli::opt_in;
use crate::takeover::agent::Agent;
use crate::takeover::resources;
use crate::{Files, Plan, TakeoverProgress, apply_changes};

impl Takeover {
    /// Sets the master up without starting it. Returns `None` if the owner cancels.
    pub(super) fn install(
        self,
        args: TakeoverArgs,
        files: &Files,
        keys: &[Identity],
    ) -> anyhow::Result<Option<Config>> {
        let _lock = files.lock()?;
        if let Some(config) = restored_master(files, self.agent.as_ref(), None)? {
            return Ok(Some(config));
        }
        let Takeover {
            agent,
            snapshot,
            settings,
            agent_changes,
            required_bytes,
            ..
        } = self;
        let contents = &snapshot.contents;
        let old = Plan::from_config(&snapshot.config, true);
        let request = Request {
            cluster: snapshot.cluster.clone(),
            node: snapshot.master.clone(),
            is_master: true,
            taken_over: Some(settings.other),
            settings: settings.inherited,
            anchors: args.anchor,
            k3s_binary: settings.k3s_binary,
            // As an option, it also replaces the key in a config that an earlier master left here.
            snapshot_recipient: old.snapshot_recipient,
            needs_ipv6: false,
        };
        let mut new = NewNode::new(request, args.setup)?;
        if new.is_first_run() {
            match &agent {
                // It may have been rotated since the snapshot.
                Some(agent) => new
                    .files
                    .overlay
                    .clone_from(&agent.config.cluster.key_files.overlay),
                // The agents keep trying the old port, and the home may be the same.
                None => new.plan.port = new.local_nodes.free_port(old.port),
            }
        }
        let cluster_key = new.files.add_k3s_key().to_owned();
        new.progress.takeover = Some(TakeoverProgress {
            snapshot_time: contents.metadata.created_at.0,
            dropped_settings: settings.dropped.into_iter().map(str::to_owned).collect(),
            agent_changes: agent_changes.clone(),
        });
        if !new.choose()? {
            return Ok(None);
        }
        resources::check_disk(&new.plan.storage, required_bytes)?;
        new.check(async |_, _| Ok(()))?;

        let mut survivors = Survivors::default();
        if let Some(agent) = &agent {
            // The prompts may have taken long enough for the master to return, or for somebody else
            // to take over.
            let survey = agent.survey()?;
            if let Some(error) = survey.obstacle(&snapshot.master, args.force) {
                if new.is_first_run() {
                    new.files.remove_config();
                }
                bail!(error);
            }
            survivors.reachable = survey.listings.len() + survey.outdated.len();
            survivors.peer_store = agent.peer_store();
            if !agent_changes.is_empty() {
                reconfigure(agent, &agent_changes)?;
                new.progress
                    .takeover
                    .get_or_insert_default()
                    .agent_changes
                    .clear();
                new.save()?;
            }
        }
        if !new.files.has_key(&new.files.overlay) {
            new.files
                .write_key(&new.files.overlay, &contents.overlay_key)?;
        }
        new.files.write_key(&cluster_key, &contents.cluster_key)?;
        let config = read_config(&new.files)?;
        let restored = restore::restore_verified(
            &config,
            &snapshot.path(),
            snapshot.contents,
            keys,
            &survivors,
            restore::Existing::MoveAside,
            state::lock,
        )?;
        state::replace_fingerprint(&config, &restored.metadata.identity);
        if let Some(aside) = restored.backup {
            eprintln!(
                "The data of an earlier master was moved to {}.",
                aside.display()
            );
        }
        Ok(Some(config))
    }
}

pub(super) fn read_config(files: &Files) -> Result<Config, Diagnostic> {
    let read = hepto_control::config_file::read(&files.config).map(|(config, _)| config);
    read.map_err(|_| diagnostic!(E_SETUP_PREFLIGHT, node = files.node).with_exit(Exit::BadConfig))
}

fn reconfigure(agent: &Agent, changes: &Table) -> anyhow::Result<()> {
    let path = &agent.config.path;
    let failed = || format!("cannot update the limits in {}", path.display());
    let text = hepto_config::read_text(path).with_context(failed)?;
    let text = apply_changes(&text, &Table::new(), changes).with_context(failed)?;
    opt_in::replace(path, &text).with_context(failed)?;
    let target = Target {
        config: Some(path.clone()),
        node: None,
    };
    // Its k3s cannot become ready without the master.
    reload::run(ReloadArgs {
        target,
        wait: false,
        timeout: None,
    })?;
    Ok(())
}
