//! Drives the controller's core on a master: follows the watched cache, polls the nodes, and runs
//! one reconcile task for each application.

mod polls;
mod reconcile;
mod tasks;

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use hepto_kube::storage::{Cluster, Storage};
use hepto_rpc::Members;
use hepto_volume::core::controller::Controller;
use hepto_volume::core::view::View;
use hepto_volume::keys::Keys;
use hepto_volume::leader::Leader;
use hepto_volume::status::recovery::Assessment;
use hepto_volume::status::{self, Status};
use hepto_volume::system::{now, random};
use hepto_volume_objects::exporter;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// A minimum interval for work whose cost grows with the cluster. Changes within it are handled
/// together, so that a burst of them takes a constant share of the CPU.
struct Debounce {
    per_application: Duration,
    max: Duration,
}

/// For what an operation waits for.
const URGENT: Debounce = Debounce {
    per_application: Duration::from_millis(15),
    max: Duration::from_secs(1),
};
/// For the status, and for applications without an operation.
const ROUTINE: Debounce = Debounce {
    per_application: Duration::from_millis(125),
    max: Duration::from_secs(5),
};

/// What the controller needs from the master.
#[derive(Clone)]
pub struct Settings {
    /// For requests to the nodes.
    pub members: Members,
    /// What derives from the cluster key.
    pub keys: Keys,
    /// The age recipient of the masters' snapshots.
    pub recipient: Option<String>,
}

type Clusters = watch::Receiver<Option<Arc<Cluster>>>;

/// Runs the controller until the future is dropped. On the leader it reconciles; on every master it
/// keeps `status` current, which is `None` while Kubernetes is unavailable.
pub async fn run(
    settings: Settings,
    storage: Storage,
    status: watch::Sender<Option<Status>>,
) -> Infallible {
    let mut clusters = storage.watch();
    loop {
        let cluster = clusters.borrow_and_update().clone();
        let Some(cluster) = cluster else {
            status.send_replace(None);
            changed(&mut clusters).await;
            continue;
        };
        let keys = settings.keys.clone();
        let core = Controller::new(keys.clone(), settings.recipient.clone(), random());
        let driver = Driver {
            storage: &storage,
            members: &settings.members,
            keys: &keys,
            core: RefCell::new(core),
            view: RefCell::new(Arc::new(View::new(cluster))),
            applications: RefCell::default(),
            view_changed: Notify::new(),
            changes: watch::Sender::new(()),
        };
        // Polls grant leases, so a slow request of a reconciliation must not delay them.
        tokio::select! {
            () = driver.follow_cluster(&mut clusters) => {}
            () = driver.poll_nodes() => {}
            () = driver.run_leader_tasks() => {}
            () = driver.publish_status(&status) => {}
            () = status::recovery::watch(driver.handle(), |new| driver.set_assessment(new)) => {}
        }
        status.send_replace(None);
    }
}

async fn changed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        // The Kubernetes client has stopped, and the caller is about to drop this future.
        pending::<()>().await;
    }
}

/// One term as the leader, or as another master.
struct Driver<'a> {
    storage: &'a Storage,
    members: &'a Members,
    keys: &'a Keys,
    core: RefCell<Controller>,
    view: RefCell<Arc<View>>,
    applications: RefCell<Assessment>,
    /// Wakes [`Driver::poll_nodes`], which then signals `changes`.
    view_changed: Notify,
    /// The view or a report may have changed, or a timer may have expired.
    changes: watch::Sender<()>,
}

impl Driver<'_> {
    fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    fn handle(&self) -> Leader<'_> {
        Leader {
            storage: self.storage,
            members: self.members,
            keys: self.keys,
            core: &self.core,
            view: &self.view,
        }
    }

    async fn run_leader_tasks(&self) {
        let leader = self.handle();
        if self.view().cluster.is_leader {
            tokio::join!(
                self.reconcile_applications(),
                hepto_volume_images::run(leader),
                hepto_volume_rehearsal::run(leader),
                exporter::run(leader)
            );
        }
        pending().await
    }

    fn interval(&self, debounce: Debounce) -> Duration {
        let applications = self.view().records.len() as u32;
        (debounce.per_application * applications).min(debounce.max)
    }

    /// Returns when the leadership has changed, or Kubernetes is unavailable.
    async fn follow_cluster(&self, clusters: &mut Clusters) {
        let is_leader = self.view().cluster.is_leader;
        // The cluster is not held meanwhile, or the watch would copy it for every event.
        let mut is_outdated = false;
        let mut debounce = Box::pin(sleep(Duration::ZERO));
        loop {
            tokio::select! {
                () = changed(clusters) => match &*clusters.borrow_and_update() {
                    Some(cluster) if cluster.is_leader == is_leader => is_outdated = true,
                    _ => return,
                },
                () = &mut debounce, if is_outdated => {
                    let cluster = match clusters.borrow_and_update().clone() {
                        Some(cluster) if cluster.is_leader == is_leader => cluster,
                        _ => return,
                    };
                    let previous = Arc::unwrap_or_clone(self.view.take());
                    self.view.replace(Arc::new(previous.updated(cluster)));
                    self.view_changed.notify_one();
                    is_outdated = false;
                    debounce.set(sleep(self.interval(URGENT)));
                }
            }
        }
    }

    fn set_assessment(&self, assessment: Assessment) {
        self.applications.replace(assessment);
        self.changes.send_replace(());
    }

    async fn publish_status(&self, output: &watch::Sender<Option<Status>>) {
        let mut changes = self.changes.subscribe();
        // Until the first responses, the status would claim that no volume has a backup.
        while !self.has_polled() {
            changed(&mut changes).await;
        }
        loop {
            let status = status::cluster(&self.view(), &self.core.borrow().peers, now());
            let status = status.with_applications(self.applications.borrow().clone());
            output.send_replace(Some(status));
            sleep(self.interval(ROUTINE)).await;
            changed(&mut changes).await;
        }
    }

    fn has_polled(&self) -> bool {
        let view = self.view();
        let core = self.core.borrow();
        let mut nodes = view.assignments().flat_map(|volume| volume.participants());
        nodes.all(|node| core.peers.is_polled_since(node, Duration::ZERO))
    }
}
