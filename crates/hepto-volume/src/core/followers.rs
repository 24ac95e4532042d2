//! Which pods without a claim an operation restarts, so that they join the volumes.

use std::collections::BTreeSet;

use hepto_kube::storage::Pod;

/// Returns the UIDs of the pods that would prefer another node now. `None` until the pods with
/// claims, which attract them, are all on one node.
///
/// A failover keeps the pods that are Ready: their replacements might not start during the outage.
pub fn misplaced(pods: &[Pod], is_failover: bool) -> Option<BTreeSet<String>> {
    let members = pods
        .iter()
        .filter(|pod| pod.is_colocated && !pod.is_terminating);
    let (followers, users): (Vec<_>, Vec<_>) = members.partition(|pod| pod.claims.is_empty());
    let node = &users.first()?.node;
    if node.is_none() || users.iter().any(|pod| pod.node != *node) {
        return None;
    }
    let misplaced = followers.into_iter().filter(|pod| {
        let may_restart =
            matches!(pod.kind(), "Deployment" | "StatefulSet") && !(is_failover && pod.is_ready());
        may_restart && pod.volumes.host_paths.is_empty() && pod.node.is_some() && pod.node != *node
    });
    Some(misplaced.map(|pod| pod.uid.clone()).collect())
}

#[cfg(test)]
mod tests {
    use hepto_kube::storage::Readiness;

    use super::*;

    fn pod(workload: &str, node: Option<&str>, claim: Option<&str>) -> Pod {
        Pod {
            uid: workload.into(),
            workload: workload.into(),
            node: node.map(Into::into),
            claims: claim.into_iter().map(Into::into).collect(),
            is_colocated: true,
            readiness: Readiness::Ready,
            ..Pod::default()
        }
    }

    #[test]
    fn only_replaceable_followers_on_other_nodes_restart() {
        let pods = [
            pod("StatefulSet/db", Some("new"), Some("data")),
            pod("Deployment/cache", Some("old"), None),
            pod("Deployment/arrived", Some("new"), None),
            pod("Deployment/pending", None, None),
            pod("Job/cron", Some("old"), None),
            Pod {
                readiness: Readiness::Crashing,
                ..pod("Deployment/web", Some("old"), None)
            },
            Pod {
                is_colocated: false,
                ..pod("Deployment/replicas", Some("old"), None)
            },
        ];
        let restarted = |is_failover| {
            misplaced(&pods, is_failover)
                .unwrap()
                .into_iter()
                .collect::<Vec<_>>()
        };
        assert_eq!(restarted(false), ["Deployment/cache", "Deployment/web"]);
        assert_eq!(restarted(true), ["Deployment/web"]);
    }

    #[test]
    fn nothing_restarts_while_the_application_is_pending_or_split() {
        for (first, second) in [
            (None, None),
            (Some("new"), None),
            (Some("new"), Some("old")),
        ] {
            let pods = [
                pod("StatefulSet/db", first, Some("data")),
                pod("Deployment/web", second, Some("files")),
                pod("Deployment/cache", Some("old"), None),
            ];
            assert_eq!(misplaced(&pods, false), None);
        }
    }
}
