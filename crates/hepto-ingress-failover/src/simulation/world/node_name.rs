//! The nodes' own names, which share the provider with the ingress names.

use hepto_ddns::{Action, Failure, OwnName, Settings, State};

use super::{Request, World};

impl World {
    /// Gives a node a `[ddns]` name.
    pub fn add_node_name(&mut self, node: usize, name: &str) {
        let settings = Settings {
            name: name.into(),
            ..self.settings().clone()
        };
        self.nodes[node].own_name =
            Some((name.into(), OwnName::new(&settings, |_| State::default())));
    }

    pub fn is_node_name_current(&self, node: usize) -> bool {
        self.nodes[node]
            .own_name
            .as_ref()
            .unwrap()
            .1
            .is_current(self.now)
    }

    pub(super) fn poll_node_name(&mut self, node: usize) {
        let Some((name, mut client)) = self.nodes[node].own_name.take() else {
            return;
        };
        let home = self.home(node);
        let at = self.now;
        let is_online = self.internet.homes[home].is_online;
        let usage = match &self.nodes[node].ingress {
            Some(ingress) => ingress.usage(at),
            None => self.nodes[node]
                .announced_zone
                .clone()
                .into_iter()
                .collect(),
        };
        match client.poll(&self.inputs(node).network, &usage, 1, at) {
            Some((index, Action::Lookup)) => {
                let record = self.zone.node_records.get(&name).cloned();
                client.updaters[index].on_lookup(is_online.then(|| record.unwrap_or_default()), at);
            }
            Some((index, Action::Update(update))) => {
                let request = Request {
                    at,
                    node,
                    names: name.clone(),
                };
                let result = if is_online {
                    self.zone.update(request, update, self.internet.ipv4(home))
                } else {
                    Err(Failure::Timeout)
                };
                client.updaters[index].on_update(update, result, at);
            }
            None => {}
        }
        self.nodes[node].own_name = Some((name, client));
    }
}
