//! The pods that an operator has yet to create. An operation waits only for the workloads that it knows.

use std::collections::{BTreeMap, BTreeSet};

use hepto_kube::storage::{Claim, Workloads};

use crate::cloudnative_pg::Instance;

/// Claims of which a running application uses at least one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Owner<'a> {
    Database(&'a str),
    /// It may also own claims that only its Jobs use.
    OtherOperator,
    /// Known by the name of its first claim.
    StatefulSet(&'a str),
}

/// The state of an application whose data is restored.
pub struct Restored<'a> {
    /// What runs in its namespace.
    pub workloads: &'a Workloads,
    /// The databases that should have no pod.
    pub stopped_databases: BTreeSet<&'a str>,
    /// Its objects have come from a backup, which omits the StatefulSets that an operator owns.
    pub is_recreated: bool,
}

impl Restored<'_> {
    /// Returns a claim that still needs a Ready pod.
    pub fn unused_claim<'c>(&self, claims: &[&'c Claim]) -> Option<&'c Claim> {
        let mut groups = BTreeMap::<_, Vec<&Claim>>::new();
        for &claim in claims {
            if let Some(owner) = self.owner(claim) {
                groups.entry(owner).or_default().push(claim);
            }
        }
        let is_used = |claim: &&Claim| {
            let mut pods = self.workloads.pods.iter();
            pods.any(|pod| pod.is_ready() && pod.claims.contains(&claim.name))
        };
        let unused = groups
            .into_values()
            .find(|group| !group.iter().any(is_used))?;
        unused.into_iter().max_by_key(|claim| {
            Instance::of(&claim.template).is_some_and(|instance| instance.is_primary)
        })
    }

    fn owner<'c>(&self, claim: &'c Claim) -> Option<Owner<'c>> {
        if let Some(Instance { database, .. }) = Instance::of(&claim.template) {
            let is_stopped = self.stopped_databases.contains(database);
            return (!is_stopped).then_some(Owner::Database(database));
        }
        let replicas = self
            .workloads
            .replicas
            .iter()
            .find_map(|(workload, count)| {
                let name = workload.strip_prefix("StatefulSet/")?;
                claim
                    .name
                    .ends_with(&format!("-{name}-0"))
                    .then_some(*count)
            });
        match replicas {
            Some(0) => None,
            Some(_) => Some(Owner::StatefulSet(&claim.name)),
            None if claim.has_operator => Some(Owner::OtherOperator),
            None if self.is_recreated && claim.name.ends_with("-0") => {
                Some(Owner::StatefulSet(&claim.name))
            }
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use hepto_kube::storage::{Pod, Readiness};

    use super::*;
    use crate::cloudnative_pg::template;

    fn claim(name: &str) -> Claim {
        Claim {
            name: name.into(),
            ..Claim::default()
        }
    }

    fn database() -> Claim {
        Claim {
            template: template("db-1", "primary"),
            ..claim("db-1")
        }
    }

    fn restored(workloads: &Workloads) -> Restored<'_> {
        Restored {
            workloads,
            stopped_databases: BTreeSet::new(),
            is_recreated: true,
        }
    }

    #[test]
    fn claim_of_an_operator_needs_a_ready_pod() {
        let owned = Claim {
            has_operator: true,
            ..claim("store")
        };
        for claim in [&database(), &owned, &claim("data-queue-0")] {
            let mut workloads = Workloads::default();
            assert_eq!(restored(&workloads).unused_claim(&[claim]), Some(claim));
            workloads.pods.push(Pod {
                claims: [claim.name.clone()].into(),
                ..Pod::default()
            });
            assert_eq!(restored(&workloads).unused_claim(&[claim]), Some(claim));
            workloads.pods[0].readiness = Readiness::Ready;
            assert_eq!(restored(&workloads).unused_claim(&[claim]), None);
        }
    }

    #[test]
    fn stopped_application_needs_no_pod() {
        let mut workloads = Workloads::default();
        workloads.replicas.insert("StatefulSet/queue".into(), 0);
        let mut restored = restored(&workloads);
        restored.stopped_databases.insert("db");
        let claims = [&database(), &claim("data-queue-0"), &claim("archive")];
        assert_eq!(restored.unused_claim(&claims), None);
        restored.is_recreated = false;
        assert_eq!(restored.unused_claim(&[&claim("data-uninstalled-0")]), None);
    }
}
