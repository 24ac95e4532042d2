//! The records of the names, and their updaters from `hepto-ddns`, which obey the provider's
//! limits.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Failure, Families, Network, Receipt, Record, Settings, State};
use hepto_ddns::{Update, Updater, Usage};

/// Below the TTL, so that a change is seen soon after the resolver's cache expires.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// Age from which a lookup is too old to base an update on.
const MAX_LOOKUP_AGE: Duration = Duration::from_secs(30);

/// The result of resolving a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// The public record, which is empty if the name does not exist.
    Found(Record),
    /// `/etc/hosts` or split-horizon DNS hides the public record.
    Hidden,
    /// The resolver is unreachable.
    Failed,
}

#[derive(Debug)]
pub(crate) struct Name {
    pub name: String,
    /// The last public record that was found.
    pub record: Option<Record>,
    /// Since when the record has been empty, or has had an address of no known ingress node.
    pub mismatch_since: Option<Timestamp>,
    /// When the provider first accepted an update during that time. Later ones do not count, or
    /// periodic probes would hide a lasting failure.
    pub first_update_at: Option<Timestamp>,
}

/// An updater, and the index of its name.
#[derive(Debug)]
pub(crate) struct Slot {
    pub name: usize,
    pub settings: Settings,
    pub updater: Updater,
}

impl Slot {
    /// Names with the same value share a request. One that was refused is retried alone.
    fn batch_zone(&self) -> Option<&str> {
        let is_refused = self
            .updater
            .failure()
            .is_some_and(Failure::may_concern_a_name);
        if is_refused {
            None
        } else {
            self.updater.zone()
        }
    }
}

#[derive(Debug)]
pub(crate) struct Names {
    pub names: Vec<Name>,
    /// Those of the first name come first. Empty without a provider.
    pub slots: Vec<Slot>,
    token_version: u64,
    /// The slots that the running update covers, in order.
    updating: Vec<usize>,
    /// `None` while a lookup is running.
    next_lookup_at: Option<Timestamp>,
    /// When the resolver last responded; `None` if the last lookup failed.
    resolved_at: Option<Timestamp>,
}

