//! The agent on this machine, through which a takeover queries the surviving nodes.

use std::fs;

use hepto_base::name::NodeName;
use hepto_base::parallel;
use hepto_config::paths::RunDirectory;
use hepto_config::{ClusterSecret, Config};
use hepto_control::node_selection;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::fetch::{self, Listing};
use hepto_master_snapshot::restore::PEER_STORE;
use hepto_mesh::core::KnownMaster;
use hepto_mesh::key_derivation::ClusterKey;
use hepto_net::Netns;
use hepto_rpc::Members;
use hepto_status::StatusClient;
use hepto_status::format::join;
use zeroize::Zeroizing;

/// A running node that is not a master, or that new keys turn into an agent.
pub struct Agent {
    pub run: RunDirectory,
    pub config: Config,
    /// The config as written.
    pub table: toml::Table,
    pub members: Members,
    pub network: Netns,
    /// The master whose snapshots are used.
    pub master: NodeName,
}

impl Agent {
    /// Connects to the node.
    pub fn open(run: RunDirectory) -> anyhow::Result<Agent> {
        let members = Members::default();
        members.set(&hepto_status::query_members(&run)?);
        let (config, mut table) = node_selection::running_config(&run)?;
        hepto_config::master_state::apply_to_table(&mut table);
        let network = node_selection::network_entry(&run)?;
        Ok(Agent {
            master: config.cluster.masters.first().clone(),
            run,
            config,
            table,
            members,
            network,
        })
    }

    pub fn master(&self) -> &NodeName {
        &self.master
    }

    /// Names the nodes that are known to reach the stolen master.
    pub fn warn_about_thief(&self, survey: &Survey, stolen: &NodeName) {
        let mut nodes = Vec::new();
        if *stolen == self.master {
            nodes.extend(&survey.witnesses);
        } else if self.members.peers().contains(stolen) && !survey.unreachable.contains(stolen) {
            nodes.push(&self.config.node.name);
        }
        if !nodes.is_empty() {
            eprintln!(
                "warning: {}",
                diagnostic!(W_NEW_KEYS_CONNECTED, nodes = join(nodes))
            );
        }
    }

    /// Whether the agent's key derives from `cluster_key`. Without k3s, it has no key to check.
    pub fn accepts_key(&self, cluster_key: &str) -> bool {
        self.config.k3s.iter().all(|k3s| match &k3s.secret {
            ClusterSecret::Master(own) => own.expose() == cluster_key,
            ClusterSecret::Agent(own) => (cluster_key.parse::<ClusterKey>())
                .is_ok_and(|key| key.agent(&self.config.cluster.name) == *own),
        })
    }

    pub fn peer_store(&self) -> Option<Zeroizing<Vec<u8>>> {
        let path = self.config.node_directory().join(PEER_STORE);
        fs::read(path).ok().map(Zeroizing::new)
    }

    pub fn known_master(&self) -> Option<KnownMaster> {
        KnownMaster::read(
            &self.peer_store()?,
            &self.config.cluster.name,
            self.master(),
        )
    }

    /// Queries all nodes except the master, this one first.
    pub fn survey(&self) -> anyhow::Result<Survey> {
        let members = self.members.clone();
        let master = self.master().clone();
        let mut nodes = vec![self.config.node.name.clone()];
        nodes.extend(members.peers().into_iter().filter(|node| *node != master));
        let mut survey = Survey::default();
        let responses = self.network.run(move || {
            parallel::map(&nodes, |node| {
                let route = members.route(node.as_str());
                (
                    node.clone(),
                    route.and_then(|route| fetch::list(route, &master)),
                )
            })
        })?;
        for (node, response) in responses {
            match response {
                Ok(listing) => survey.listings.push((node, listing)),
                Err(error) if error.is_unsupported() => survey.outdated.push(node),
                Err(_) => survey.unreachable.push(node),
            }
        }
        let witnesses = survey
            .listings
            .iter()
            .filter(|(_, listing)| listing.reaches_master);
        survey.witnesses = witnesses.map(|(node, _)| node.clone()).collect();
        // An agent of an earlier release reports only its session.
        let own = &self.config.node.name;
        let peers = node_selection::connect(&self.run)?.peers()?;
        let has_session = peers
            .iter()
            .any(|peer| peer.name == self.master().as_str() && peer.session);
        if survey.outdated.contains(own) && has_session {
            survey.witnesses.push(own.clone());
        }
        let others = survey.outdated.iter().filter(|node| *node != own);
        survey.unreachable.extend(others.cloned());
        Ok(survey)
    }
}

/// The responses of the surviving nodes.
#[derive(Default)]
pub struct Survey {
    pub listings: Vec<(NodeName, Listing)>,
    /// The nodes that are online, but do not support the request.
    pub outdated: Vec<NodeName>,
    /// The nodes whose view of the master is unknown.
    unreachable: Vec<NodeName>,
    /// The nodes that reach the master.
    witnesses: Vec<NodeName>,
}

impl Survey {
    /// Returns the reason not to replace the master now.
    pub fn obstacle(&self, master: &NodeName, force: bool) -> Option<Diagnostic> {
        if !self.witnesses.is_empty() {
            return Some(diagnostic!(
                E_TAKEOVER_ALIVE::peers,
                master,
                nodes = join(&self.witnesses)
            ));
        }
        if force || self.unreachable.is_empty() {
            return None;
        }
        Some(diagnostic!(
            E_TAKEOVER_UNREACHABLE,
            nodes = join(&self.unreachable)
        ))
    }
}
