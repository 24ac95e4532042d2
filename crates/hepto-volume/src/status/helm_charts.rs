//! Finds the claims that k3s's Helm controller would delete.
//!
//! With its default failure policy, `reinstall`, it uninstalls a release whose upgrade has failed.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::field::{REHEARSAL_OF, is_terminating, items, text};
use hepto_kube::{Cache, Error};
use serde_json::Value;

use super::summary::abbreviate;

const CHARTS: &str = "/apis/helm.cattle.io/v1/helmcharts";
const CONFIGS: &str = "/apis/helm.cattle.io/v1/helmchartconfigs";
const NAMESPACES: &str = "/api/v1/namespaces";
const CLAIMS: &str = "/api/v1/persistentvolumeclaims";
/// The kinds that may own claims, which the garbage collector then deletes with them.
const OWNERS: [&str; 2] = [
    "/apis/apps/v1/statefulsets",
    "/apis/postgresql.cnpg.io/v1/clusters",
];
const REINSTALL: &str = "reinstall";
/// The Helm controller ignores a HelmChart with this annotation.
const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";

/// Identifies an object or a release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    namespace: String,
    name: String,
}

impl Name {
    fn new(namespace: &Value, name: &Value) -> Name {
        Name {
            namespace: text(namespace).into(),
            name: text(name).into(),
        }
    }

    fn of(object: &Value) -> Name {
        let metadata = &object["metadata"];
        Name::new(&metadata["namespace"], &metadata["name"])
    }
}

/// A HelmChart whose effective failure policy is `reinstall`.
struct Chart {
    name: Name,
    /// Its HelmChartConfig sets the policy.
    is_overridden: bool,
    /// The claims that an uninstallation deletes, as `NAMESPACE/CLAIM`.
    claims: Vec<String>,
}

/// Takes the collections in the order of its methods.
#[derive(Default)]
struct Scan {
    /// The policies of the HelmChartConfigs.
    overrides: BTreeMap<Name, String>,
    /// By release.
    charts: BTreeMap<Name, Chart>,
    /// The releases of namespaces, by name.
    namespaces: BTreeMap<String, Name>,
    /// Their objects have the annotations of the original's release.
    rehearsals: BTreeSet<String>,
    /// The releases of possible owners, by UID.
    owners: BTreeMap<String, Name>,
}

/// Returns a warning for each HelmChart that endangers claims.
pub async fn problems(cache: &Cache) -> Result<Vec<Diagnostic>, Error> {
    let mut scan = Scan::default();
    let mut add_config = |object| scan.add_config(&object);
    cache.visit(CONFIGS, &mut add_config).await?;
    let mut add_chart = |object| scan.add_chart(&object);
    cache.visit(CHARTS, &mut add_chart).await?;
    // Each further collection would need a watch.
    if scan.charts.is_empty() {
        return Ok(Vec::new());
    }
    let mut add_namespace = |object| scan.add_namespace(&object);
    cache.visit(NAMESPACES, &mut add_namespace).await?;
    for path in OWNERS {
        let mut add_owner = |object| scan.add_owner(&object);
        cache.visit(path, &mut add_owner).await?;
    }
    let mut add_claim = |object| scan.add_claim(&object);
    cache.visit(CLAIMS, &mut add_claim).await?;
    Ok(scan.finish())
}

/// Returns the release whose uninstallation deletes the object.
fn deleting_release(object: &Value) -> Option<Name> {
    let annotations = &object["metadata"]["annotations"];
    let release = Name::new(
        &annotations["meta.helm.sh/release-namespace"],
        &annotations["meta.helm.sh/release-name"],
    );
    let policy = text(&annotations["helm.sh/resource-policy"]);
    let is_kept = policy.trim().eq_ignore_ascii_case("keep");
    (!release.name.is_empty() && !is_kept).then_some(release)
}

fn failure_policy(object: &Value) -> Option<&str> {
    Some(text(&object["spec"]["failurePolicy"])).filter(|policy| !policy.is_empty())
}

impl Scan {
    fn add_config(&mut self, config: &Value) {
        if let Some(policy) = failure_policy(config)
            && !is_terminating(config)
        {
            self.overrides.insert(Name::of(config), policy.into());
        }
    }

    fn add_chart(&mut self, chart: &Value) {
        let name = Name::of(chart);
        let overriding = self.overrides.get(&name).map(String::as_str);
        let policy = overriding.or(failure_policy(chart)).unwrap_or(REINSTALL);
        let annotations = &chart["metadata"]["annotations"];
        let is_ignored =
            annotations[UNMANAGED].is_string() || annotations["hepto-node/monitor"] == "false";
        if policy != REINSTALL || is_ignored || is_terminating(chart) {
            return;
        }
        let mut release = Name::new(
            &chart["spec"]["targetNamespace"],
            &chart["metadata"]["name"],
        );
        if release.namespace.is_empty() {
            release.namespace.clone_from(&name.namespace);
        }
        let chart = Chart {
            name,
            is_overridden: overriding.is_some(),
            claims: Vec::new(),
        };
        self.charts.insert(release, chart);
    }

    fn add_namespace(&mut self, namespace: &Value) {
        let name = Name::of(namespace).name;
        if namespace["metadata"]["annotations"][REHEARSAL_OF].is_string() {
            self.rehearsals.insert(name);
        } else if let Some(release) = deleting_release(namespace) {
            self.namespaces.insert(name, release);
        }
    }

    fn add_owner(&mut self, owner: &Value) {
        if let Some(release) = deleting_release(owner) {
            let uid = text(&owner["metadata"]["uid"]);
            self.owners.insert(uid.into(), release);
        }
    }

