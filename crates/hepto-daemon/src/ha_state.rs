//! Derives the state of an HA cluster from the members' records, without I/O. Only the first master
//! may bootstrap the cluster, and it joins instead if any other node has etcd data.

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::Masters;
use hepto_k3s::lifecycle::Cluster;
use hepto_mesh::record::Datastore;

/// This node's view of a member.
pub struct Member<'a> {
    /// Its name.
    pub name: &'a NodeName,
    /// As published in its record.
    pub datastore: Datastore,
    /// Time of that datastore's last cluster reset, or the epoch.
    pub reset_at: Timestamp,
    /// It has a session with this node.
    pub is_live: bool,
}

/// What this node's own disk has.
#[derive(Debug, Clone, Copy, Default)]
pub struct OwnDatastore {
    /// Time of its last cluster reset, or the epoch.
    pub reset_at: Timestamp,
    /// It is still SQLite.
    pub is_standalone: bool,
}

/// One node's view of the masters of an HA cluster.
pub struct HaMasters {
    own: NodeName,
    masters: Masters,
    /// The server to join through. It stays the same for as long as it serves.
    server: Option<NodeName>,
}

impl HaMasters {
    /// Returns `None` for a cluster with a single master.
    pub fn new(own: &NodeName, masters: &Masters) -> Option<HaMasters> {
        masters.is_ha().then(|| HaMasters {
            own: own.clone(),
            masters: masters.clone(),
            server: None,
        })
    }

    /// Derives the cluster state from the other members.
    pub fn cluster_state(&mut self, members: &[Member<'_>], own: OwnDatastore) -> Cluster {
        let latest_reset = latest_served_reset(&self.masters, members).max(own.reset_at);
        let live = |name: &NodeName| {
            let mut members = members.iter();
            members.find(|member| member.is_live && member.name == name)
        };
        let is_empty =
            |name: &NodeName| live(name).is_some_and(|member| member.datastore == Datastore::Empty);
        // A master that missed a later cluster reset must not be joined.
        let serves = |name: &&NodeName| {
            live(name).is_some_and(|member| {
                member.datastore == Datastore::Serving && member.reset_at >= latest_reset
            })
        };
        let server = self.server.as_ref().filter(serves);
        let server = server.or_else(|| self.masters.iter().find(serves));
        // A master that was removed from the config serves until it has left etcd.
        let server = server.or_else(|| members.iter().map(|member| member.name).find(serves));
        self.server = server.cloned();
        if let Some(server) = &self.server {
            return Cluster::Serving(server.clone());
        }
        // This includes former masters and unreachable ones.
        let holders = members
            .iter()
            .filter(|member| matches!(member.datastore, Datastore::Member | Datastore::Serving));
        if own.is_standalone {
            // Their records may be from before a takeover, and must not stop the only API server.
            let current =
                holders.filter(|member| member.is_live && self.masters.contains(member.name));
            if let Some(holders) = join_names(current.map(|member| member.name)) {
                return Cluster::Offline(format!(
                    "{holders} to serve, where etcd has replaced this master's SQLite datastore"
                ));
            }
        } else if let Some(holders) = join_names(holders.map(|member| member.name)) {
            return Cluster::Offline(format!(
                "a working master: start {holders}, where the cluster's data is"
            ));
        }
        let first = self.masters.first();
        if *first != self.own {
            return Cluster::Pending(format!("{first}, the first master, to create the cluster"));
        }
        let others = self.masters.iter().filter(|name| **name != self.own);
        match join_names(others.filter(|name| !is_empty(name))) {
            None => Cluster::Absent,
            Some(missing) => Cluster::Pending(format!(
                "{missing}: a cluster with several masters is created once all of them are \
                 reachable and have no data"
            )),
        }
    }
}

/// Returns the time of the latest cluster reset among the reachable, serving masters, or the epoch.
pub fn latest_served_reset(masters: &Masters, members: &[Member<'_>]) -> Timestamp {
    let serving = members.iter().filter(|member| {
        member.is_live && member.datastore == Datastore::Serving && masters.contains(member.name)
    });
    let latest = serving.map(|member| member.reset_at).max();
    latest.unwrap_or(Timestamp::EPOCH)
}

/// Joins names with commas. Returns `None` if there are none.
fn join_names<'a>(names: impl Iterator<Item = &'a NodeName>) -> Option<String> {
    let names: Vec<&str> = names.map(NodeName::as_str).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        text.parse().expect("a name")
    }

