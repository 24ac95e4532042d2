//! This node's role: its stored state, its owner's consent, the grant, and what it has observed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use hepto_base::StateFile;
use hepto_base::name::{ClusterName, NodeName};
use hepto_base::sync::lock;
use hepto_config::master_state::{self, Grant, MasterList, MasterState};
use hepto_config::{ClusterSecret, Config, FirewallMode, MIN_MASTER_MEMORY};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::{Role, cluster_reset, datastore_guard, etcd_members, ha};
use hepto_k3s_settings::role_args;
use hepto_k3s_settings::server_settings::ServerSettings;
use hepto_kube::ha::EtcdClient;
use hepto_mesh::identity::Identity;
use hepto_mesh::key_derivation::{AgentKey, ClusterKey};
use hepto_rpc::Request;
use hepto_service::{Context, MeshReport, View};

use crate::history::Trust;
use crate::plan;
use crate::reconcile::Reconciler;
use crate::survey::{Etcd, NodeState};

/// Shared by the service, its request handlers and its commands.
pub struct Local {
    pub cluster: ClusterName,
    pub name: NodeName,
    pub identity: Identity,
    pub directory: PathBuf,
    pub members: hepto_rpc::Members,
    /// The masters with which this process runs.
    pub running: Vec<NodeName>,
    /// What a master gives to new ones.
    pub own_grant: Option<Grant>,
    /// The effective `k3s.args`.
    pub k3s_args: Vec<String>,
    /// The last observed members.
    pub etcd: Mutex<Option<Etcd>>,
    pub reconciler: Mutex<Reconciler>,
    /// Why the node cannot record that it has left etcd.
    pub leave_error: Mutex<Option<Diagnostic>>,
    workload: Mutex<Workload>,
    /// Only a member needs one.
    etcd_client: OnceLock<EtcdClient>,
    /// Why the node does not follow the latest list.
    pub error: Mutex<Option<Diagnostic>>,
    /// Equal to the file.
    pub state: Mutex<MasterState>,
    /// The masters in the config file.
    configured: Vec<NodeName>,
    /// `k3s.args` in the config file.
    args: Vec<String>,
    recipient: Option<String>,
    agent_key: Option<AgentKey>,
    obstacle: Option<Diagnostic>,
}

/// What the last [`View`] had about k3s.
#[derive(Clone, Default)]
struct Workload {
    is_ready: bool,
    is_paused: bool,
    migration_failure: Option<Diagnostic>,
}

impl Local {
    pub fn new(context: &Context) -> Result<Local, Diagnostic> {
        let config = context.config;
        let table = hepto_config::read_table(&config.text_path)
            .map_err(|error| diagnostic!(E_TARGET_CONFIG::unreadable, error))?;
        let agent_key = config.k3s.as_ref().map(|k3s| match &k3s.secret {
            ClusterSecret::Master(key) => key.agent(&config.cluster.name),
            ClusterSecret::Agent(key) => key.clone(),
        });
        let stored = etcd_members::stored(&config.node_directory());
        Ok(Local {
            cluster: config.cluster.name.clone(),
            name: config.node.name.clone(),
            identity: context.identity.clone(),
            directory: config.node_directory(),
            members: context.requests.members().clone(),
            running: config.cluster.masters.iter().cloned().collect(),
            own_grant: grant_of(config),
            k3s_args: config.k3s.iter().flat_map(|k3s| k3s.args.clone()).collect(),
            etcd: Mutex::new(Etcd::describe(&stored, &[])),
            reconciler: Mutex::default(),
            leave_error: Mutex::default(),
            workload: Mutex::default(),
            etcd_client: OnceLock::new(),
            error: Mutex::default(),
            state: Mutex::new(MasterState::read(&config.node_directory())?),
            configured: master_state::configured_masters(&table),
            args: master_state::configured_args(&table),
            recipient: config.snapshot.recipient.as_ref().map(ToString::to_string),
            agent_key,
            obstacle: obstacle(config),
        })
    }

    pub fn observe(&self, view: &View) {
        *lock(&self.workload) = Workload {
            is_ready: view.is_k3s_ready,
            is_paused: view.is_paused,
            migration_failure: view.migration_failure.cloned(),
        };
    }

