//! The updaters of a node's own name, one for each scope.

use hepto_base::Timestamp;

use crate::address::Network;
use crate::settings::Settings;
use crate::shared_rate_limit::Usage;
use crate::updater::{Action, State, Updater};

/// The name in `[ddns]`. Ingress names have priority in a zone that it shares with them.
#[derive(Debug)]
pub struct OwnName {
    /// One for each of [`Settings::scopes`].
    pub updaters: Vec<Updater>,
}

impl OwnName {
    /// `state` returns the saved state of the updater with an index.
    pub fn new(settings: &Settings, state: impl Fn(usize) -> State) -> Self {
        let scopes = settings.scopes().into_iter().enumerate();
        let updater = |(index, scope)| Updater::new(settings, scope, state(index));
        OwnName {
            updaters: scopes.map(updater).collect(),
        }
    }

    /// Returns the action that is due, and the index of its updater. `ingress` is the usage by the
    /// ingress names, including idle ones.
    pub fn poll(
        &mut self,
        network: &Network,
        ingress: &[Usage],
        token_version: u64,
        now: Timestamp,
    ) -> Option<(usize, Action)> {
        // A delay that one family was given applies to the other too.
        let own = Usage {
            request_ages: Vec::new(),
            ..self.usage(now)
        };
        for updater in &mut self.updaters {
            updater.set_shared_usage(ingress.iter().chain([&own]), now);
            updater.yield_to(ingress);
            updater.set_inputs(network, token_version, now);
        }
        let mut updaters = self.updaters.iter_mut().enumerate();
        updaters.find_map(|(index, updater)| Some((index, updater.start_action(now)?)))
    }

    /// This name's use of the provider's rate limit.
    pub fn usage(&self, now: Timestamp) -> Usage {
        let mut usages = self.updaters.iter().map(|updater| updater.usage(now));
        let mut total = usages.next().unwrap_or_default();
        usages.for_each(|usage| total.merge(&usage));
        total
    }

    /// Whether DNS has every address that the node publishes.
    pub fn is_current(&self, now: Timestamp) -> bool {
        let updaters = self.updaters.iter();
        let mut active = updaters.filter(|updater| updater.has_address()).peekable();
        active.peek().is_some() && active.all(|updater| updater.is_current(now))
    }
}
