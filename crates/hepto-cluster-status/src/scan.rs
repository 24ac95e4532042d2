//! One pass over a cluster's objects. It builds the inventory, and collects the problems of sites,
//! workloads, Jobs and deployments from Git.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Diagnostic, Text, diagnostic};
use hepto_kube::field::{REHEARSAL_OF, is_terminating};
use hepto_kube::routes::{self, RouteKind, is_acme_solver};
use hepto_kube::{Ready, rbac};
use serde_json::Value;

use crate::cause;
use crate::crash_loop::CrashLoops;
use crate::cron_job::CronJob;
use crate::gitops::{self, GitOps};
use crate::inventory::{Application, Inventory, Site, Volume};
use crate::jobs::Jobs;
use crate::object::{Key, NamespacedProblem, identifier, is_unmonitored, items, text, time};
use crate::privileges::Privileges;
use crate::scalable::ScalableKind;
use crate::site_checks::SiteChecks;
use crate::site_checks::verdicts::Verdicts;
use crate::sites::{Host, Sites};
use crate::suppressions::Suppressions;
use crate::workloads::{Progress, Workloads};

/// A site must be down at two polls, so that a restart is not reported.
const MIN_DOWN_TIME: Seconds = Seconds(45);
/// Their pods belong to no application.
const SYSTEM_NAMESPACES: [&str; 2] = ["kube-system", "hepto-ingress"];

type AddObject = fn(&mut Scan, &Value);

/// What one scan passes to the next.
#[derive(Clone, Default)]
pub struct ScanState {
    crash_loops: CrashLoops,
    progress: BTreeMap<Key, Progress>,
    cron_jobs: BTreeMap<Key, CronJob>,
    gitops_failures: BTreeMap<Key, gitops::Failure>,
    problems: Vec<NamespacedProblem>,
}

/// The explanation in a warning Event.
struct Warning {
    text: Text,
    last_seen: Option<Timestamp>,
}

/// A scan in progress. It keeps only what it needs of each object.
#[derive(Default)]
pub struct Scan {
    now: Timestamp,
    state: ScanState,
    inventory: Inventory,
    applications: BTreeMap<String, Application>,
    suppressions: Suppressions,
    namespaces_with_operation: BTreeSet<String>,
    workloads: Workloads,
    jobs: Jobs,
    /// The latest about each object.
    warnings: BTreeMap<Key, Warning>,
    gitops: GitOps,
    sites: Sites,
    verdicts: Verdicts,
    privileges: Privileges,
    is_provisioner_waiting: bool,
    unreadable: Vec<Diagnostic>,
}

impl Scan {
    /// The collections to list, in this order, each with the function that takes its objects.
    #[rustfmt::skip]
    pub const COLLECTIONS: [(&str, AddObject); 28] = [
        (rbac::ROLES[0], |scan, object| scan.privileges.rbac.add_role(object)),
        (rbac::ROLES[1], |scan, object| scan.privileges.rbac.add_role(object)),
        (rbac::BINDINGS[0], |scan, object| scan.privileges.rbac.add_binding(object)),
        (rbac::BINDINGS[1], |scan, object| scan.privileges.rbac.add_binding(object)),
        ("/api/v1/namespaces", Scan::add_namespace),
        ("/api/v1/serviceaccounts", |scan, object| scan.privileges.add_account(object)),
        ("/api/v1/nodes", Scan::add_node),
        ("/api/v1/pods", Scan::add_pod),
        ("/apis/apps/v1/deployments", Scan::add_deployment),
        ("/apis/apps/v1/replicasets?labelSelector=!pod-template-hash", |scan, object| scan.workloads.add_replica_set("ReplicaSet", object)),
        ("/api/v1/replicationcontrollers", |scan, object| scan.workloads.add_replica_set("ReplicationController", object)),
        ("/apis/apps/v1/statefulsets", Scan::add_stateful_set),
        ("/apis/apps/v1/daemonsets", |scan, object| scan.workloads.add_daemon_set(object)),
        ("/apis/postgresql.cnpg.io/v1/clusters", |scan, object| scan.workloads.add_database(object)),
        ("/apis/batch/v1/jobs", Scan::add_job),
        ("/apis/batch/v1/cronjobs", |scan, object| scan.jobs.add_cron_job(object)),
        ("/apis/source.toolkit.fluxcd.io/v1/gitrepositories", |scan, object| scan.gitops.add_flux(object)),
        ("/apis/source.toolkit.fluxcd.io/v1/ocirepositories", |scan, object| scan.gitops.add_flux(object)),
        ("/apis/kustomize.toolkit.fluxcd.io/v1/kustomizations", |scan, object| scan.gitops.add_flux(object)),
        ("/apis/helm.toolkit.fluxcd.io/v2/helmreleases", |scan, object| scan.gitops.add_flux(object)),
        ("/apis/argoproj.io/v1alpha1/applications", |scan, object| scan.gitops.add_argo(object)),
        ("/api/v1/services", |scan, object| scan.sites.add_service(object)),
        ("/apis/discovery.k8s.io/v1/endpointslices", |scan, object| scan.sites.add_slice(object)),
        ("/apis/networking.k8s.io/v1/ingressclasses", |scan, object| scan.sites.targets.add_class(object)),
        (routes::GATEWAYS, |scan, object| scan.sites.add_gateway(object)),
        (RouteKind::Ingress.collection(), |scan, object| scan.add_route(RouteKind::Ingress, object)),
        (RouteKind::HttpRoute.collection(), |scan, object| scan.add_route(RouteKind::HttpRoute, object)),
        (RouteKind::IngressRoute.collection(), |scan, object| scan.add_route(RouteKind::IngressRoute, object)),
    ];