    /// Sends a request to another node.
    pub async fn call<R: Request>(
        &self,
        node: &str,
        request: &R,
    ) -> Result<R::Response, hepto_rpc::Error> {
        self.members.route(node)?.call(request).await
    }

    /// Call it on the services' runtime.
    pub fn etcd_client(&self) -> &EtcdClient {
        self.etcd_client
            .get_or_init(|| etcd_members::client(&self.directory))
    }

    /// Whether the node has etcd data, and has not left.
    pub fn has_etcd(&self) -> bool {
        ha::role(&self.directory, Role::Agent) == Role::Server
    }

    /// Returns why this master serves from SQLite, although there are several.
    pub fn migration_error(&self) -> Option<Diagnostic> {
        let cause = lock(&self.workload).migration_failure.clone()?;
        Some(plan::reverted_migration(&cause, &self.name, &self.running))
    }

    /// Changes the state, unless it cannot be stored.
    pub fn update<T>(&self, change: impl FnOnce(&mut MasterState) -> T) -> Result<T, Diagnostic> {
        let mut state = lock(&self.state);
        let mut changed = state.clone();
        let result = change(&mut changed);
        if changed != *state {
            let file = StateFile::new(self.directory.join(master_state::FILE));
            let saved = file.save(&changed);
            saved.map_err(|error| {
                diagnostic!(E_MASTERS_STATE::write, path = file.path().display(), error)
            })?;
            *state = changed;
        }
        Ok(result)
    }

