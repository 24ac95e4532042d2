//! Derives the state of an HA cluster from the members' records, without I/O. Only the first master
//! may bootstrap the cluster, and it joins instead if any other node has etcd data.

use hepto_base::name::NodeName;
use hepto_config::Masters;
use hepto_k3s::lifecycle::Cluster;
use hepto_mesh::record::Datastore;

/// This node's view of a member.
pub(super) struct Member<'a> {
    pub name: &'a NodeName,
    /// As published in its record.
    pub datastore: Datastore,
    pub is_live: bool,
}

/// One node's view of the masters of an HA cluster.
pub(super) struct HaMasters {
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
    pub fn cluster_state(&mut self, members: &[Member<'_>]) -> Cluster {
        let reports = |name: &NodeName, state: Datastore| {
            let mut live = members.iter().filter(|member| member.is_live);
            live.any(|member| member.name == name && member.datastore == state)
        };
        let serves = |name: &&NodeName| reports(name, Datastore::Serving);
        let server = self.server.as_ref().filter(serves);
        let server = server.or_else(|| self.masters.iter().find(serves));
        // A master that was removed from the config serves until it has left etcd.
        let server = server.or_else(|| members.iter().map(|member| member.name).find(serves));
        self.server = server.cloned();
        if let Some(server) = &self.server {
            return Cluster::Serving(server.clone());
        }
        // This includes former masters and unreachable ones.
        let has_data = |member: &&Member<'_>| {
            matches!(member.datastore, Datastore::Member | Datastore::Serving)
        };
        let holders = members.iter().filter(has_data).map(|member| member.name);
        if let Some(holders) = join_names(holders) {
            return Cluster::Offline(format!(
                "a working master: start {holders}, where the cluster's data is"
            ));
        }
        let first = self.masters.first();
        if *first != self.own {
            return Cluster::Pending(format!("{first}, the first master, to create the cluster"));
        }
        let others = self.masters.iter().filter(|name| **name != self.own);
        match join_names(others.filter(|name| !reports(name, Datastore::Empty))) {
            None => Cluster::Absent,
            Some(missing) => Cluster::Pending(format!(
                "{missing}: a cluster with several masters is created once all of them are \
                 reachable and have no data"
            )),
        }
    }

    /// Describes the missing masters if the reachable ones have no quorum.
    pub fn missing_for_quorum(&self, members: &[Member<'_>]) -> Option<String> {
        let is_online = |name: &&NodeName| {
            let mut live = members.iter().filter(|member| member.is_live);
            **name == self.own || live.any(|member| member.name == *name)
        };
        let online = self.masters.iter().filter(is_online).count();
        let all = self.masters.iter().count();
        let missing = join_names(self.masters.iter().filter(|name| !is_online(name)))?;
        (online * 2 <= all).then(|| {
            let needed = all / 2 + 1 - online;
            format!("{needed} of {missing} must come back online")
        })
    }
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
        let names: Vec<NodeName> = others.iter().map(|(other, ..)| name(other)).collect();
        let members = names.iter().zip(others);
        let members: Vec<Member<'_>> = members
            .map(|(name, (_, datastore, is_live))| Member {
                name,
                datastore: *datastore,
                is_live: *is_live,
            })
            .collect();
        ha.cluster_state(&members)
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
    fn missing_masters_are_reported_without_quorum() {
        let missing = |own: &str, online: &[&str]| {
            let ha = view_of(own);
            let online: Vec<NodeName> = online.iter().map(|online| name(online)).collect();
            let members = online.iter().map(|name| Member {
                name,
                datastore: Datastore::Member,
                is_live: true,
            });
            ha.missing_for_quorum(&members.collect::<Vec<_>>())
        };
        assert_eq!(missing("mars", &["venus"]), None);
        let text = missing("mars", &["ceres"]).expect("one of three");
        assert_eq!(text, "1 of venus, pluto must come back online");
        let text = missing("ceres", &[]).expect("none of three");
        assert_eq!(text, "2 of mars, venus, pluto must come back online");
        assert_eq!(missing("ceres", &["mars", "pluto"]), None);
    }

    #[test]
    fn half_of_the_masters_is_no_quorum() {
        let masters = Masters::new(["mars", "venus"].map(name).into()).unwrap();
        let ha = HaMasters::new(&name("mars"), &masters).unwrap();
        let text = ha.missing_for_quorum(&[]).unwrap();
        assert_eq!(text, "1 of venus must come back online");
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
