//! What the periodic export reads, against a mock API server.

use std::collections::{BTreeMap, BTreeSet};

use hepto_kube::testing::mock::{Fault, status};
use tokio::time::{Instant, sleep};

use super::restore::{Fixture, group};
use super::*;
use crate::baseline::{Baseline, skip_irrelevant_changes};
use crate::exporter::run_exports;
use crate::index::Index;

const APPLICATIONS: usize = 40;

/// `blog`, and applications with a Deployment and its pod, among 80 unused kinds.
struct Poller {
    fixture: Fixture,
    baselines: BTreeMap<String, Baseline>,
    failing_kinds: BTreeSet<String>,
}

impl Poller {
    fn new() -> Poller {
        let fixture = Fixture::new();
        let unused: Vec<_> = (0..80).map(|number| format!("Unused{number}")).collect();
        let mut kinds = vec!["Widget"];
        kinds.extend(unused.iter().map(String::as_str));
        fixture.serve(group("example.org", &kinds));
        let mut baselines = BTreeMap::from([("blog".to_owned(), Baseline::default())]);
        for number in 1..APPLICATIONS {
            let name = format!("app{number}");
            let cluster = &fixture.cluster;
            cluster.put(&format!("namespaces/{name}"), json!({}));
            let mut object = json!({ "metadata": { "namespace": name } });
            cluster.put(&format!("deployments/{name}"), object.clone());
            object["metadata"]["ownerReferences"] = json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": "1" }]);
            cluster.put(&format!("pods/{name}"), object);
            baselines.insert(name, Baseline::default());
        }
        Poller {
            fixture,
            baselines,
            failing_kinds: BTreeSet::new(),
        }
    }

    /// Returns the applications that it has read.
    async fn poll(&mut self) -> BTreeMap<String, Live> {
        sleep(Duration::from_secs(30)).await;
        self.fixture.cluster.lock().log.clear();
        let storage = &self.fixture.storage;
        let index = Index::read(storage, &mut self.failing_kinds)
            .await
            .expect("discovery works");
        let baselines = self.baselines.iter_mut();
        let baselines = baselines.map(|(name, baseline)| (name.as_str(), baseline));
        skip_irrelevant_changes(storage, &index, baselines.collect()).await;
        let mut read = BTreeMap::new();
        for (name, baseline) in &mut self.baselines {
            if baseline.is_outdated(&index, name) {
                let live = baseline.read(storage, &index, name).await;
                read.insert(name.clone(), live.expect("built-in kinds are readable"));
            }
        }
        read
    }

    /// Returns how often the last poll has listed the applications' kinds.
    fn lists(&self) -> usize {
        let kinds = ["/example.org/", "/pods?", "/deployments?", "/secrets?"];
        let servers = self.fixture.cluster.lock();
        let lists = servers.log.iter().filter(|line| {
            !line.contains("watch=") && kinds.iter().any(|kind| line.contains(kind))
        });
        lists.count()
    }

    async fn expect_export_of_blog(&mut self) {
        let read = self.poll().await;
        assert_eq!(read.keys().collect::<Vec<_>>(), ["blog"]);
        assert!(self.lists() <= 6, "{}", self.lists());
        assert_eq!(Export::of(&read["blog"]), self.fixture.export().await);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_poll_lists_nothing_and_status_changes_cost_one_list_per_kind() {
    let mut poller = Poller::new();
    assert_eq!(poller.poll().await.len(), APPLICATIONS);
    assert!(poller.lists() < 100 + 2 * APPLICATIONS);
    assert!(poller.poll().await.is_empty());
    assert_eq!(poller.lists(), 0);

    for number in 1..=20 {
        let cluster = &poller.fixture.cluster;
        cluster.set(&format!("pods/app{number}"), "status.phase", "Running");
        cluster.set(&format!("deployments/app{number}"), "status.replicas", 1);
    }
    assert!(poller.poll().await.is_empty());
    assert_eq!(poller.lists(), 2);
}

#[tokio::test(start_paused = true)]
async fn each_change_gives_the_same_export_as_a_read_of_all_kinds() {
    let mut poller = Poller::new();
    let cluster = poller.fixture.cluster.clone();
    poller.poll().await;
    cluster.set("deployments/web", "spec.replicas", 2);
    poller.expect_export_of_blog().await;
    poller.fixture.put("unused7s/first", json!({}));
    poller.expect_export_of_blog().await;
    cluster.delete("secrets/login");
    poller.expect_export_of_blog().await;
    cluster.set("namespaces/blog", "metadata.labels.team", "web");
    poller.expect_export_of_blog().await;
    poller.fixture.put("jobs/migration", json!({}));
    poller.expect_export_of_blog().await;
    let complete = json!([{ "type": "Complete", "status": "True" }]);
    cluster.set("jobs/migration", "status.conditions", complete);
    poller.expect_export_of_blog().await;
}

#[tokio::test(start_paused = true)]
async fn kind_that_fails_or_hangs_affects_only_its_namespace() {
    let hang = Fault::Delay(Duration::from_secs(3600));
    for fault in [Fault::Respond(500, status(500)), hang] {
        let mut poller = Poller::new();
        let cluster = &poller.fixture.cluster;
        cluster.inject("/v1/widgets", fault.clone());
        cluster.inject("/blog/widgets", fault);
        let start = Instant::now();
        let mut read = poller.poll().await;
        assert!(start.elapsed() < Duration::from_secs(75));
        assert_eq!(read.len(), APPLICATIONS);
        read.retain(|_, live| !live.unreadable.is_empty());
        assert_eq!(read.keys().collect::<Vec<_>>(), ["blog"]);
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_export_does_not_hold_up_the_next() {
    let mut poller = Poller::new();
    poller.fixture.put("widgets/first", json!({}));
    poller.poll().await;
    let hang = Fault::Delay(Duration::from_secs(3600));
    poller.fixture.cluster.inject("/blog/widgets", hang);
    let storage = &poller.fixture.storage;
    let index = &Index::read(storage, &mut BTreeSet::new()).await.unwrap();
    let start = Instant::now();
    let exports = [("blog", 10), ("app1", 1)].map(|(name, seconds)| async move {
        Baseline::default()
            .read(storage, index, name)
            .await
            .unwrap();
        assert_eq!(start.elapsed().as_secs(), seconds, "{name}");
    });
    run_exports(futures_util::stream::iter(exports)).await;
}