    /// Starts with the cluster's volumes, and the state that the previous scan returned.
    pub fn new(volumes: Vec<Volume>, previous: &ScanState, now: Timestamp) -> Scan {
        let mut scan = Scan {
            now,
            state: ScanState {
                crash_loops: previous.crash_loops.next_poll(now),
                ..previous.clone()
            },
            ..Scan::default()
        };
        for application in Application::from_volumes(volumes) {
            scan.applications
                .insert(application.namespace.clone(), application);
        }
        scan
    }

    /// Keeps a namespace's problems as they were, because a volume operation stops its pods.
    pub fn add_operation(&mut self, namespace: &str) {
        self.namespaces_with_operation.insert(namespace.into());
        self.suppressions.namespaces.insert(namespace.into());
    }

    /// Whether to pass this object's scale to [`Scan::add_scale`], after [`Scan::COLLECTIONS`].
    pub fn needs_scale(&self, kind: &ScalableKind, object: &Value) -> bool {
        self.workloads.needs_scale(&kind.name, object)
    }

    /// Takes an operator's object, and its `scale` subresource.
    pub fn add_scale(&mut self, kind: &ScalableKind, object: &Value, scale: &Value) {
        self.workloads.add_scale(&kind.name, object, scale);
    }

    /// Reports that the scales of `resource` are missing from this scan.
    pub fn add_unreadable(&mut self, resource: &str, error: &str) {
        let hint = diagnostic!(W_WORKLOAD_UNCHECKED, resource, error);
        self.unreadable.push(hint);
    }

    /// Gives `checks` the sites to request, and takes their results. Call it after
    /// [`Scan::COLLECTIONS`]. A site whose objects show that it is down is not requested.
    pub fn add_checks(&mut self, checks: &mut SiteChecks, now: Instant) {
        let mut targets = std::mem::take(&mut self.sites.targets).finish();
        targets.sites.retain(|host, target| {
            self.sites.hosts[host].problem.is_none()
                && !self.suppressions.namespaces.contains(&target.namespace)
        });
        for target in targets.sites.values_mut() {
            target.nodes = self.application(&target.namespace).nodes.clone();
        }
        let invalid_annotations = std::mem::take(&mut targets.problems);
        self.verdicts = checks.update(targets, now);
        self.verdicts.problems.extend(invalid_annotations);
    }

