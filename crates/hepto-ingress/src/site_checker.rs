//! Serves the masters' calls to check sites. It keeps the last results, so that a site gets one
//! request however many masters there are.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hepto_base::sync::lock;
use hepto_cluster_status::{
    CheckSites, SITE_REQUEST_TIMEOUT, SiteRequest, SiteResult, SiteResults,
};
use hepto_ingress_failover::CheckResult;
use hepto_rpc::{Reason, Rejection};

use crate::check_client;
use crate::model::setup::Setup;
use crate::site_client::{Controller, Outcome, SiteClient};

/// More would overload a small machine that runs all sites.
const CONCURRENT_REQUESTS: usize = 8;
/// No request starts later, so that the call ends within its timeout.
const START_TIMEOUT: Duration = Duration::from_secs(45);
/// Exceeds the masters' interval.
const RESULT_RETENTION: Duration = Duration::from_secs(1800);

/// The setup, and the overlay address on which the controller listens.
pub type Local = Option<(Arc<Setup>, IpAddr)>;

/// The checker of an ingress node.
#[derive(Default)]
pub struct SiteChecker {
    /// `None` until the node has the cluster's setup.
    pub local: Mutex<Local>,
    /// Locked during a call.
    results: Mutex<Results>,
}

impl SiteChecker {
    pub fn serve(requests: &hepto_rpc::Service) -> Arc<SiteChecker> {
        let checker = Arc::new(SiteChecker::default());
        let server = checker.clone();
        requests.handle(move |_, request: CheckSites| server.check(&request.sites));
        checker
    }

    fn check(&self, sites: &[SiteRequest]) -> Result<SiteResults, Rejection> {
        let deadline = Instant::now() + START_TIMEOUT;
        let local = lock(&self.local).clone();
        let (setup, address) = local.ok_or(Reason::Failed.with("ingress is not enabled"))?;
        let settings = &setup.settings;
        let controller = Controller {
            http: SocketAddr::new(address, 80),
            https: SocketAddr::new(address, 443),
        };
        let client = SiteClient::new(controller, settings, SITE_REQUEST_TIMEOUT.duration())
            .map_err(|error| Reason::Failed.with(error.message()))?;
        let round = Round {
            check_site: &|site| client.check(site),
            is_controller_working: &|| {
                check_client::check(address, &settings.check_id) == CheckResult::Reachable
            },
            deadline,
        };
        let results = lock(&self.results).check(sites, &round);
        results.ok_or(Reason::Failed.with("the ingress controller does not work"))
    }
}

/// The I/O of one call.
struct Round<'a> {
    check_site: &'a (dyn Fn(&SiteRequest) -> Outcome + Sync),
    is_controller_working: &'a dyn Fn() -> bool,
    deadline: Instant,
}

impl Round<'_> {
    /// Returns `None` if the controller does not work, which this node reports as its own problem.
    fn run(&self, sites: Vec<SiteRequest>) -> Option<Vec<Checked>> {
        if !(self.is_controller_working)() {
            return None;
        }
        let threads = sites.len().min(CONCURRENT_REQUESTS);
        let queue = Mutex::new(sites.into_iter());
        let checked = Mutex::new(Vec::new());
        let Round {
            check_site,
            deadline,
            ..
        } = *self;
        let work = || {
            while Instant::now() < deadline {
                let Some(request) = lock(&queue).next() else {
                    return;
                };
                let outcome = check_site(&request);
                lock(&checked).push(Checked {
                    request,
                    outcome,
                    at: Instant::now(),
                });
            }
        };
        // The threads inherit the node's network namespace.
        thread::scope(|scope| {
            for _ in 1..threads {
                // With fewer threads, the round only takes longer.
                drop(thread::Builder::new().spawn_scoped(scope, work));
            }
            work();
        });
        let checked = std::mem::take(&mut *lock(&checked));
        let has_failure = checked.iter().any(|site| site.outcome.failure.is_some());
        (!has_failure || (self.is_controller_working)()).then_some(checked)
    }
}

struct Checked {
    request: SiteRequest,
    outcome: Outcome,
    at: Instant,
}

/// By host.
#[derive(Default)]
struct Results(BTreeMap<String, Checked>);

