//! Decides which objects of a shared namespace belong to one application. No I/O.
//!
//! The objects of the backup and the existing ones count together, so that a rollback finds what an
//! upgrade has added, and a restore what was deleted. Objects are named as `KIND/NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

use crate::labels::LabelSelector;
use crate::references::{pod_template, targets};

/// Identifies one application of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// The objects with these labels.
    Labels(LabelSelector),
    /// The application that uses the claim of this name.
    Claim(String),
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Filter::Labels(selector) => selector.fmt(f),
            Filter::Claim(name) => f.write_str(name),
        }
    }
}

/// The objects of one application.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Those that only it uses.
    pub own: BTreeSet<String>,
    /// Those that its neighbours use too. A restore only creates them if they are missing.
    pub shared: BTreeSet<String>,
}

/// What is known about all versions of one object.
#[derive(Default)]
struct Vertex<'a> {
    versions: Vec<&'a Value>,
    targets: BTreeSet<String>,
    owners: BTreeSet<String>,
    /// It has pods, or owns a claim as a database cluster does.
    is_workload: bool,
}

/// The objects of a namespace, and their relations.
pub struct Graph<'a>(BTreeMap<String, Vertex<'a>>);

/// Returns `KIND/NAME` for a claim.
pub fn claim_title(name: &str) -> String {
    format!("{CLAIM}/{name}")
}

/// Returns the name of the Helm release or of the application that an object is labelled with.
fn group_name(object: &Value) -> Option<&str> {
    let labels = &object["metadata"]["labels"];
    let installer = match (object.group(), object.text("/kind")) {
        ("helm.cattle.io", _) => Some(object.name()),
        ("helm.toolkit.fluxcd.io", _) => Some(
            object["spec"]["releaseName"]
                .as_str()
                .unwrap_or(object.name()),
        ),
        _ if object["type"] == "helm.sh/release.v1" => labels["name"].as_str(),
        _ => object["metadata"]["annotations"]["meta.helm.sh/release-name"].as_str(),
    };
    let keys = [
        "app.kubernetes.io/instance",
        "app.kubernetes.io/name",
        "app",
    ];
    installer.or_else(|| keys.iter().find_map(|key| labels[key].as_str()))
}

impl Vertex<'_> {
    fn group_names(&self) -> impl Iterator<Item = &str> {
        let versions = self.versions.iter();
        versions
            .filter_map(|object| group_name(object).or_else(|| group_name(pod_template(object)?)))
    }

    fn matches(&self, selector: &LabelSelector) -> bool {
        let templates = self
            .versions
            .iter()
            .filter_map(|object| pod_template(object));
        let mut objects = self.versions.iter().copied().chain(templates);
        objects.any(|object| selector.matches(&object["metadata"]["labels"]))
    }
}

impl<'a> Graph<'a> {
    /// Follows the references between these objects.
    pub fn new(objects: impl Iterator<Item = &'a Value>) -> Graph<'a> {
        let all: Vec<_> = objects.collect();
        let mut selectable = all.clone();
        selectable
            .retain(|object| object.built_in_kind() == CLAIM || pod_template(object).is_some());
        let mut vertices = BTreeMap::<String, Vertex>::new();
        for &object in &all {
            let owners = object.owners().iter();
            let owners =
                owners.map(|owner| format!("{}/{}", owner.text("/kind"), owner.text("/name")));
            if object.built_in_kind() == CLAIM {
                for owner in owners.clone() {
                    let vertex = vertices.entry(owner).or_default();
                    vertex.is_workload = true;
                    vertex.targets.insert(object.title());
                }
            }
            let vertex = vertices.entry(object.title()).or_default();
            vertex.versions.push(object);
            vertex.targets.extend(targets(object, &selectable));
            vertex.owners.extend(owners);
            vertex.is_workload |= pod_template(object).is_some();
        }
        Graph(vertices)
    }

    fn select(&self, condition: impl Fn(&str, &Vertex) -> bool) -> BTreeSet<String> {
        let vertices = self
            .0
            .iter()
            .filter(|(title, vertex)| condition(title, vertex));
        vertices.map(|(title, _)| title.clone()).collect()
    }

    /// Returns the workloads that use any of these objects.
    pub fn users(&self, titles: &BTreeSet<String>) -> BTreeSet<String> {
        self.select(|_, vertex| vertex.is_workload && !vertex.targets.is_disjoint(titles))
    }

    /// Returns what these objects use or own.
    pub fn dependencies(&self, titles: &BTreeSet<String>) -> BTreeSet<String> {
        let mut all = self.select(|_, vertex| !vertex.owners.is_disjoint(titles));
        for vertex in titles.iter().filter_map(|title| self.0.get(title)) {
            let targets = vertex.targets.iter();
            all.extend(targets.filter(|title| !self.is_endpoint(title)).cloned());
        }
        all
    }

    /// An Ingress or a Service does not own what it leads to.
    fn is_endpoint(&self, title: &str) -> bool {
        title.starts_with("Service/") || self.0.get(title).is_some_and(|vertex| vertex.is_workload)
    }

    /// Returns the objects that belong to the selected part.
    pub fn members(&self, filter: &Filter) -> Members {
        let named = match filter {
            Filter::Labels(selector) => self.select(|_, vertex| vertex.matches(selector)),
            Filter::Claim(name) => [claim_title(name)].into(),
        };
        let mut own = named.clone();
        if matches!(filter, Filter::Claim(_)) {
            own.extend(self.users(&named));
            let claims = named.iter().filter_map(|title| self.0.get(title));
            own.extend(claims.flat_map(|claim| claim.owners.clone()));
        }
        own.extend(self.groups(&own, matches!(filter, Filter::Claim(_))));
        loop {
            let count = own.len();
            own.extend(self.dependencies(&own));
            own.extend(self.dependents(&own));
            if own.len() == count {
                break;
            }
        }
        let others = self.select(|title, _| !own.contains(title));
        let mut shared = &self.dependencies(&others) & &own;
        shared.retain(|title| !(title.starts_with(CLAIM) && named.contains(title)));
        Members {
            own: &own - &shared,
            shared,
        }
    }

    /// Returns the objects of the same releases. Unless it may add workloads, it skips a release of
    /// which only a part is selected.
    fn groups(&self, selected: &BTreeSet<String>, adds_workloads: bool) -> BTreeSet<String> {
        let vertices = selected.iter().filter_map(|title| self.0.get(title));
        let mut names: BTreeSet<_> = vertices.flat_map(Vertex::group_names).collect();
        if !adds_workloads {
            for (title, vertex) in &self.0 {
                if vertex.is_workload && vertex.owners.is_empty() && !selected.contains(title) {
                    names.retain(|name| vertex.group_names().all(|other| other != *name));
                }
            }
        }
        self.select(|_, vertex| vertex.group_names().any(|name| names.contains(name)))
    }

    /// Returns the objects that only serve these, such as their Services, Ingresses and role
    /// bindings, and the owners of their workloads.
    fn dependents(&self, titles: &BTreeSet<String>) -> BTreeSet<String> {
        let mut all = self.select(|_, vertex| {
            let targets = vertex.targets.iter();
            let served = targets
                .filter(|target| self.is_endpoint(target) || target.starts_with("ServiceAccount/"));
            let served: BTreeSet<_> = served.cloned().collect();
            !vertex.is_workload && !served.is_empty() && served.is_subset(titles)
        });
        let vertices = titles.iter().filter_map(|title| self.0.get(title));
        for workload in vertices.filter(|vertex| vertex.is_workload) {
            all.extend(workload.owners.iter().cloned());
        }
        all
    }
}
