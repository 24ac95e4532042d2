//! Decides which sites are down, and whether the site or an ingress node is at fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::causes::{self, Layer};
use super::protocol::SiteFailure;
use super::results::{MAX_AGE, Observation, SiteState};
use crate::names::abbreviate;

/// Without a second node's results, this many similar failures are one node's problem.
const MIN_SIMILAR_FAILURES: usize = 8;

/// The state of a site that has been requested.
pub struct Verdict {
    /// The ingress node whose result this is.
    pub node: String,
    pub is_down: bool,
    /// `None` also while a failure is unconfirmed, and if a node is at fault.
    pub problem: Option<Diagnostic>,
}

#[derive(Default)]
pub struct Verdicts {
    /// By host.
    pub sites: BTreeMap<String, Verdict>,
    /// Those of the ingress nodes.
    pub problems: Vec<Diagnostic>,
}

/// A site's failure through one node.
#[derive(Clone, Copy)]
struct Failed<'a> {
    host: &'a str,
    site: &'a SiteState,
    node: &'a str,
    observation: &'a Observation,
    failure: SiteFailure,
    /// If another node succeeds, only the time since then counts: the site may be recovering.
    since: Instant,
}

impl Failed<'_> {
    fn is_lasting(&self) -> bool {
        self.site.is_lasting(self.observation, self.since)
    }

    fn verdict(&self, problem: Option<Diagnostic>) -> Verdict {
        Verdict {
            node: self.node.into(),
            is_down: true,
            problem,
        }
    }

    fn site_problem(&self) -> Option<Diagnostic> {
        let target = &self.site.target;
        let problem = if self.is_lasting() {
            causes::site_down(target, self.failure)
        } else {
            causes::recently_down(target, self.failure)
        };
        self.observation.is_confirmed().then_some(problem)
    }
}

impl Verdicts {
    /// Visitors enter through `entry_node`.
    pub fn new(
        sites: &BTreeMap<String, SiteState>,
        entry_node: Option<&str>,
        now: Instant,
    ) -> Verdicts {
        let mut verdicts = Verdicts::default();
        let mut contradicted = BTreeMap::<&str, Vec<Failed>>::new();
        let mut seen_by_one_node = BTreeMap::<(&str, Layer), Vec<Failed>>::new();
        for (host, site) in sites {
            let mut failures = failures(host, site);
            let verdict = if let Some((node, success)) = success(site, now) {
                for failed in &mut failures {
                    failed.since = failed.since.max(success.since);
                    contradicted.entry(failed.node).or_default().push(*failed);
                }
                let mut failures = failures.iter();
                match failures.find(|failed| Some(failed.node) == entry_node) {
                    Some(failed) => failed.verdict(None),
                    None => Verdict {
                        node: node.clone(),
                        is_down: false,
                        problem: None,
                    },
                }
            } else if let Some(failed) = failures.first() {
                if let Some(layer) = Layer::of(&site.target, failed.failure)
                    && failures.len() == 1
                {
                    let similar = seen_by_one_node.entry((failed.node, layer)).or_default();
                    similar.push(*failed);
                }
                failed.verdict(failed.site_problem())
            } else {
                continue;
            };
            verdicts.sites.insert(host.clone(), verdict);
        }
        for (node, failures) in contradicted {
            verdicts.add_node_problem(node, &failures, true);
        }
        for ((node, _), failures) in seen_by_one_node {
            let backends = failures.iter().map(|failed| &failed.site.target.log);
            if failures.len() >= MIN_SIMILAR_FAILURES && backends.collect::<BTreeSet<_>>().len() > 1
            {
                for failed in &failures {
                    let host = failed.host.into();
                    verdicts.sites.insert(host, failed.verdict(None));
                }
                verdicts.add_node_problem(node, &failures, false);
            }
        }
        verdicts
    }

    fn add_node_problem(&mut self, node: &str, failures: &[Failed], others_work: bool) {
        let Some(example) = failures.iter().find(|failed| failed.is_lasting()) else {
            return;
        };
        let hosts: Vec<_> = failures.iter().map(|failed| failed.host).collect();
        let sites = abbreviate(&hosts);
        let cause = causes::describe(&example.site.target, example.failure);
        let fix = causes::node_fix(node, example.failure);
        self.problems.push(if others_work {
            diagnostic!(W_INGRESS_SITES::others_work, node, sites, cause, fix)
        } else {
            diagnostic!(W_INGRESS_SITES::many_fail, node, sites, cause, fix)
        });
    }
}

/// Returns the failures, the longest first.
fn failures<'a>(host: &'a str, site: &'a SiteState) -> Vec<Failed<'a>> {
    let failed = |(node, observation): (&'a String, &'a Observation)| {
        Some(Failed {
            host,
            site,
            node,
            observation,
            failure: observation.failure?,
            since: observation.since,
        })
    };
    let mut failures: Vec<_> = site.observations.iter().filter_map(failed).collect();
    failures.sort_by_key(|failed| failed.since);
    failures
}

/// Returns the latest success with its node, unless it is outdated or precedes a failure. A failure
/// never expires, because that would resolve its alert.
fn success(site: &SiteState, now: Instant) -> Option<(&String, &Observation)> {
    let observations = site.observations.iter();
    let successes = observations.filter(|(_, observation)| observation.failure.is_none());
    let (node, latest) = successes.max_by_key(|(_, observation)| observation.checked_at)?;
    let is_current = latest.age(now) < MAX_AGE && Some(latest.checked_at) >= site.failing_since();
    is_current.then_some((node, latest))
}
