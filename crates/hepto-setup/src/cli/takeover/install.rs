//! Writes the new master's config, keys and storage.

use anyhow::{Context, bail, ensure};
use hepto_age::Identity;
use hepto_config::Config;
use hepto_config::secret_file::SystemRandom;
use hepto_control::node_selection::Target;
use hepto_control::state;
use hepto_daemon::cli::reload::{self, ReloadArgs};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::restore::{self, NewKeys, Survivors};
use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};
use toml::Table;

use super::{Takeover, TakeoverArgs, local_master, restored_master};
use crate::cli::new_node::{NewNode, Request};
use crate::cli::opt_in;
use crate::takeover::agent::Agent;
use crate::takeover::resources;
use crate::takeover::survivor::key_path;
use crate::{Files, Plan, TakeoverProgress, apply_changes};

impl Takeover {
    /// Sets the master up without starting it. Returns `None` if the owner cancels.
    pub(super) fn install(
        self,
        args: &TakeoverArgs,
        files: &Files,
        keys: &[Identity],
    ) -> anyhow::Result<Option<Config>> {
        let _lock = files.lock()?;
        if let Some(config) = restored_master(files, self.agent.as_ref(), None)? {
            ensure!(!args.new_keys, local_master(&config));
            return Ok(Some(config));
        }
        let Takeover {
            agent,
            snapshot,
            settings,
            agent_changes,
            required_bytes,
            new_keys,
            ..
        } = self;
        let contents = &snapshot.contents;
        let old = Plan::from_config(&snapshot.config, true);
        let request = Request {
            cluster: snapshot.cluster.clone(),
            node: files.node.clone(),
            is_master: true,
            taken_over: Some(settings.other),
            settings: settings.inherited,
            anchors: args.anchor.clone(),
            k3s_binary: settings.k3s_binary,
            // As an option, it also replaces the key in a config that an earlier master left here.
            snapshot_recipient: old.snapshot_recipient,
            needs_ipv6: false,
        };
        let mut new = NewNode::new(request, args.setup.clone())?;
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
        if let Some(NewKeys { identity, .. }) = &new_keys {
            new.files.overlay = key_path(&new.files, "overlay", &identity.public());
            new.files.k3s = Some(key_path(&new.files, "cluster", &identity.public()));
        }
        let cluster_key = new.files.add_k3s_key().to_owned();
        new.progress.takeover = Some(TakeoverProgress {
            snapshot_time: contents.metadata.created_at,
            dropped_settings: settings.dropped.into_iter().map(str::to_owned).collect(),
            agent_changes: agent_changes.clone(),
            new_identity: new_keys.as_ref().map(|keys| keys.identity.fingerprint()),
            local_node: agent.as_ref().map(|agent| agent.config.path.clone()),
        });
        if !new.choose()? {
            return Ok(None);
        }
        resources::check_disk(&new.plan.storage, required_bytes)?;
        new.check(async |_, _| Ok(()))?;

        let mut survivors = Survivors::default();
        if let Some(agent) = &agent
            && new_keys.is_none()
        {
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
        }
        if let Some(agent) = &agent
            && !agent_changes.is_empty()
        {
            reconfigure(agent, &agent_changes)?;
            new.progress
                .takeover
                .get_or_insert_default()
                .agent_changes
                .clear();
            new.save()?;
        }
        let [overlay, cluster] = match &new_keys {
            Some(_) => [
                OverlayKey::generate(&mut SystemRandom),
                ClusterKey::generate(&mut SystemRandom),
            ],
            None => [contents.overlay_key.clone(), contents.cluster_key.clone()],
        };
        if !new.files.has_key(&new.files.overlay) {
            new.files.write_key(&new.files.overlay, &overlay)?;
        }
        new.files.write_key(&cluster_key, &cluster)?;
        let config = read_config(&new.files)?;
        let file = snapshot.path();
        let backup = if let Some(new_keys) = new_keys {
            // A later run continues after the restore, so this comes before it.
            state::replace_fingerprint(&config, &new_keys.identity.fingerprint());
            new_keys.restore(&config, &file, snapshot.contents, keys, state::lock)?
        } else {
            let existing = restore::Existing::MoveAside;
            let restored = restore::restore_verified(
                &config,
                &file,
                snapshot.contents,
                keys,
                &survivors,
                existing,
                state::lock,
            )?;
            state::replace_fingerprint(&config, &restored.metadata.identity);
            restored.backup
        };
        if let Some(aside) = backup {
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
