//! Reads and publishes the administrator list, from a master.

use crate::Authority;
use crate::list::{Entry, GrantId, List, Record};
use crate::requests::Exchange;
use hepto_base::name::NodeName;
use hepto_base::parallel;
use hepto_config::Config;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_diagnostic::diagnostic;
use hepto_rpc::Members;
use hepto_status::format::join;
use hepto_status::{PeerStatus, StatusClient};

use crate::authority::of_master;

pub struct Session {
    pub run: RunDirectory,
    pub config: Config,
    pub authority: Authority,
    pub peers: Vec<PeerStatus>,
    pub members: Members,
    /// Merged from all nodes that responded.
    pub list: List,
    /// The nodes that are online, but do not keep the list.
    pub unsupported: Vec<NodeName>,
    /// The nodes that stored the last exchange.
    stored_on: Vec<NodeName>,
}

impl Session {
    pub fn open(target: &Target) -> anyhow::Result<Session> {
        let mut session = Session::open_local(target)?;
        session.exchange(None)?;
        Ok(session)
    }

    /// Reads only this master's list, so that no unresponsive node delays a removal.
    pub fn open_local(target: &Target) -> anyhow::Result<Session> {
        let run = node_selection::resolve_master(target)?;
        let members = Members::default();
        members.set(&hepto_status::query_members(&run)?);
        let (config, _) = node_selection::running_config(&run)?;
        let mut session = Session {
            authority: of_master(&config)
                .ok_or_else(|| diagnostic!(E_ADMIN_COMMAND::agent, node = run.node))?,
            peers: Vec::new(),
            run,
            config,
            members,
            list: List::default(),
            unsupported: Vec::new(),
            stored_on: Vec::new(),
        };
        session.exchange(None)?;
        session.peers = node_selection::connect(&session.run)?.peers()?;
        Ok(session)
    }

    pub fn insert(&mut self, record: &Record) {
        self.list
            .merge(vec![Entry::new(record, &self.authority)], None);
    }

    /// Sends the list to all nodes, and names those that have not stored it.
    pub fn publish(&mut self, issued: Option<GrantId>) -> anyhow::Result<()> {
        self.exchange(issued)?;
        let mut pending = self.members.peers();
        pending.retain(|node| !self.stored_on.contains(node));
        if !pending.is_empty() {
            eprintln!(
                "warning: {}",
                diagnostic!(W_ADMIN_PENDING, nodes = join(pending))
            );
        }
        Ok(())
    }

    /// Whether a quorum of masters stored the last exchange.
    pub fn has_quorum(&self) -> bool {
        let masters = &self.config.cluster.masters;
        let count = masters
            .iter()
            .filter(|master| self.stored_on.contains(master))
            .count();
        count > masters.iter().count() / 2
    }

    fn exchange(&mut self, issued: Option<GrantId>) -> anyhow::Result<()> {
        let own = &self.config.node.name;
        let entries = self.list.entries();
        let live = self.peers.iter().filter(|peer| peer.session);
        let mut nodes: Vec<NodeName> = live.filter_map(|peer| peer.name.parse().ok()).collect();
        nodes.push(own.clone());
        let members = self.members.clone();
        let request = Exchange { entries, issued };
        let call = move |node: &NodeName| {
            (
                node.clone(),
                members
                    .route(node)
                    .and_then(|route| route.call_blocking(&request)),
            )
        };
        self.stored_on.clear();
        for (node, result) in
            node_selection::network_entry(&self.run)?.run(move || parallel::map(&nodes, call))?
        {
            match result {
                Ok(response) => {
                    self.list.merge(response.entries, Some(&self.authority));
                    if response.is_stored {
                        self.stored_on.push(node);
                    }
                }
                Err(error) if node == *own => {
                    anyhow::bail!(diagnostic!(E_ADMIN_COMMAND::service, node, error))
                }
                Err(error) if error.is_unsupported() => {
                    self.unsupported.push(node);
                }
                Err(_) => {}
            }
        }
        Ok(())
    }
}
