//! A master's checks of the sites: which ingress node requests which site, and when.
//!
//! A working site is requested through one node. A failing one is requested through all, which
//! distinguishes a site's failure from a node's.

mod causes;
pub mod protocol;
mod results;
pub(crate) mod targets;
pub(crate) mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_base::{Backoff, Seconds};

use self::protocol::{CheckSites, SiteRequest, SiteResults};
use self::results::{Observation, SiteState};
use self::targets::{IngressNode, Targets};
use self::verdicts::Verdicts;

/// A request to another home takes about 2 kB, so 40 sites stay within 0.5 GB a month.
const INTERVAL: Duration = Duration::from_secs(600);
const FAILING_INTERVAL: Backoff = Backoff::new(Duration::from_secs(25), INTERVAL);
/// Limits the pages that are transferred for a site whose pods keep changing.
const MIN_GET_INTERVAL: Duration = Duration::from_secs(3600);
/// For a node that is offline, has no working Traefik, or runs an earlier release.
const NODE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), INTERVAL);

/// The state of the calls to one ingress node.
#[derive(Default)]
struct Calls {
    is_in_flight: bool,
    /// Consecutive calls that have failed.
    failures: u32,
    retry_at: Option<Instant>,
}

/// The sites to check, and their latest results.
#[derive(Default)]
pub struct SiteChecks {
    /// The node that visitors use comes first.
    nodes: Vec<IngressNode>,
    nodes_revision: u64,
    /// By node.
    calls: BTreeMap<String, Calls>,
    /// By host.
    sites: BTreeMap<String, SiteState>,
}

impl SiteChecks {
    /// Takes the result of a scan, and returns the state of its sites.
    pub(crate) fn update(&mut self, targets: Targets, now: Instant) -> Verdicts {
        let has_node_changed = targets.nodes_revision != self.nodes_revision;
        self.nodes_revision = targets.nodes_revision;
        self.nodes = targets.nodes;
        let nodes = &self.nodes;
        self.calls
            .retain(|name, _| nodes.iter().any(|node| node.name == *name));
        let mut previous = std::mem::take(&mut self.sites);
        if nodes.is_empty() {
            return Verdicts::default();
        }
        for (host, target) in targets.sites {
            let mut site = previous
                .remove(&host)
                .unwrap_or_else(|| SiteState::new(target.clone(), now));
            if has_node_changed || site.target.request != target.request {
                site.changed_at = now;
            }
            site.target = target;
            self.sites.insert(host, site);
        }
        let entry_node = nodes.iter().find(|node| node.is_ready);
        Verdicts::new(&self.sites, entry_node.map(|node| &*node.name), now)
    }

    /// Returns the calls that are due, by node. Pass the end of each to [`Self::on_response`].
    pub fn requests(&mut self, now: Instant) -> Vec<(String, CheckSites)> {
        let mut requests = Vec::new();
        let mut is_first = true;
        for node in self.nodes.iter().filter(|node| node.is_ready) {
            let calls = self.calls.entry(node.name.clone()).or_default();
            if calls.retry_at.is_some_and(|time| now < time) {
                continue;
            }
            let sites = due_requests(&self.sites, &node.name, is_first, now);
            is_first = false;
            if !calls.is_in_flight && !sites.is_empty() {
                calls.is_in_flight = true;
                requests.push((node.name.clone(), CheckSites { sites }));
            }
        }
        requests
    }

    /// Takes a node's response; `None` if the call has failed.
    pub fn on_response(
        &mut self,
        node: &str,
        request: &CheckSites,
        response: Option<SiteResults>,
        now: Instant,
    ) {
        let Some(calls) = self.calls.get_mut(node) else {
            return;
        };
        calls.is_in_flight = false;
        let Some(results) = response else {
            calls.retry_at = Some(now + NODE_BACKOFF.delay(calls.failures));
            calls.failures = calls.failures.saturating_add(1);
            return;
        };
        *calls = Calls::default();
        let is_available = |name: &String| {
            let mut nodes = self.nodes.iter();
            nodes.any(|node| node.name == *name && node.is_ready)
                && self.calls.get(name).is_none_or(|calls| calls.failures == 0)
        };
        for (request, result) in request.sites.iter().zip(results) {
            let Some((site, result)) = self.sites.get_mut(&request.host).zip(result) else {
                continue;
            };
            // Nothing would replace their results.
            site.observations.retain(|name, _| is_available(name));
            site.record(node, request, result, now);
        }
    }
}

/// A site that a node is responsible for.
struct Schedule<'a> {
    site: &'a SiteState,
    is_failing: bool,
    last: Option<&'a Observation>,
    interval: Duration,
}

impl<'a> Schedule<'a> {
    fn new(site: &'a SiteState, node: &str, now: Instant) -> Schedule<'a> {
        if site.failing_since().is_none() {
            return Schedule {
                site,
                is_failing: false,
                last: site.latest(),
                interval: INTERVAL,
            };
        }
        let observations = site.observations.values();
        let since = observations.map(|observation| observation.since).max();
        Schedule {
            site,
            is_failing: true,
            last: site.observations.get(node),
            interval: FAILING_INTERVAL.delay_after(now.duration_since(since.unwrap_or(now))),
        }
    }

    fn has_changed(&self) -> bool {
        let revision = self.site.target.request.revision;
        self.last.is_none_or(|last| last.revision != revision)
    }

    fn is_older_than(&self, age: Duration, now: Instant) -> bool {
        self.last.is_some_and(|last| last.age(now) >= age)
    }

    fn request(&self, node: &str, now: Instant) -> SiteRequest {
        let target = &self.site.target;
        let is_local = target.nodes.iter().eq([node]);
        let last_get = self.site.last_get;
        let is_get_due = last_get.is_none_or(|time| now.duration_since(time) >= MIN_GET_INTERVAL);
        SiteRequest {
            get: self.is_failing || is_local || (self.has_changed() && is_get_due),
            max_age_s: Seconds::from(self.interval / 2),
            ..target.request.clone()
        }
    }
}

/// Returns the requests for one node, oldest result first, because the node may run out of time.
/// A site that is due takes along those that are half due, so that they stay in one call.
fn due_requests(
    sites: &BTreeMap<String, SiteState>,
    node: &str,
    is_first: bool,
    now: Instant,
) -> Vec<SiteRequest> {
    let schedules = sites.values().map(|site| Schedule::new(site, node, now));
    let mut schedules: Vec<_> = schedules
        .filter(|schedule| is_first || schedule.is_failing)
        .collect();
    let due_rounds: BTreeSet<bool> = schedules
        .iter()
        .filter(|schedule| schedule.is_older_than(schedule.interval, now))
        .map(|schedule| schedule.is_failing)
        .collect();
    schedules.retain(|schedule| {
        let is_in_round = due_rounds.contains(&schedule.is_failing)
            && schedule.is_older_than(schedule.interval / 2, now);
        is_in_round || schedule.has_changed()
    });
    schedules.sort_by_key(|schedule| schedule.last.map(|last| last.checked_at));
    let requests = schedules.iter().map(|schedule| schedule.request(node, now));
    requests.collect()
}