    fn add_claim(&mut self, claim: &Value) {
        let Name { namespace, name } = Name::of(claim);
        let owners = items(&claim["metadata"]["ownerReferences"]);
        let is_ephemeral = owners.iter().any(|owner| owner["kind"] == "Pod");
        if is_ephemeral || self.rehearsals.contains(&namespace) {
            return;
        }
        let mut releases = BTreeSet::new();
        releases.extend(deleting_release(claim));
        releases.extend(self.namespaces.get(&namespace).cloned());
        for owner in owners {
            releases.extend(self.owners.get(text(&owner["uid"])).cloned());
        }
        for release in releases {
            if let Some(chart) = self.charts.get_mut(&release) {
                chart.claims.push(format!("{namespace}/{name}"));
            }
        }
    }

    fn finish(self) -> Vec<Diagnostic> {
        let charts = self.charts.into_iter();
        let charts = charts.filter(|(_, chart)| !chart.claims.is_empty());
        charts
            .map(|(release, chart)| chart.problem(&release.namespace))
            .collect()
    }
}

impl Chart {
    fn problem(self, namespace: &str) -> Diagnostic {
        let chart = self.name.name;
        let chart_namespace = self.name.namespace;
        let claims = abbreviate(self.claims);
        if self.is_overridden {
            diagnostic!(
                W_VOLUME_HELM_REINSTALL::config,
                chart_namespace,
                chart,
                namespace,
                claims,
                resource = "helmchartconfig"
            )
        } else {
            diagnostic!(
                W_VOLUME_HELM_REINSTALL::chart,
                chart_namespace,
                chart,
                namespace,
                claims,
                resource = "helmchart"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn helm_object(policy: Option<&str>) -> Value {
        json!({
            "metadata": { "namespace": "kube-system", "name": "wiki" },
            "spec": { "targetNamespace": "blog", "failurePolicy": policy },
        })
    }

    fn plain(name: &str) -> Value {
        json!({ "metadata": { "namespace": "blog", "name": name, "uid": name } })
    }

    fn in_release(name: &str) -> Value {
        let mut object = plain(name);
        object["metadata"]["annotations"] = json!({ "meta.helm.sh/release-name": "wiki", "meta.helm.sh/release-namespace": "blog" });
        object
    }

    fn annotated(mut object: Value, key: &str, value: &str) -> Value {
        object["metadata"]["annotations"][key] = value.into();
        object
    }

    fn owned_by(kind: &str, uid: &str) -> Value {
        let mut claim = plain("data");
        claim["metadata"]["ownerReferences"] = json!([{ "kind": kind, "uid": uid }]);
        claim
    }

    fn is_reported(chart: &Value, namespace: &Value, claim: &Value) -> bool {
        let mut scan = Scan::default();
        scan.add_chart(chart);
        scan.add_namespace(namespace);
        scan.add_owner(&in_release("database"));
        scan.add_owner(&plain("other"));
        scan.add_claim(claim);
        !scan.finish().is_empty()
    }

    #[test]
    fn config_overrides_the_policy_of_the_chart() {
        for (chart, config, patched) in [
            (None, None, Some("helmchart")),
            (Some("reinstall"), None, Some("helmchart")),
            (Some("abort"), Some("reinstall"), Some("helmchartconfig")),
            (Some("reinstall"), Some("abort"), None),
            (Some("abort"), None, None),
            (Some("retry"), None, None),
        ] {
            let mut scan = Scan::default();
            scan.add_config(&helm_object(config));
            scan.add_chart(&helm_object(chart));
            scan.add_claim(&in_release("data"));
            let problems = scan.finish();
            assert_eq!(problems.len(), patched.iter().len(), "{chart:?} {config:?}");
            for (problem, resource) in problems.iter().zip(patched) {
                let command = format!("-n kube-system patch {resource} wiki ");
                assert!(problem.fix_or_default().contains(&command), "{problem}");
                assert!(problem.message().contains("blog/data"), "{problem}");
            }
        }
    }

    #[test]
    fn claim_is_deleted_with_its_release_its_owner_or_its_namespace() {
        let chart = &helm_object(None);
        let kept = annotated(in_release("data"), "helm.sh/resource-policy", "keep");
        let foreign = annotated(in_release("data"), "meta.helm.sh/release-namespace", "shop");
        for (claim, is_deleted) in [
            (in_release("data"), true),
            (owned_by("StatefulSet", "database"), true),
            (owned_by("StatefulSet", "other"), false),
            (plain("data"), false),
            (kept.clone(), false),
            (foreign, false),
        ] {
            let is_reported = is_reported(chart, &plain("blog"), &claim);
            assert_eq!(is_reported, is_deleted, "{claim}");
        }
        assert!(is_reported(chart, &in_release("blog"), &kept));
        let ephemeral = owned_by("Pod", "web");
        assert!(!is_reported(chart, &in_release("blog"), &ephemeral));
        let rehearsal = annotated(plain("blog"), REHEARSAL_OF, "shop");
        assert!(!is_reported(chart, &rehearsal, &in_release("data")));
    }

    #[test]
    fn release_is_in_the_namespace_of_a_chart_without_a_target() {
        let claim = &in_release("data");
        assert!(is_reported(&plain("wiki"), &plain("blog"), claim));
        for (key, value) in [(UNMANAGED, ""), ("hepto-node/monitor", "false")] {
            let chart = annotated(plain("wiki"), key, value);
            assert!(!is_reported(&chart, &plain("blog"), claim));
        }
    }
}
