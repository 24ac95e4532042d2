//! Keeps the k3s server settings equal on all masters by comparing the digests in their records.
//! Only the check before a reload does I/O.
//!
//! | this master | if another master's settings differ |
//! |---|---|
//! | is an agent that is reloaded to become one | the reload is refused |
//! | is not an etcd member yet | k3s does not start; a single master does not migrate to etcd |
//! | is a member with changed settings | k3s keeps the old ones until all masters have changed |
//! | is a member with unchanged settings | `status` reports it |
//!
//! A master of a release that publishes no digest cannot be compared, and blocks nothing.

use std::collections::BTreeMap;
use std::path::Path;

use hepto_config::{Config, Masters};
use hepto_control::Client;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::lifecycle::Cluster;
use hepto_k3s::server_settings::{ServerSettings, SettingsDigest};
use hepto_mesh::record::Datastore;
use hepto_status::{Role, StatusClient};

use crate::core::OtherMaster;

/// The digest of this node's settings; `None` unless it is a master with k3s.
pub fn digest(config: &Config) -> Option<SettingsDigest> {
    if !config.is_master() {
        return None;
    }
    let k3s = config.k3s.as_ref()?;
    let mut networks = [&config.cluster.pod_cidrs, &config.cluster.service_cidrs].map(Vec::clone);
    if !hepto_net::has_ipv6() {
        for list in &mut networks {
            list.retain(|network| network.addr().is_ipv4());
        }
    }
    let [pods, services] = &networks;
    Some(ServerSettings::configured(&k3s.args, pods, services).digest())
}

/// The masters whose settings differ from `own`, each with the flags:
/// `--disable on mars; --disable on venus`.
fn differences<'a>(
    own: &SettingsDigest,
    others: impl Iterator<Item = (&'a str, &'a SettingsDigest)>,
) -> Option<String> {
    let differences: Vec<String> = others
        .filter_map(|(name, digest)| Some(format!("{} on {name}", own.difference(digest)?)))
        .collect();
    (!differences.is_empty()).then(|| differences.join("; "))
}

/// Compares this master's settings with those of the others.
pub(super) struct Comparison<'a> {
    pub own: &'a SettingsDigest,
    pub masters: &'a Masters,
    pub others: Vec<OtherMaster>,
}

impl Comparison<'_> {
    fn differences(&self, counts: impl Fn(&OtherMaster) -> bool) -> Option<String> {
        let others = self.others.iter().filter(|other| counts(other));
        let digests =
            others.filter_map(|other| Some((other.name.as_str(), other.server_settings.as_ref()?)));
        differences(self.own, digests)
    }

    /// Restricts `cluster` for a master without etcd data: it must not create or join a cluster
    /// with different settings.
    pub fn gate(&self, cluster: Cluster) -> Cluster {
        let differences = match cluster {
            Cluster::Absent => self.differences(|_| true),
            // Ignore masters that are still waiting to join.
            Cluster::Serving(_) => {
                self.differences(|other| other.is_live && other.datastore != Datastore::Empty)
            }
            Cluster::Pending(_) | Cluster::Offline(_) => None,
        };
        let Some(differences) = differences else {
            return cluster;
        };
        let awaited = format!("equal server settings on all masters (different: {differences})");
        match cluster {
            Cluster::Absent => Cluster::Pending(awaited),
            _ => Cluster::Offline(awaited),
        }
    }

    /// The masters, online or not, that are not known to have this master's settings.
    pub fn pending(&self, own_name: &str) -> Vec<String> {
        let agrees = |other: &OtherMaster| match &other.server_settings {
            Some(digest) => self.own.difference(digest).is_none(),
            // A master of an earlier release; otherwise it is starting, or still an agent.
            None => other.datastore != Datastore::Unknown,
        };
        let names = self.masters.iter().filter(|name| name.as_str() != own_name);
        names
            .filter(|name| {
                !self
                    .others
                    .iter()
                    .any(|other| other.name == **name && agrees(other))
            })
            .map(ToString::to_string)
            .collect()
    }

    /// The problem for `status`. `is_held` means that k3s runs with its previous settings.
    pub fn problem(&self, own_name: &str, is_held: bool) -> Option<Diagnostic> {
        let differences = self.differences(|_| true);
        if !is_held {
            let differences = differences?;
            return Some(diagnostic!(W_K3S_SERVER_SETTINGS::different, differences));
        }
        let masters = differences.unwrap_or_else(|| self.pending(own_name).join(", "));
        Some(diagnostic!(W_K3S_SERVER_SETTINGS::pending, masters))
    }
}

