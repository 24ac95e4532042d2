//! `master takeover --new-keys`: replaces a stolen master with one that shares no key with it.
//!
//! The first run creates the master, and prints a command for each other owner. A later run finds
//! that master, and recovers the applications once those nodes, which have the backups, are back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use hepto_base::name::NodeName;
use hepto_base::{atomic_file, table};
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::{SystemRandom, quote};
use hepto_config::{ClusterSecret, Config, master_state};
use hepto_control::state;
use hepto_control::terminal::print;
use hepto_diagnostic::{Exit, diagnostic};
use hepto_master_snapshot::restore::{NewKeys, PEER_STORE};
use hepto_membership::join_token::base62;
use hepto_membership::operator;
use hepto_mesh::core::Saved;
use hepto_mesh::identity::{self, Identity};
use hepto_mesh::sealed_keys::Keys;
use hepto_mesh::trust_token::TrustToken;
use hepto_status::format::{join, rfc3339};
use hepto_volume_pull::Rebuild;

use super::{Takeover, TakeoverArgs, pulled, start};
use crate::cli::trust;
use crate::local_nodes::known_configs;
use crate::systemd::CONFIG_DIR;
use crate::takeover::objects;
use crate::takeover::settings::texts;
use crate::takeover::survivor::Survivor;
use crate::{Files, Progress, TakeoverProgress};

/// A node that is not in the snapshot.
#[derive(Debug, Clone)]
pub struct AddedNode {
    name: NodeName,
    wireguard: [u8; 32],
}

pub(super) fn parse_added_node(text: &str) -> anyhow::Result<AddedNode> {
    let (name, key) = text.split_once('=').context("expected NAME=KEY")?;
    let wireguard = base62::decode(key)
        .try_into()
        .ok()
        .context("the key is incomplete")?;
    Ok(AddedNode {
        name: name.parse()?,
        wireguard,
    })
}

/// Returns the key in `cluster.operator` if there is one, and otherwise the master's identity.
fn signer(
    operator: Option<[u8; 20]>,
    master: &Identity,
    keys: &[hepto_age::Identity],
    args: &TakeoverArgs,
) -> anyhow::Result<Identity> {
    let Some(digest) = operator else {
        return Ok(master.clone());
    };
    let found = keys
        .iter()
        .map(operator::key::identity)
        .find(|key| identity::digest(&key.public()) == digest);
    Ok(found.ok_or_else(|| diagnostic!(E_NEW_KEYS_OPERATOR, path = args.identity.display()))?)
}

impl Takeover {
    /// Generates the master's identity and its membership, in memory. After a rebuild, it is alone.
    pub(super) fn plan_new_keys(
        &mut self,
        files: &Files,
        keys: &[hepto_age::Identity],
        args: &TakeoverArgs,
        is_rebuild: bool,
    ) -> anyhow::Result<()> {
        let mut masters = master_state::configured_masters(&self.snapshot.config);
        // During a handover, the config in a snapshot names only its own node.
        for name in self
            .agent
            .iter()
            .flat_map(|agent| agent.config.cluster.masters.iter())
        {
            if !masters.contains(name) {
                masters.push(name.clone());
            }
        }
        ensure!(
            masters.contains(&files.node)
                && (masters.len() == 1 || args.stolen.is_some() || is_rebuild)
                && self
                    .agent
                    .iter()
                    .all(|agent| agent.config.node.name != files.node),
            diagnostic!(E_NEW_KEYS_STOLEN, masters = join(&masters)).with_exit(Exit::Usage)
        );
        let inherited = &mut self.settings.inherited;
        inherited.remove("cluster.masters");
        inherited.set("cluster.master", files.node.as_str());
        let operator = inherited
            .get("cluster.operator")
            .and_then(|value| identity::parse_fingerprint(value.as_str()?));

        let decode = |bytes: &[u8]| Saved::decode(bytes, &files.cluster).unwrap_or_default();
        let local = self
            .agent
            .as_ref()
            .and_then(|agent| agent.peer_store())
            .unwrap_or_default();
        let mut peer_store = Saved::for_new_master(
            &decode(&self.snapshot.contents.peer_store),
            &decode(&local),
            &files.node,
        );
        if is_rebuild {
            peer_store.members.clear();
        }
        let identity = Identity::generate(&mut SystemRandom);
        peer_store.lock(
            &files.cluster,
            &files.node,
            identity.public(),
            &signer(operator, &identity, keys, args)?,
        );
        self.new_keys = Some(NewKeys {
            identity,
            peer_store,
        });
        Ok(())
    }
}

