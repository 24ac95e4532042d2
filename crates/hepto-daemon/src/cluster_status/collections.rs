//! Feeds a scan from the watched cache. One operator's broken kind does not hide all other problems.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_cluster_status::Scan;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::field::BUILT_IN_GROUPS;
use hepto_kube::routes::{GATEWAYS, RouteKind};
use hepto_kube::{Cache, Error};
use tokio::time::{Instant, timeout};

use super::OPTIONAL_READ_TIMEOUT;

/// During a shorter failure the previous scan stays valid, so that no problem seems resolved.
const GRACE_PERIOD: Duration = Duration::from_secs(45);
/// For a kind that has failed before. The cache retries it in the background.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Collections {
    /// Since when each custom kind has been unreadable, by path.
    failures: BTreeMap<&'static str, Instant>,
}

impl Collections {
    /// Returns a warning for each kind that the scan lacks. After an error, discard the scan.
    pub async fn read(&mut self, cache: &Cache, scan: &mut Scan) -> Result<Vec<Diagnostic>, Error> {
        let mut warnings = Vec::new();
        let mut recent_error = None;
        for (path, add) in Scan::COLLECTIONS {
            // Every route would seem to have lost its Gateway.
            if path == RouteKind::HttpRoute.collection() && self.failures.contains_key(GATEWAYS) {
                continue;
            }
            let mut visitor = |object| add(scan, &object);
            let visit = cache.visit(path, &mut visitor);
            if !is_custom(path) {
                visit.await?;
                continue;
            }
            let limit = if self.failures.contains_key(path) {
                RECHECK_TIMEOUT
            } else {
                OPTIONAL_READ_TIMEOUT
            };
            let Err(error) = timeout(limit, visit).await.unwrap_or(Err(Error::Timeout)) else {
                self.failures.remove(path);
                continue;
            };
            let since = self.failures.entry(path).or_insert_with(Instant::now);
            if since.elapsed() < GRACE_PERIOD {
                recent_error = Some(error);
            } else {
                warnings.push(diagnostic!(W_CLUSTER_INVENTORY::kind, path, error));
            }
        }
        recent_error.map_or(Ok(warnings), Err)
    }
}

fn is_custom(path: &str) -> bool {
    path.strip_prefix("/apis/")
        .and_then(|rest| rest.split_once('/'))
        .is_some_and(|(group, _)| !BUILT_IN_GROUPS.contains(&group))
}

#[cfg(test)]
mod tests {
    use hepto_base::Timestamp;
    use hepto_cluster_status::{Inventory, ScanState};
    use hepto_diagnostic::Code;
    use hepto_kube::testing::fixture::TestNode;
    use hepto_kube::testing::mock::Fault;
    use serde_json::json;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_kind_is_reported_and_the_others_are_scanned_without_lists() {
        let (cluster, node) = TestNode::in_cluster("mars", "mars", "mars");
        let spec = json!({ "rules": [{ "host": "blog.test" }] });
        let ingress = json!({ "metadata": { "namespace": "blog" }, "spec": spec });
        cluster.put("ingresses/blog", ingress);
        cluster.inject("/helmreleases", Fault::Delay(Duration::from_secs(3600)));
        sleep(Duration::from_secs(5)).await;
        let cache = node.kube.storage().cache;
        let new_scan = || Scan::new(Vec::new(), &ScanState::default(), Timestamp(0));
        let mut collections = Collections::default();
        assert!(collections.read(&cache, &mut new_scan()).await.is_err());

        sleep(GRACE_PERIOD).await;
        let requests = cluster.count("/ingresses");
        let start = Instant::now();
        let mut scan = new_scan();
        let warnings = collections.read(&cache, &mut scan).await.unwrap();
        assert!(start.elapsed() < Duration::from_secs(1));
        assert_eq!(cluster.count("/ingresses"), requests);
        let codes: Vec<_> = warnings.iter().map(Diagnostic::code).collect();
        assert_eq!(codes, [Code::W_CLUSTER_INVENTORY]);
        let (inventory, ..) = scan.finish(&Inventory::default());
        assert_eq!(inventory.sites[0].host, "blog.test");
    }
}