    pub fn trust(&self, mesh: &MeshReport) -> Trust<'_> {
        let mut members = BTreeMap::new();
        for node in &mesh.facts.nodes {
            members.insert(node.name.clone(), hex::encode(node.identity));
        }
        let revocations = mesh.facts.log.iter().flat_map(|log| &log.revocations);
        let revoked = revocations.filter(|revocation| revocation.is_in_force);
        Trust {
            cluster: &self.cluster,
            own: &self.name,
            configured: &self.configured,
            members,
            revoked: revoked
                .map(|revocation| hex::encode(revocation.identity))
                .collect(),
        }
    }

    /// Returns the lists for peers: none while the config overrides them.
    pub fn lists(&self) -> Vec<MasterList> {
        let state = lock(&self.state);
        match state.current(&self.configured) {
            Some(_) => state.lists.clone(),
            None => Vec::new(),
        }
    }

    /// Returns the latest list, unless the config overrides it.
    pub fn current(&self) -> Option<MasterList> {
        lock(&self.state).current(&self.configured).cloned()
    }

    /// Returns the masters that the cluster should have.
    pub fn listed(&self) -> Vec<NodeName> {
        self.current()
            .map_or_else(|| self.configured.clone(), |list| list.names())
    }

    pub fn is_master(&self) -> bool {
        self.running.contains(&self.name)
    }

    pub fn needs_reload(&self) -> bool {
        let masters = lock(&self.state).effective(&self.name, &self.configured);
        masters.is_some_and(|masters| masters.iter().ne(&self.running))
    }

    pub fn report(&self) -> NodeState {
        let state = lock(&self.state).clone();
        let workload = lock(&self.workload).clone();
        let warnings = lock(&self.reconciler).problems(Instant::now());
        let has_etcd = self.has_etcd();
        let has_sqlite = ha::has_sqlite(&self.directory) && !has_etcd;
        let obstacle = if self.is_master() {
            ha::check_datastore(&self.directory, Role::Server, 3, true)
        } else {
            let leftover = || diagnostic!(E_MASTERS_CANDIDATE::datastore, node = self.name);
            self.obstacle.clone().or_else(|| has_sqlite.then(leftover))
        };
        let current = state.current(&self.configured);
        let listed = current.map_or_else(|| self.configured.clone(), MasterList::names);
        let mut former = state.superseded.concat();
        former.extend(state.lists.iter().flat_map(MasterList::names));
        former.retain(|name| !listed.contains(name));
        former.sort();
        former.dedup();
        NodeState {
            version: state.version(),
            listed,
            former,
            running: self.running.clone(),
            is_master: self.is_master(),
            is_ready: workload.is_ready,
            is_paused: workload.is_paused,
            has_been_ready: datastore_guard::has_been_ready(&self.directory),
            has_etcd,
            has_sqlite,
            is_removed: ha::is_removed(&self.directory),
            lacks_vote: etcd_members::lacks_vote(&self.directory, &self.name),
            is_resetting: cluster_reset::is_requested(&self.directory),
            etcd: if has_etcd {
                lock(&self.etcd).clone()
            } else {
                None
            },
            has_consent: state.has_consent,
            has_grant: state.grant.is_some(),
            takes_snapshots: self.recipient.is_some(),
            unshared_flags: role_args::unshared_server_flags(&self.args),
            obstacle,
            error: lock(&self.error).clone(),
            migration_error: self.migration_error(),
            warning: warnings.into_iter().next(),
        }
    }

    pub fn set_consent(&self, has_consent: bool) -> Result<(), Diagnostic> {
        if !has_consent && self.listed().contains(&self.name) {
            return Err(diagnostic!(E_MASTERS_CONSENT::in_use, node = self.name));
        }
        self.update(|state| state.has_consent = has_consent)
    }

    /// Stores a grant, if this node can run as a master with it.
    pub fn accept_grant(&self, grant: Grant) -> Result<(), Diagnostic> {
        let node = &self.name;
        if !lock(&self.state).has_consent {
            return Err(diagnostic!(E_MASTERS_CONSENT::missing, nodes = node));
        }
        if let Some(obstacle) = &self.obstacle {
            return Err(obstacle.clone());
        }
        let key = grant.cluster_key.parse::<ClusterKey>();
        if !key.is_ok_and(|key| Some(key.agent(&self.cluster)) == self.agent_key) {
            return Err(diagnostic!(E_MASTERS_CANDIDATE::key, node));
        }
        let settings = |args: &[String]| ServerSettings::configured(args, &[], &[]);
        if settings(&role_args::inherit(&self.args, &grant.server_args))
            != settings(&grant.server_args)
        {
            return Err(diagnostic!(
                E_MASTERS_CANDIDATE::setting,
                node,
                setting = "k3s.args"
            ));
        }
        if let (Some(own), Some(granted)) = (&self.recipient, &grant.snapshot_recipient)
            && own != granted
        {
            return Err(diagnostic!(
                E_MASTERS_CANDIDATE::setting,
                node,
                setting = "snapshot.recipient"
            ));
        }
        self.update(|state| state.grant = Some(grant))
    }

    /// Deletes the grant once the node has left etcd, or its owner has withdrawn the consent.
    pub fn discard_unused_grant(&self) -> Result<(), Diagnostic> {
        let is_unwanted = {
            let state = lock(&self.state);
            state.grant.is_some() && !state.has_consent
        };
        if is_unwanted && !self.is_master() && !self.has_etcd() {
            self.update(|state| state.grant = None)?;
        }
        Ok(())
    }
}

fn grant_of(config: &Config) -> Option<Grant> {
    let k3s = config.k3s.as_ref()?;
    let ClusterSecret::Master(key) = &k3s.secret else {
        return None;
    };
    Some(Grant {
        cluster_key: key.expose().to_owned(),
        former_keys: hepto_config::former_keys::read(&config.node_directory()).to_string(),
        server_args: role_args::shared(&k3s.args),
        snapshot_recipient: config.snapshot.recipient.as_ref().map(ToString::to_string),
        snapshot_interval: config.snapshot.every,
        snapshot_agents: config.snapshot.agents,
    })
}

/// Returns why this config does not allow a promotion.
fn obstacle(config: &Config) -> Option<Diagnostic> {
    let node = &config.node.name;
    if config.k3s.is_none() {
        Some(diagnostic!(E_MASTERS_CANDIDATE::no_k3s, node))
    } else if config.network.firewall == FirewallMode::None {
        Some(diagnostic!(E_MASTERS_CANDIDATE::no_firewall, node))
    } else if config
        .limits
        .memory
        .is_some_and(|bytes| bytes < MIN_MASTER_MEMORY)
    {
        Some(diagnostic!(E_MASTERS_CANDIDATE::memory, node))
    } else {
        None
    }
}