impl Names {
    /// `states` are those that [`Names::states`] returned for the same settings.
    pub fn new(
        names: &[String],
        provider: Option<&Settings>,
        token_version: u64,
        states: Vec<State>,
    ) -> Self {
        let mut states = states.into_iter();
        let mut slots = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let Some(mut settings) = provider.cloned() else {
                break;
            };
            settings.name.clone_from(name);
            slots.extend(settings.scopes().into_iter().map(|scope| Slot {
                name: index,
                updater: Updater::new(&settings, scope, states.next().unwrap_or_default()),
                settings: settings.clone(),
            }));
        }
        let name = |name: &String| Name {
            name: name.clone(),
            record: None,
            mismatch_since: None,
            first_update_at: None,
        };
        Names {
            names: names.iter().map(name).collect(),
            slots,
            token_version,
            updating: Vec::new(),
            next_lookup_at: Some(Timestamp::EPOCH),
            resolved_at: None,
        }
    }

    pub fn states(&self) -> Vec<State> {
        let states = self.slots.iter().map(|slot| slot.updater.state());
        states.cloned().collect()
    }

    /// The families that are selected, and that the provider can update.
    pub fn families(&self) -> Families {
        Families {
            ipv4: self.slots.iter().any(|slot| slot.updater.families().ipv4),
            ipv6: self.slots.iter().any(|slot| slot.updater.families().ipv6),
        }
    }

    /// Whether to resolve all names now.
    pub fn start_lookup(&mut self, now: Timestamp) -> bool {
        !self.names.is_empty() && self.next_lookup_at.take_if(|at| now >= *at).is_some()
    }

    pub fn on_lookup(&mut self, lookups: Vec<Lookup>, now: Timestamp) {
        self.next_lookup_at = Some(now + LOOKUP_INTERVAL);
        self.resolved_at = lookups
            .iter()
            .any(|lookup| *lookup != Lookup::Failed)
            .then_some(now);
        for (name, lookup) in self.names.iter_mut().zip(lookups) {
            match lookup {
                Lookup::Found(record) => name.record = Some(record),
                Lookup::Hidden => name.record = None,
                Lookup::Failed => {}
            }
        }
    }

    /// Whether the records are recent. After an outage, another node may have taken over.
    pub fn is_resolved(&self, now: Timestamp) -> bool {
        self.resolved_at.is_some_and(|at| now < at + MAX_LOOKUP_AGE)
    }

    pub fn track_mismatches(&mut self, is_known: impl Fn(IpAddr) -> bool, now: Timestamp) {
        for name in &mut self.names {
            let differs = |record: &Record| record.is_empty() || !record.addresses().all(&is_known);
            let since = name.mismatch_since.unwrap_or(now);
            name.mismatch_since = name.record.as_ref().is_some_and(differs).then_some(since);
            if name.mismatch_since.is_none() {
                name.first_update_at = None;
            }
        }
    }

    /// Makes an update due for each name, unless its record has only the addresses in `own`.
    pub fn invalidate_except(&mut self, own: &[IpAddr]) {
        let is_own = |record: &Record| {
            !record.is_empty() && record.addresses().all(|address| own.contains(&address))
        };
        for slot in &mut self.slots {
            let record = &self.names[slot.name].record;
            if !record.as_ref().is_some_and(is_own) {
                slot.updater.invalidate(record.clone());
                // Caches keep the old record, however long it has been wrong already.
                self.names[slot.name].mismatch_since = None;
                self.names[slot.name].first_update_at = None;
            }
        }
    }

    /// Passes the network to the updaters. If `may_update`, returns a due update, its first slot,
    /// and settings with all the names that it covers.
    pub fn poll(
        &mut self,
        network: &Network,
        may_update: bool,
        may_poll_address: bool,
        now: Timestamp,
    ) -> Option<(usize, Settings, Update)> {
        for slot in &mut self.slots {
            slot.updater.set_address_polling(may_poll_address);
            slot.updater.set_inputs(network, self.token_version, now);
        }
        let is_ready = self.updating.is_empty() && self.is_resolved(now);
        if !may_update || !is_ready || now < self.throttled_until() {
            return None;
        }
        for slot in &mut self.slots {
            slot.updater
                .on_lookup(self.names[slot.name].record.clone(), now);
        }
        let mut slots = self.slots.iter_mut().enumerate();
        let (due, update) =
            slots.find_map(|(index, slot)| Some((index, slot.updater.start_update(now)?)))?;
        let zone = self.slots[due].batch_zone().map(str::to_owned);
        let mut names = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let is_in_batch = zone.is_some() && slot.batch_zone() == zone.as_deref();
            if index == due || (is_in_batch && slot.updater.join_update(update, now)) {
                self.updating.push(index);
                names.push(slot.settings.name.clone());
            }
        }
        let settings = Settings {
            name: names.join(","),
            ..self.slots[due].settings.clone()
        };
        Some((self.updating[0], settings, update))
    }

    /// Takes the result of the running update.
    pub fn on_update(&mut self, update: Update, result: &Result<Receipt, Failure>, now: Timestamp) {
        let batch = std::mem::take(&mut self.updating);
        // One bad name fails a whole request, and so do names of several zones.
        let may_blame_a_name = result.as_ref().is_err_and(Failure::may_concern_a_name);
        let is_split = may_blame_a_name && self.split(&batch);
        for index in batch {
            let Slot { name, updater, .. } = &mut self.slots[index];
            if result.is_ok() {
                self.names[*name].first_update_at.get_or_insert(now);
            }
            if is_split {
                updater.discard_attempt();
            } else {
                updater.on_update(update, result.clone(), now);
            }
        }
    }

    /// Narrows the presumed zones of a batch until they differ. Returns whether they do.
    fn split(&mut self, batch: &[usize]) -> bool {
        let mut has_narrowed = batch.len() > 1;
        while std::mem::take(&mut has_narrowed) {
            for index in batch {
                has_narrowed |= self.slots[*index].updater.narrow_zone();
            }
            let zone = |index: &usize| self.slots[*index].updater.zone();
            if batch.iter().any(|index| zone(index) != zone(&batch[0])) {
                return true;
            }
        }
        false
    }

    /// A demanded delay applies to all names. A rejection does not: OVH has credentials per name.
    fn throttled_until(&self) -> Timestamp {
        let times = self.slots.iter().map(|slot| slot.updater.throttled_until());
        times.max().unwrap_or_default()
    }

    /// The use of each rate limit, starting with that of the first name.
    pub fn usage(&self, now: Timestamp) -> Vec<Usage> {
        let mut usages: Vec<Usage> = Vec::new();
        for slot in &self.slots {
            let mut usage = slot.updater.usage(now);
            usage.retry_after = self.throttled_until().duration_since(now).into();
            // The names of a zone are in the same requests.
            if usages.iter().all(|other| other.bucket != usage.bucket) {
                usages.push(usage);
            }
        }
        usages
    }

    /// This node's use of the first name's zone, if the limit is per zone.
    pub fn zone_usage(&self, node_name: Option<&Usage>, now: Timestamp) -> Option<Usage> {
        let first = &self.slots.first()?.updater;
        first.zone()?;
        let mut usage = self.usage(now).into_iter().next()?;
        if let Some(other) = node_name.filter(|other| first.shares_limit(other)) {
            usage.merge(other);
        }
        Some(usage)
    }

    /// Takes the usage of the provider's other clients.
    pub fn set_shared_usage(&mut self, others: &[Usage], now: Timestamp) {
        for slot in &mut self.slots {
            slot.updater.set_shared_usage(others, now);
        }
    }

    /// The updater of the first name's preferred family.
    fn primary(&self) -> Option<&Updater> {
        let mut updaters = self.slots.iter().map(|slot| &slot.updater);
        updaters.find(|updater| updater.has_address())
    }

    /// The time from which the provider's limits permit an update of the first name; `None` if
    /// there is nothing to publish.
    pub fn blocked_until(&self) -> Option<Timestamp> {
        Some(self.primary()?.blocked_until().max(self.throttled_until()))
    }

    /// Whether the last update of the first name failed.
    pub fn has_failed(&self) -> bool {
        self.primary()
            .is_some_and(|updater| updater.failure().is_some())
    }
}
