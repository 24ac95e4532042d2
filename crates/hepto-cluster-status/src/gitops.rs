//! Finds what Flux and Argo CD fail to fetch or apply. No workload exists to show such a failure.

use std::collections::{BTreeMap, BTreeSet};

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, diagnostic};
use hepto_kube::field::is_terminating;
use serde_json::Value;

use crate::object::{
    Key, NamespacedProblem, condition, count, identifier, is_unmonitored, items, text,
};
use crate::suppressions::Suppressions;
use crate::workloads::MIN_STALLED_TIME;

/// Flux also gives these reasons when it times out waiting for pods.
const UNREADY_POD_REASONS: [&str; 3] = ["HealthCheckFailed", "InstallFailed", "UpgradeFailed"];
const POD_PROBLEMS: [Code; 2] = [Code::W_WORKLOAD_UNAVAILABLE, Code::W_WORKLOAD_CRASHING];
/// Flux gives these reasons, among others, while it waits for another of its objects.
const DEPENDENCY_REASONS: [&str; 3] = ["DependencyNotReady", "ArtifactFailed", "SourceNotReady"];

/// What one poll shows of an object.
enum Status {
    Applied,
    /// Each retry passes through this state, so it does not end a failure.
    Reconciling,
    /// With the reason. The message is not quoted, because it may have a field's value.
    Failed(String),
}

struct Observed {
    /// The kind and its group, as kubectl takes them.
    resource: String,
    status: Status,
    /// The namespaces that it deploys to.
    targets: BTreeSet<String>,
    /// Its source, and what `dependsOn` names.
    dependencies: Vec<Key>,
    /// It is a source that has fetched a revision.
    has_artifact: bool,
}

impl Observed {
    fn blocks_dependents(&self) -> bool {
        match self.status {
            Status::Applied => false,
            Status::Reconciling => !self.has_artifact,
            Status::Failed(_) => true,
        }
    }
}

/// A period without success, which one poll passes to the next.
#[derive(Clone)]
pub struct Failure {
    since: Timestamp,
    reason: String,
    is_reported: bool,
}

impl Failure {
    fn waits_for_dependency(&self) -> bool {
        DEPENDENCY_REASONS.contains(&&*self.reason)
    }
}

/// Takes the objects of both controllers in any order.
#[derive(Default)]
pub struct GitOps {
    objects: BTreeMap<Key, Observed>,
}

impl GitOps {
    /// Takes a source, a Kustomization or a HelmRelease.
    pub fn add_flux(&mut self, object: &Value) {
        let status = match condition(object, "Ready", "False") {
            Some(ready) => Status::Failed(flux_reason(object, ready)),
            None if condition(object, "Ready", "True").is_some() => Status::Applied,
            None => Status::Reconciling,
        };
        self.add(object, status);
    }

    /// Takes an Application.
    pub fn add_argo(&mut self, object: &Value) {
        let mut conditions =
            items(object, "/status/conditions").map(|condition| text(condition, "/type"));
        let error = conditions.find(|kind| kind.ends_with("Error"));
        let has_retried = count(object, "/status/operationState/retryCount") > 0;
        let status = match (error, text(object, "/status/operationState/phase")) {
            (Some(error), _) => Status::Failed(identifier(error)),
            _ if text(object, "/status/sync/status") == "Synced" => Status::Applied,
            (None, "Failed" | "Error") => Status::Failed("SyncError".into()),
            (None, "Running") if has_retried => Status::Failed("SyncError".into()),
            (None, "Running") => Status::Reconciling,
            // It waits for a manual sync.
            (None, _) => Status::Applied,
        };
        self.add(object, status);
    }

    fn add(&mut self, object: &Value, status: Status) {
        if object["spec"]["suspend"] == true || is_unmonitored(object) || is_terminating(object) {
            return;
        }
        let key = Key::of(&identifier(text(object, "/kind")), object);
        let group = text(object, "/apiVersion").split('/').next();
        let resource = identifier(&format!("{}.{}", key.kind, group.unwrap_or_default()));
        // The ID of an applied object starts with its namespace.
        let applied = items(object, "/status/inventory/entries");
        let applied = applied.filter_map(|entry| text(entry, "/id").split('_').next());
        let targets = applied.chain([&*key.namespace, text(object, "/spec/targetNamespace")]);
        let observed = Observed {
            resource: resource.to_lowercase(),
            status,
            targets: targets.map(String::from).collect(),
            dependencies: dependencies(&key, object),
            has_artifact: object["status"]["artifact"].is_object(),
        };
        self.objects.insert(key, observed);
    }