/// Returns the steps that `--new-keys` adds to the plan.
pub(super) fn describe(new: &NewKeys, local: Option<&str>) -> String {
    let mut text = "  - Make it the only master, replace all keys, certificates and tokens, and lock the cluster.\n    \
        That time must be before the theft; if not, choose another snapshot.\n".to_owned();
    if let Some(node) = local {
        text += &format!("  - Restart {node} and its pods, as an agent with the new keys.\n");
    }
    let names = new
        .peer_store
        .members
        .iter()
        .map(|member| member.record.name().as_str());
    let others: Vec<_> = names.filter(|name| Some(*name) != local).collect();
    if !others.is_empty() {
        text += &format!(
            "  - Print a command for the owner of each other node: {}.\n",
            join(others)
        );
    }
    text
}

fn progress(config: &Path) -> TakeoverProgress {
    Progress::read(config)
        .and_then(|progress| progress.takeover)
        .unwrap_or_default()
}

/// Returns the only master that an earlier run has created here, of `cluster` if that is known.
pub(super) fn find_master(args: &TakeoverArgs, cluster: Option<&str>) -> Option<Config> {
    let mut paths = known_configs(&args.setup.out);
    paths.extend(args.agent.config.clone());
    let beside = paths
        .iter()
        .flat_map(|path| known_configs(atomic_file::folder(path)));
    let paths: BTreeSet<_> = beside
        .filter_map(|path| std::path::absolute(path).ok())
        .collect();
    let mut masters = paths.iter().filter_map(|path| {
        let expected = progress(path).new_identity?;
        let (config, _) = hepto_config::read_from_copy(path, path).ok()?;
        let directory = config.node_directory();
        let is_current = Identity::load(&directory.join("identity"))
            .ok()??
            .fingerprint()
            == expected
            && cluster.is_none_or(|name| name == config.cluster.name.as_str())
            && args.stolen.iter().all(|name| *name == config.node.name)
            && config.is_master()
            && !directory.join(state::MOVED_MARKER).exists();
        is_current.then_some(config)
    });
    let master = masters.next()?;
    masters
        .all(|other| other.cluster.name == master.cluster.name)
        .then_some(master)
}