/// Refuses to reload a running agent as a master with other settings than the cluster's: its k3s
/// would stop and not start again.
///
/// # Errors
/// `E-K3S-SERVER-SETTINGS`.
pub fn check_before_reload(config: &Config, run_directory: &Path) -> Result<(), Diagnostic> {
    if !config.cluster.masters.is_ha() {
        return Ok(());
    }
    let Some(own) = digest(config) else {
        return Ok(());
    };
    // If the node does not respond, the same comparison still keeps k3s from starting.
    let response = Client::connect(run_directory).map(|mut client| client.status());
    let Ok(Ok(status)) = response else {
        return Ok(());
    };
    if status.role != Role::Agent {
        return Ok(());
    }
    let Some(k3s) = status.k3s else {
        return Ok(());
    };
    let is_master = |name: &str| {
        config
            .cluster
            .masters
            .iter()
            .any(|master| master.as_str() == name)
    };
    let digests: BTreeMap<&str, SettingsDigest> = k3s
        .server_settings
        .iter()
        .filter(|(name, _)| is_master(name))
        .filter_map(|(name, hex)| Some((name.as_str(), SettingsDigest::from_hex(hex)?)))
        .collect();
    match differences(&own, digests.iter().map(|(name, digest)| (*name, digest))) {
        None => Ok(()),
        Some(differences) => Err(diagnostic!(E_K3S_SERVER_SETTINGS, differences)),
    }
}

#[cfg(test)]
mod tests {
    use Datastore::{Empty, Member, Serving, Unknown};

    use super::*;

    const TRAEFIK: Option<&str> = Some("--disable=");
    const DEFAULTS: Option<&str> = Some("--debug");

    /// Another master: its `k3s.args` if it publishes a digest, its datastore, whether it is
    /// online.
    type Other = (Option<&'static str>, Datastore, bool);

    /// Runs `check` on mars, which has Traefik, beside venus and pluto.
    fn on_mars<T>(others: &[Other], check: impl FnOnce(Comparison<'_>) -> T) -> T {
        let digest = |arg: &str| ServerSettings::configured(&[arg.to_owned()], &[], &[]).digest();
        let names = ["mars", "venus", "pluto"].map(|name| name.parse().expect("a name"));
        let masters = Masters::new(names.to_vec()).expect("three");
        let others = names[1..].iter().zip(others);
        let others = others.map(|(name, (args, datastore, is_live))| OtherMaster {
            name: name.clone(),
            is_live: *is_live,
            datastore: *datastore,
            reset_at: hepto_base::Timestamp::EPOCH,
            server_settings: args.map(digest),
        });
        check(Comparison {
            own: &digest("--disable="),
            masters: &masters,
            others: others.collect(),
        })
    }

    #[test]
    fn cluster_is_created_only_with_equal_settings() {
        let gate = |pluto| {
            let others = [(TRAEFIK, Empty, true), (pluto, Empty, true)];
            on_mars(&others, |comparison| comparison.gate(Cluster::Absent))
        };
        assert_eq!(gate(TRAEFIK), Cluster::Absent);
        assert_eq!(gate(None), Cluster::Absent, "an earlier release");
        let blocked = gate(DEFAULTS);
        assert!(
            matches!(&blocked, Cluster::Pending(what) if what.contains("--disable on pluto")),
            "{blocked:?}"
        );
    }

    #[test]
    fn joining_depends_on_the_members_that_are_online() {
        let served = || Cluster::Serving("venus".parse().unwrap());
        let joins = |pluto| {
            on_mars(&[(TRAEFIK, Serving, true), pluto], |comparison| {
                comparison.gate(served())
            }) == served()
        };
        assert!(joins((TRAEFIK, Serving, true)));
        assert!(joins((DEFAULTS, Empty, true)));
        assert!(joins((DEFAULTS, Serving, false)));
        assert!(!joins((DEFAULTS, Serving, true)));
        assert!(!joins((DEFAULTS, Member, true)));
    }

    #[test]
    fn new_settings_wait_for_every_master() {
        let pending =
            |others: &[Other]| on_mars(others, |comparison| comparison.pending("mars").join(" "));
        let venus = (TRAEFIK, Serving, true);
        assert_eq!(pending(&[]), "venus pluto", "no record is loaded yet");
        assert_eq!(pending(&[venus, (DEFAULTS, Serving, false)]), "pluto");
        assert_eq!(pending(&[venus, (None, Unknown, true)]), "pluto");
        assert_eq!(pending(&[venus, (None, Serving, true)]), "");
        assert_eq!(pending(&[venus, (TRAEFIK, Member, false)]), "");
    }

    #[test]
    fn status_names_master_and_flag() {
        let problem = |pluto, is_held| {
            let others = [(TRAEFIK, Serving, true), (pluto, Serving, true)];
            on_mars(&others, |comparison| comparison.problem("mars", is_held))
        };
        let differences = "--disable on pluto";
        assert_eq!(problem(TRAEFIK, false), None);
        assert_eq!(
            problem(DEFAULTS, false),
            Some(diagnostic!(W_K3S_SERVER_SETTINGS::different, differences))
        );
        assert_eq!(
            problem(DEFAULTS, true),
            Some(diagnostic!(
                W_K3S_SERVER_SETTINGS::pending,
                masters = differences
            ))
        );
    }
}