    /// Returns the Events to list last, if any could show or explain a problem.
    /// The API server does not cache them.
    pub fn events(&self) -> Option<&'static str> {
        let is_needed = self.workloads.has_incomplete() || self.jobs.needs_events();
        is_needed.then_some("/api/v1/events?fieldSelector=type%3DWarning")
    }

    /// Takes one of [`Scan::events`].
    pub fn add_event(&mut self, event: &Value) {
        let Some(explanation) = cause::of_warning(event) else {
            return;
        };
        let object = Key {
            namespace: text(event, "/involvedObject/namespace").into(),
            kind: text(event, "/involvedObject/kind").into(),
            name: text(event, "/involvedObject/name").into(),
        };
        let warning = Warning {
            text: explanation,
            last_seen: time(&event["lastTimestamp"]),
        };
        let known = self.warnings.get(&object);
        if known.is_none_or(|known| known.last_seen <= warning.last_seen) {
            self.warnings.insert(object, warning);
        }
    }

    /// Passes on the warnings, oldest first. An Event outlives its cause, so the latest must win.
    fn apply_warnings(&mut self) {
        let mut warnings: Vec<_> = std::mem::take(&mut self.warnings).into_iter().collect();
        warnings.sort_by_key(|(_, warning)| warning.last_seen);
        for (object, Warning { text, last_seen }) in warnings {
            self.workloads.add_warning(&object, &text);
            self.jobs.add_warning(&object, &text, last_seen);
        }
    }

    fn application(&mut self, namespace: &str) -> &mut Application {
        let application = self.applications.entry(namespace.into()).or_default();
        application.namespace = namespace.into();
        application
    }

    fn add_namespace(&mut self, namespace: &Value) {
        self.privileges.add_namespace(namespace);
        let is_rehearsal = namespace["metadata"]["annotations"][REHEARSAL_OF].is_string();
        if is_rehearsal || is_unmonitored(namespace) || is_terminating(namespace) {
            self.suppressions
                .namespaces
                .insert(text(namespace, "/metadata/name").into());
        }
    }

    fn add_node(&mut self, node: &Value) {
        self.privileges.add_node(node);
        self.sites.targets.add_node(node);
        let name = text(node, "/metadata/name");
        if let Some(zone) = node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str() {
            self.inventory.zones.insert(name.into(), zone.into());
        }
        if let Some(version) = node["status"]["nodeInfo"]["kubeletVersion"].as_str() {
            let version = identifier(version);
            self.inventory.k3s_versions.insert(name.into(), version);
        }
        if !node.is_ready() {
            self.suppressions.unready_nodes.insert(name.into());
        }
    }

    fn add_pod(&mut self, pod: &Value) {
        self.privileges.add_pod(pod);
        if is_waiting_provisioner(pod) {
            self.is_provisioner_waiting = true;
            self.workloads.ignore(pod);
        }
        if is_acme_solver(pod) {
            return;
        }
        let owner = Key::of_workload(pod);
        let is_batch = matches!(text(pod, "/spec/restartPolicy"), "Never" | "OnFailure");
        let has_ended =
            matches!(text(pod, "/status/phase"), "Succeeded" | "Failed") || is_terminating(pod);
        let node = text(pod, "/spec/nodeName");
        let is_node_ready = !self.suppressions.unready_nodes.contains(node);
        if is_batch || owner.kind == "Job" {
            self.jobs.add_pod(pod, self.now);
        } else {
            self.workloads.add_pod(pod, is_node_ready);
        }
        // A pod that runs to completion and cannot start is reported as a Job.
        let is_job = owner.kind == "Job" || (is_batch && pod["status"]["phase"] == "Pending");
        if !is_job
            && !has_ended
            && let Some(crash) = cause::crash(pod, &mut self.state.crash_loops)
            && is_node_ready
        {
            self.workloads.add_crash(pod, crash);
        }
        if !has_ended && is_application(&owner) {
            let application = self.application(&owner.namespace);
            application.pods += 1;
            application.ready_pods += u64::from(pod.is_ready());
            let node = pod["spec"]["nodeName"].as_str();
            application.nodes.extend(node.map(String::from));
        }
    }

    fn add_deployment(&mut self, deployment: &Value) {
        self.workloads.add_deployment(deployment);
        self.sites.add_workload(deployment);
    }

    fn add_stateful_set(&mut self, stateful_set: &Value) {
        self.workloads.add_stateful_set(stateful_set);
        self.sites.add_workload(stateful_set);
    }

    fn add_job(&mut self, job: &Value) {
        self.workloads.add_job(job);
        self.jobs.add_job(job, self.now);
    }

    fn add_route(&mut self, kind: RouteKind, object: &Value) {
        if !is_unmonitored(object) {
            self.sites.add_route(kind, object);
        }
    }

    /// Returns a node that explains an application's failures. That node is reported instead.
    fn unready_node(&self, namespace: &str) -> Option<&String> {
        let mut nodes = self.applications.get(namespace)?.nodes.iter();
        nodes.find(|node| self.suppressions.unready_nodes.contains(*node))
    }

    /// Returns the inventory, without certificates, the problems, and the next scan's state.
    pub fn finish(mut self, previous: &Inventory) -> (Inventory, Vec<Diagnostic>, ScanState) {
        self.apply_warnings();
        let workloads = std::mem::take(&mut self.workloads);
        self.inventory.dns_ready = workloads.is_dns_ready();
        for (key, missing) in workloads.missing_pods() {
            if is_application(key) {
                self.application(&key.namespace).pods += missing;
            }
        }
        let hosts = std::mem::take(&mut self.sites.hosts);
        for host in hosts.values() {
            self.application(&host.namespace);
        }
        for old in &previous.applications {
            let new = self.applications.get_mut(&old.namespace);
            if let Some(new) = new.filter(|new| new.nodes.is_empty()) {
                new.nodes.clone_from(&old.nodes);
            }
        }
        let mut state = std::mem::take(&mut self.state);
        state
            .problems
            .retain(|entry| self.namespaces_with_operation.contains(&entry.namespace));
        for (name, host) in hosts {
            let namespace = host.namespace.clone();
            let problem = self.add_site(name, host, previous);
            state
                .problems
                .extend(problem.map(|problem| NamespacedProblem { namespace, problem }));
        }
        let namespaces = self.applications.keys();
        let waiting = namespaces.filter(|name| self.unready_node(name).is_some());
        self.suppressions
            .namespaces
            .extend(waiting.cloned().collect::<Vec<_>>());
        let suppressions = &self.suppressions;
        state
            .problems
            .extend(workloads.finish(&mut state.progress, suppressions, self.now));
        state
            .problems
            .extend(self.jobs.finish(&mut state.cron_jobs, suppressions));
        let failures = &mut state.gitops_failures;
        let unapplied = self
            .gitops
            .finish(failures, &state.problems, suppressions, self.now);
        state.problems.extend(unapplied);

        let mut problems: Vec<_> = state
            .problems
            .iter()
            .map(|entry| entry.problem.clone())
            .collect();
        problems.extend(self.privileges.problems.into_values());
        problems.extend(self.unreadable);
        problems.extend(self.verdicts.problems);
        if self.is_provisioner_waiting {
            problems.push(diagnostic!(W_K3S_PROVISIONER::no_master));
        }
        self.inventory.applications = self.applications.into_values().collect();
        problems.extend(crate::size::problems(&self.inventory));
        (self.inventory, problems, state)
    }

    /// Adds a site to the inventory, and returns its problem.
    fn add_site(&mut self, host: String, found: Host, previous: &Inventory) -> Option<Diagnostic> {
        let Host { namespace, problem } = found;
        let old = previous.sites.iter().find(|site| site.host == host);
        let down_s = old.and_then(|site| site.down_s);
        let down_s = down_s.map_or(Seconds(0), |seconds| seconds.saturating_add(previous.age_s));
        let nodes = self.application(&namespace).nodes.clone();
        let verdict = self.verdicts.sites.remove(&host);
        let is_down = problem.is_some() || verdict.as_ref().is_some_and(|verdict| verdict.is_down);
        self.inventory.sites.push(Site {
            host: host.clone(),
            namespace: namespace.clone(),
            nodes,
            down_s: is_down.then_some(down_s),
            checked_by: verdict.as_ref().map(|verdict| verdict.node.clone()),
            ..Site::default()
        });
        let Some(problem) = problem else {
            return verdict?.problem;
        };
        if down_s < MIN_DOWN_TIME {
            return None;
        }
        match self.unready_node(&namespace) {
            _ if self.suppressions.namespaces.contains(&namespace) => None,
            Some(node) => Some(diagnostic!(W_SITE_WAITING, host, node, namespace)),
            None => Some(problem),
        }
    }
}

/// Whether the pods of this workload tie an application to their nodes.
fn is_application(workload: &Key) -> bool {
    !matches!(&*workload.kind, "Job" | "DaemonSet")
        && !SYSTEM_NAMESPACES.contains(&&*workload.namespace)
}

fn is_waiting_provisioner(pod: &Value) -> bool {
    text(pod, "/metadata/namespace") == "kube-system"
        && text(pod, "/metadata/labels/app") == "local-path-provisioner"
        && items(pod, "/status/conditions").any(|condition| condition["reason"] == "Unschedulable")
}