/// Starts the master and the node beside it, and prints the other owners' commands. Recovers the
/// applications if no owner is missing.
pub(super) fn finish(
    config: &Config,
    args: &TakeoverArgs,
    keys: &[hepto_age::Identity],
    rebuild: Option<&Rebuild>,
) -> anyhow::Result<ExitCode> {
    let cluster = &config.cluster.name;
    let run = RunDirectory::new(cluster.as_str(), config.node.name.as_str());
    let directory = config.node_directory();
    let identity =
        Identity::load(&directory.join("identity"))?.context("the master has no identity")?;
    let signer = signer(config.cluster.operator, &identity, keys, args)?;
    let token = token(config, &identity)?;
    let store = Saved::decode(&fs::read(directory.join(PEER_STORE))?, cluster)?;
    let records = store.members.iter().map(|member| member.record.content());
    let mut pending: BTreeMap<_, _> = records
        .map(|record| (record.name.to_string(), record.wireguard))
        .collect();
    pending.extend(
        args.add_node
            .iter()
            .map(|node| (node.name.to_string(), node.wireguard)),
    );

    // First, because the stolen master can run pods on this machine until then.
    if let Some(path) = progress(&config.path)
        .local_node
        .filter(|path| path.exists())
    {
        pending.remove(&trust::switch(&Survivor::open(&path)?, &token)?.node);
    }
    if let Some(rebuild) = rebuild
        && !run.path.exists()
    {
        pulled::import(rebuild, config)?;
        hepto_volume_io::expire_keys(config)?;
    }
    let warning = start::start(config)?;
    eprintln!("Waiting for Kubernetes.");
    let secrets = objects::renew(config, &run)?;
    for name in trust::connected_peers(&run) {
        pending.remove(&name);
    }

    let mut text = checklist(secrets, config);
    if !pending.is_empty() {
        text += &format!(
            "\nSend each owner whom you know the command for their node. They run it as root, with this release or a later one.\n\
             Tell them by phone that the new master's identity is {}.\n",
            identity.fingerprint()
        );
    }
    for (node, wireguard) in &pending {
        let sealed = token.seal(cluster, wireguard, &signer, &mut SystemRandom);
        let sealed =
            base62::encode(&sealed.with_context(|| format!("the key of {node} is invalid"))?);
        text += &format!("\n{node}:\n  hepto-node master trust {cluster}.{node}.{sealed}\n");
        if store
            .members
            .iter()
            .all(|member| member.record.name().as_str() != node)
        {
            text +=
                &format!("  While it runs, admit the node here: hepto-node node accept {node}\n");
        }
    }
    print(text.as_bytes())?;
    if pending.is_empty() || args.force {
        return start::start_and_recover(config, args.force, rebuild);
    }
    if let Some(warning) = warning {
        eprintln!("\nwarning: {warning}");
    }
    let next = format!(
        "\nWhen they are done, recover the stolen machine's applications. Add --force to go on without a node:\n  {}\n",
        next_command(config, args)
    );
    print(next.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn token(config: &Config, identity: &Identity) -> anyhow::Result<TrustToken> {
    let Some(ClusterSecret::Master(key)) = config.k3s.as_ref().map(|k3s| &k3s.secret) else {
        bail!(diagnostic!(E_RESTORE_ROLE, path = config.path.display()));
    };
    let table = hepto_config::read_table(&config.path)?;
    Ok(TrustToken {
        keys: Keys {
            overlay: config.cluster.overlay_key.clone(),
            agent: Some(key.agent(&config.cluster.name)),
        },
        master: config.node.name.clone(),
        identity: identity.public(),
        anchors: texts(&table, "cluster.anchors")
            .map(str::to_owned)
            .collect(),
    })
}

fn next_command(config: &Config, args: &TakeoverArgs) -> String {
    let mut command = format!(
        "hepto-node master takeover --new-keys --identity {}",
        quote(&args.identity)
    );
    let folder = atomic_file::folder(&config.path);
    if folder != Path::new(CONFIG_DIR) {
        command += &format!(" --out {}", quote(folder));
    }
    command
}

fn checklist(secrets: Vec<[String; 3]>, config: &Config) -> String {
    let time = rfc3339(progress(&config.path).snapshot_time);
    let mut text =
        format!("\nThe thief knows every Secret, including any that was created after {time}.\n");
    if !secrets.is_empty() {
        text += &format!("\n{}", table(&["Secret", "keys", "what to do"], secrets));
    }
    text + "\nAlso, where they apply:\n  \
        - Revoke the DNS tokens at their providers, check the records, and set a new one: hepto-node ingress enable --token-file -\n  \
        - Revoke and replace the notification URLs: hepto-node notify list\n  \
        - Change the credentials in volumes, Helm values, k3s.args and registries.yaml, and remove the machine's SSH keys.\n  \
        - Add the administrators again, and pull an offline copy into a new directory: hepto-node admin add NAME\n  \
        - Put the new keys, master and anchors into the Ansible inventory before its next run.\n"
}