impl Results {
    fn check(&mut self, sites: &[SiteRequest], round: &Round) -> Option<SiteResults> {
        self.0
            .retain(|_, checked| checked.at.elapsed() < RESULT_RETENTION);
        let mut results: SiteResults = sites.iter().map(|site| self.reuse(site)).collect();
        let missing = sites.iter().zip(&results);
        let missing = missing.filter(|(_, result)| result.is_none());
        let requests = missing.map(|(site, _)| SiteRequest {
            get: site.get || self.needs_get(site),
            ..site.clone()
        });
        for mut checked in round.run(requests.collect())? {
            let host = checked.request.host.clone();
            checked.outcome.needs_get |= self.needs_get(&checked.request);
            let index = sites.iter().position(|site| site.host == host)?;
            results[index] = Some(SiteResult {
                failure: checked.outcome.failure,
                age_s: None,
            });
            self.0.insert(host, checked);
        }
        Some(results)
    }

    /// Returns the last check of the same revision.
    fn last(&self, site: &SiteRequest) -> Option<&Checked> {
        let last = self.0.get(&site.host);
        last.filter(|last| last.request.revision == site.revision)
    }

    fn needs_get(&self, site: &SiteRequest) -> bool {
        self.last(site).is_some_and(|last| last.outcome.needs_get)
    }

    fn reuse(&self, site: &SiteRequest) -> Option<SiteResult> {
        let last = self.last(site)?;
        let age = last.at.elapsed();
        let is_usable = age < site.max_age_s.duration() && (last.request.get || !site.get);
        is_usable.then(|| SiteResult {
            failure: last.outcome.failure,
            age_s: Some(age.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use hepto_base::Seconds;
    use hepto_cluster_status::SiteFailure;

    use super::*;

    fn site(host: &str) -> SiteRequest {
        SiteRequest {
            host: host.into(),
            max_age_s: Seconds(300),
            ..SiteRequest::default()
        }
    }

    /// A node whose controller passes `controller_checks` checks.
    #[derive(Default)]
    struct Node {
        results: Results,
        controller_checks: Option<u32>,
        is_late: bool,
    }

    impl Node {
        /// Returns the results, and the requests that were sent.
        fn check(&mut self, sites: &[SiteRequest]) -> (Option<SiteResults>, Vec<String>) {
            let sent = Mutex::new(Vec::new());
            let remaining = Cell::new(self.controller_checks.unwrap_or(2));
            let round = Round {
                check_site: &|site| {
                    let method = if site.get { "GET" } else { "HEAD" };
                    lock(&sent).push(format!("{method} {}", site.host));
                    Outcome {
                        failure: (site.host == "slow").then_some(SiteFailure::Timeout),
                        needs_get: site.host == "no-head" && !site.get,
                    }
                },
                is_controller_working: &|| remaining.replace(remaining.get().saturating_sub(1)) > 0,
                deadline: Instant::now() + START_TIMEOUT * u32::from(!self.is_late),
            };
            let results = self.results.check(sites, &round);
            let mut sent = lock(&sent).clone();
            sent.sort();
            (results, sent)
        }
    }

    #[test]
    fn masters_share_a_result_unless_it_is_outdated() {
        let mut node = Node::default();
        let sites = [site("slow"), site("blog")];
        assert_eq!(node.check(&sites).1, ["HEAD blog", "HEAD slow"]);
        let (results, sent) = node.check(&sites);
        assert!(sent.is_empty());
        let results: Vec<_> = results.unwrap().into_iter().flatten().collect();
        assert_eq!(results[0].failure, Some(SiteFailure::Timeout));
        assert!(results[1].failure.is_none() && results[1].age_s.is_some());

        let mut blog = site("blog");
        blog.revision = 1;
        assert_eq!(node.check(&[blog.clone()]).1, ["HEAD blog"]);
        blog.get = true;
        assert_eq!(node.check(&[blog.clone()]).1, ["GET blog"]);
        blog.max_age_s = Seconds(0);
        assert_eq!(node.check(&[blog]).1, ["GET blog"]);
    }

    #[test]
    fn site_that_rejects_head_gets_no_more() {
        let mut node = Node::default();
        let mut sites = [site("no-head")];
        sites[0].max_age_s = Seconds(0);
        for expected in ["HEAD no-head", "GET no-head", "GET no-head"] {
            assert_eq!(node.check(&sites).1, [expected]);
        }
    }

    #[test]
    fn failure_of_the_controller_is_no_result() {
        for passed_checks in [0, 1] {
            let mut node = Node {
                controller_checks: Some(passed_checks),
                ..Node::default()
            };
            assert_eq!(node.check(&[site("slow")]).0, None);
            assert!(node.results.0.is_empty());
        }
    }

    #[test]
    fn no_request_starts_after_the_deadline() {
        let mut node = Node {
            is_late: true,
            ..Node::default()
        };
        assert_eq!(node.check(&[site("blog")]), (Some(vec![None]), Vec::new()));
    }
}