    /// The view of `own`, with the masters mars, venus and pluto.
    fn view_of(own: &str) -> HaMasters {
        let masters = Masters::new(["mars", "venus", "pluto"].map(name).into()).expect("three");
        HaMasters::new(&name(own), &masters).expect("an HA cluster")
    }

    fn initial_state(own: &str, others: &[(&str, Datastore, bool)]) -> Cluster {
        cluster_state(&mut view_of(own), others)
    }

    fn cluster_state(ha: &mut HaMasters, others: &[(&str, Datastore, bool)]) -> Cluster {
        state_with(ha, others, OwnDatastore::default())
    }

    fn state_with(
        ha: &mut HaMasters,
        others: &[(&str, Datastore, bool)],
        own: OwnDatastore,
    ) -> Cluster {
        let names: Vec<NodeName> = others.iter().map(|(other, ..)| name(other)).collect();
        let members = names.iter().zip(others);
        let members: Vec<Member<'_>> = members
            .map(|(name, (_, datastore, is_live))| Member {
                name,
                datastore: *datastore,
                reset_at: Timestamp::EPOCH,
                is_live: *is_live,
            })
            .collect();
        ha.cluster_state(&members, own)
    }

    fn assert_waits_for(cluster: Cluster, expected: &str) {
        assert!(
            matches!(&cluster, Cluster::Pending(what) | Cluster::Offline(what) if what.contains(expected)),
            "{cluster:?}"
        );
    }

    #[test]
    fn first_master_bootstraps_when_all_others_are_empty() {
        use Datastore::{Empty, Unknown};
        let none = [("venus", Empty, true), ("pluto", Empty, true)];
        assert_eq!(initial_state("mars", &none), Cluster::Absent);
        assert_waits_for(initial_state("venus", &none), "mars, the first");
        assert_waits_for(initial_state("mars", &none[..1]), "pluto: a cluster");
        assert_waits_for(initial_state("mars", &[]), "venus, pluto: a cluster");
        for uncertain in [("pluto", Empty, false), ("pluto", Unknown, true)] {
            assert_waits_for(
                initial_state("mars", &[none[0], uncertain]),
                "pluto: a cluster",
            );
        }
        // An offline master, and a former master.
        for holder in [
            ("pluto", Datastore::Member, false),
            ("ceres", Datastore::Member, false),
        ] {
            let all = [none[0], none[1], holder];
            assert_waits_for(initial_state("mars", &all), &format!("start {}", holder.0));
        }
    }

    #[test]
    fn only_a_live_master_with_data_stops_a_sqlite_master() {
        use Datastore::{Empty, Member, Serving};
        let own = OwnDatastore {
            is_standalone: true,
            ..OwnDatastore::default()
        };
        let state = |pluto, ceres| {
            let others = [("venus", Empty, true), pluto, ceres];
            state_with(&mut view_of("mars"), &others, own)
        };
        for former in [("ceres", Serving, false), ("ceres", Member, true)] {
            assert_eq!(state(("pluto", Empty, true), former), Cluster::Absent);
            let offline = state(("pluto", Serving, false), former);
            assert!(matches!(offline, Cluster::Pending(_)));
            let live = state(("pluto", Member, true), former);
            assert!(matches!(live, Cluster::Offline(_)));
        }
    }

    #[test]
    fn join_target_is_sticky_while_it_serves() {
        use Datastore::Serving;
        let mut ha = view_of("ceres");
        let mut update = |mars, venus, live| {
            cluster_state(&mut ha, &[("mars", mars, true), ("venus", venus, live)])
        };
        assert_eq!(
            update(Datastore::Member, Serving, true),
            Cluster::Serving(name("venus"))
        );
        assert_eq!(
            update(Serving, Serving, true),
            Cluster::Serving(name("venus"))
        );
        assert_eq!(
            update(Serving, Serving, false),
            Cluster::Serving(name("mars"))
        );
        assert_waits_for(
            update(Datastore::Member, Serving, false),
            "start mars, venus",
        );
    }
}