    /// Returns the problems that `known` does not explain. `failures` holds the previous poll's, and
    /// receives this one's.
    pub fn finish(
        self,
        failures: &mut BTreeMap<Key, Failure>,
        known: &[NamespacedProblem],
        suppressions: &Suppressions,
        now: Timestamp,
    ) -> Vec<NamespacedProblem> {
        self.update(failures, now);
        let explains_pods = |namespace: &String| {
            let mut known = known.iter().filter(|known| known.namespace == *namespace);
            suppressions.namespaces.contains(namespace)
                || known.any(|known| POD_PROBLEMS.contains(&known.problem.code()))
        };
        let mut problems = Vec::new();
        for (key, observed) in &self.objects {
            let Some(failure) = failures.get_mut(key) else {
                continue;
            };
            let waits_for_pods = UNREADY_POD_REASONS.contains(&&*failure.reason);
            let is_explained = (waits_for_pods && observed.targets.iter().any(explains_pods))
                || (failure.waits_for_dependency() && self.is_blocked(key));
            if is_explained {
                failure.since = now;
            }
            failure.is_reported |= now.duration_since(failure.since) >= MIN_STALLED_TIME;
            if failure.is_reported && !suppressions.namespaces.contains(&key.namespace) {
                let Key {
                    namespace,
                    kind,
                    name,
                } = key;
                let reason = &failure.reason;
                problems.push(key.problem(diagnostic!(
                    W_WORKLOAD_GITOPS,
                    kind,
                    namespace,
                    name,
                    reason,
                    resource = observed.resource
                )));
            }
        }
        problems
    }

    /// Whether a dependency fails or is still being applied. In a cycle, none would be reported.
    fn is_blocked(&self, key: &Key) -> bool {
        let mut blockers = BTreeSet::new();
        let mut queue = vec![key];
        while let Some(next) = queue.pop() {
            for dependency in &self.objects[next].dependencies {
                let observed = self.objects.get(dependency);
                let is_blocker = observed.is_some_and(Observed::blocks_dependents);
                if is_blocker && blockers.insert(dependency) {
                    queue.push(dependency);
                }
            }
        }
        !blockers.is_empty() && !blockers.contains(key)
    }

    fn update(&self, failures: &mut BTreeMap<Key, Failure>, now: Timestamp) {
        let mut previous = std::mem::take(failures);
        for (key, observed) in &self.objects {
            let mut failure = match (&observed.status, previous.remove(key)) {
                (Status::Applied, _) | (Status::Reconciling, None) => continue,
                // The wait has ended, and the first attempt may take long.
                (Status::Reconciling, Some(failure))
                    if failure.waits_for_dependency() && !failure.is_reported =>
                {
                    continue;
                }
                (_, Some(failure)) => failure,
                (Status::Failed(_), None) => Failure {
                    since: now,
                    reason: String::new(),
                    is_reported: false,
                },
            };
            if let Status::Failed(reason) = &observed.status {
                failure.reason.clone_from(reason);
            }
            // After a step back of the clock, the period starts again.
            failure.since = failure.since.min(now);
            failures.insert(key.clone(), failure);
        }
    }
}

/// After helm-controller has undone a release, `Ready` names only that.
fn flux_reason(object: &Value, ready: &Value) -> String {
    let is_undone = matches!(
        text(ready, "/reason"),
        "RollbackSucceeded" | "UninstallSucceeded"
    );
    let causes = ["Released", "TestSuccess"].map(|kind| condition(object, kind, "False"));
    let cause = match causes.into_iter().flatten().next() {
        Some(cause) if is_undone => cause,
        _ => ready,
    };
    identifier(text(cause, "/reason"))
}

/// A reference omits the namespace and the kind that the object has itself.
fn dependencies(key: &Key, object: &Value) -> Vec<Key> {
    let sources = [
        "/spec/sourceRef",
        "/spec/chartRef",
        "/spec/chart/spec/sourceRef",
    ];
    let sources = sources
        .into_iter()
        .filter_map(|pointer| object.pointer(pointer));
    let resolve = |reference: &Value| Key {
        namespace: reference["namespace"]
            .as_str()
            .unwrap_or(&key.namespace)
            .into(),
        kind: reference["kind"].as_str().unwrap_or(&key.kind).into(),
        name: text(reference, "/name").into(),
    };
    sources
        .chain(items(object, "/spec/dependsOn"))
        .map(resolve)
        .collect()
}
