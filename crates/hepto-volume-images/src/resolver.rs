//! Resolves the names of images during one scan. Each request makes a node run `ctr`, which takes
//! a third of a CPU-second, so one request covers all of its applications.

use std::collections::{BTreeMap, BTreeSet};

use hepto_rpc::Members;
use hepto_volume::client;

use crate::inventory::Inventory;
use crate::requests::{Resolution, ResolveImages};

/// That many of the longest names fit into a request.
const MAX_NAMES: usize = 150;

/// Remembers each node's last response, which is newer than the inventories.
pub struct Resolver<'a> {
    /// By namespace.
    pub inventories: &'a BTreeMap<String, Inventory>,
    lookups: BTreeMap<String, Lookup>,
}

struct Lookup {
    names: BTreeSet<String>,
    response: Option<Resolution>,
}

impl<'a> Resolver<'a> {
    pub fn new(inventories: &'a BTreeMap<String, Inventory>) -> Resolver<'a> {
        Resolver {
            inventories,
            lookups: BTreeMap::new(),
        }
    }

    /// Returns `None` if the node does not respond. The response may have further names.
    pub async fn resolve(
        &mut self,
        members: &Members,
        node: &str,
        wanted: &[String],
    ) -> Option<Resolution> {
        if let Some(lookup) = self.lookups.get(node)
            && wanted.iter().all(|name| lookup.names.contains(name))
        {
            return lookup.response.clone();
        }
        let mut names: BTreeSet<String> = wanted.iter().cloned().collect();
        for inventory in self.inventories.values() {
            if inventory
                .containers
                .iter()
                .any(|container| container.node == node)
            {
                let room = MAX_NAMES.saturating_sub(names.len());
                names.extend(inventory.images.keys().take(room).cloned());
            }
        }
        let request = ResolveImages(names.iter().cloned().collect());
        let response = client::call(members, node, &request).await.ok();
        let lookup = Lookup {
            names,
            response: response.clone(),
        };
        self.lookups.insert(node.into(), lookup);
        response
    }
}
