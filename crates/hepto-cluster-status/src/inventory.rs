//! The applications and sites that a master knows, and the nodes that they depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::{Seconds, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A master's last view of Kubernetes.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Inventory {
    /// Seconds since the master read it.
    pub age_s: Seconds,
    /// The zone of each node that has one.
    pub zones: BTreeMap<String, String>,
    /// The version of each node's kubelet.
    pub k3s_versions: BTreeMap<String, String>,
    /// Sorted by namespace.
    pub applications: Vec<Application>,
    /// Sorted by host.
    pub sites: Vec<Site>,
    /// Whether CoreDNS has a ready pod. Absent if none is expected, or if the master's release does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_ready: Option<bool>,
}

/// A namespace that has or wants pods, or has volumes or sites.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Application {
    /// Its name.
    pub namespace: String,
    /// The nodes of its pods and volumes; without any, the last known ones.
    #[schemars(with = "Vec<String>")]
    pub nodes: BTreeSet<String>,
    /// The number of its pods, including wanted ones that do not exist. Jobs and DaemonSets do not count.
    pub pods: u64,
    /// How many of them are ready.
    pub ready_pods: u64,
    /// Its local-path volumes, and the other data that only one node has.
    pub volumes: Vec<Volume>,
}

impl Application {
    /// Returns the applications that these volumes belong to, without their pods.
    pub fn from_volumes(volumes: Vec<Volume>) -> Vec<Application> {
        let mut applications = BTreeMap::<String, Application>::new();
        for volume in volumes {
            let namespace = volume.name.split(['/', ' ']).next().unwrap_or_default();
            let application = applications.entry(namespace.into()).or_default();
            application.namespace = namespace.into();
            application.nodes.insert(volume.primary.clone());
            application.volumes.push(volume);
        }
        applications.into_values().collect()
    }

    /// Whether its pods are ready, and each volume that is not excluded has a backup.
    pub fn is_healthy(&self) -> bool {
        let has_backup = |volume: &Volume| volume.excluded || !volume.backups.is_empty();
        self.ready_pods >= self.pods && self.volumes.iter().all(has_backup)
    }
}

/// A volume and its backups.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Volume {
    /// `NAMESPACE/CLAIM` or `NAMESPACE (hostPath PATH)`.
    pub name: String,
    /// The node that holds the live data.
    pub primary: String,
    /// Whether an annotation disables its backups.
    pub excluded: bool,
    /// The age in seconds of the newest known backup, by backup node.
    pub backups: BTreeMap<String, Seconds>,
    /// Whether it fails over without an administrator.
    pub automatic: bool,
    /// The estimated seconds of a failover; `null` if no node could take over.
    pub estimate_s: Option<Seconds>,
    /// The nodes in other homes that run other instances of the same database.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<String>,
    /// Present and `true` if it is not a local-path volume, so that it never fails over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uncovered: bool,
    /// Present and `true` if a failover would be refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
    /// Present and `true` if a failover needs `--force`, because a backup node is offline too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_force: bool,
}

impl Volume {
    /// Whether a failover of its application leaves it out.
    pub fn stays_behind(&self) -> bool {
        self.excluded || self.uncovered
    }
}

/// A host of an Ingress, an HTTPRoute or an IngressRoute.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Site {
    /// The host name.
    pub host: String,
    /// Its application.
    pub namespace: String,
    /// The nodes of that application.
    #[schemars(with = "Vec<String>")]
    pub nodes: BTreeSet<String>,
    /// Seconds for which requests have failed, one of its Services has had no ready pod, or no Gateway has served it; otherwise `null`.
    pub down_s: Option<Seconds>,
    /// The ingress node that has requested it. Without this and `down_s`, it is unchecked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_by: Option<String>,
    /// The certificate's state, as in `ingress status`; `null` without `ingress enable`.
    pub certificate: Option<String>,
    /// The certificate's expiry in seconds since the Unix epoch.
    #[schemars(with = "Option<u64>")]
    pub not_after: Option<Timestamp>,
}

impl Inventory {
    /// Whether several polls are missing, so that this is only the last known state.
    pub fn is_stale(&self) -> bool {
        self.age_s > Seconds(180)
    }

    pub(crate) fn volumes_mut(&mut self) -> impl Iterator<Item = &mut Volume> {
        self.applications
            .iter_mut()
            .flat_map(|application| &mut application.volumes)
    }

    /// Advances the ages. They are relative, so the clocks of two nodes need not agree.
    pub(crate) fn advance(&mut self, elapsed: Seconds) {
        self.age_s = self.age_s.saturating_add(elapsed);
        for age in self
            .volumes_mut()
            .flat_map(|volume| volume.backups.values_mut())
        {
            *age = age.saturating_add(elapsed);
        }
    }

    /// Clears what changes by itself: times, and the pod counts during a rollout.
    pub(crate) fn without_times(mut self) -> Inventory {
        self.advance(Seconds(u64::MAX));
        for volume in self.volumes_mut() {
            volume.estimate_s = volume.estimate_s.and(Some(Seconds(0)));
        }
        for application in &mut self.applications {
            application.pods = 0;
            application.ready_pods = application.ready_pods.min(1);
        }
        for site in &mut self.sites {
            site.down_s = site.down_s.and(Some(Seconds(0)));
        }
        self
    }
}

impl Site {
    /// Whether it was not requested, and is not known to be down.
    pub fn is_unchecked(&self) -> bool {
        self.down_s.is_none() && self.checked_by.is_none()
    }

    /// Whether neither it nor its certificate is known to need attention.
    pub fn is_healthy(&self) -> bool {
        let certificate = self.certificate.as_deref();
        self.down_s.is_none() && matches!(certificate, None | Some("unknown" | "valid"))
    }

    /// The day on which the certificate expires: `2027-03-25`.
    pub fn expiry_date(&self) -> Option<String> {
        const END_OF_YEAR_9999: Timestamp = Timestamp(253_402_300_799);
        let time = UNIX_EPOCH + Duration::from_secs(self.not_after?.min(END_OF_YEAR_9999).0);
        Some(format!(
            "{:.10}",
            humantime::format_rfc3339(time).to_string()
        ))
    }
}
