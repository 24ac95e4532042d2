use hepto_config::master_state::ListedMaster;
use hepto_config::secret_file::SystemRandom;

use super::*;

const MARS: usize = 0;
const VENUS: usize = 1;
const PLUTO: usize = 2;
const CERES: usize = 3;

struct Cluster {
    names: [NodeName; 4],
    keys: [Identity; 4],
}

impl Cluster {
    fn new() -> Cluster {
        Cluster {
            names: ["mars", "venus", "pluto", "ceres"].map(|name| name.parse().expect("a name")),
            keys: std::array::from_fn(|_| Identity::generate(&mut SystemRandom)),
        }
    }

    fn identity(&self, node: usize) -> String {
        hex::encode(self.keys[node].public())
    }

    fn list(&self, version: u64, masters: &[usize], signer: usize) -> MasterList {
        let entry = |node: &usize| ListedMaster {
            name: self.names[*node].clone(),
            identity: self.identity(*node),
        };
        let mut list = MasterList {
            version,
            masters: masters.iter().map(entry).collect(),
            signatures: BTreeMap::new(),
        };
        sign("acides", &mut list, &self.keys[signer]);
        list
    }

    /// The view of `own`, whose config names `master`.
    fn trust(&self, own: usize, master: usize) -> Trust<'_> {
        Trust {
            cluster: "acides",
            own: &self.names[own],
            configured: &self.names[master..=master],
            members: (0..4)
                .map(|node| (self.names[node].clone(), self.identity(node)))
                .collect(),
            revoked: BTreeSet::new(),
        }
    }
}

#[test]
fn offline_node_follows_through_a_master_that_it_never_met() {
    let cluster = Cluster::new();
    let mut trust = cluster.trust(CERES, MARS);
    trust.members.remove("venus");
    let offer = [
        cluster.list(1, &[VENUS], MARS),
        cluster.list(2, &[PLUTO], VENUS),
    ];
    let mut state = MasterState::default();
    assert_eq!(trust.merge(&mut state, &offer[1..]), Outcome::Unverified);
    assert_eq!(trust.merge(&mut state, &offer), Outcome::UpToDate);
    assert_eq!(trust.merge(&mut state, &offer[..1]), Outcome::UpToDate);
    assert_eq!(trust.masters(&state).join(" "), "pluto");
}

#[test]
fn only_a_current_master_changes_the_list() {
    let cluster = Cluster::new();
    let trust = cluster.trust(CERES, MARS);
    let mut state = MasterState::default();
    trust.merge(&mut state, &[cluster.list(1, &[VENUS], MARS)]);
    let mut altered = cluster.list(2, &[PLUTO], VENUS);
    altered.signatures = cluster.list(2, &[VENUS], VENUS).signatures;
    let mut other_cluster = altered.clone();
    sign("bases", &mut other_cluster, &cluster.keys[VENUS]);
    let by_agent = cluster.list(2, &[PLUTO], PLUTO);
    let by_former_master = cluster.list(2, &[MARS], MARS);
    let empty = cluster.list(2, &[], VENUS);
    let last_version = cluster.list(u64::MAX, &[VENUS], VENUS);
    for list in [
        altered,
        last_version,
        other_cluster,
        by_agent,
        by_former_master,
        empty,
    ] {
        assert_eq!(trust.merge(&mut state, &[list]), Outcome::Unverified);
        assert_eq!(state.version(), 1);
    }
}

#[test]
fn countersignature_outlives_the_author() {
    let cluster = Cluster::new();
    let lists = [
        cluster.list(1, &[MARS, VENUS], MARS),
        cluster.list(2, &[VENUS], MARS),
    ];
    let mut ceres = cluster.trust(CERES, MARS);
    let mut state = MasterState::default();
    ceres.merge(&mut state, &lists[..1]);
    ceres.revoked.insert(cluster.identity(MARS));
    assert_eq!(ceres.merge(&mut state, &lists), Outcome::Unverified);

    let venus = cluster.trust(VENUS, MARS);
    let mut signed = MasterState::default();
    venus.merge(&mut signed, &lists);
    venus.countersign(&mut signed, &cluster.keys[VENUS]);
    assert_eq!(ceres.merge(&mut state, &signed.lists), Outcome::UpToDate);

    let mut invited_later = MasterState::default();
    cluster
        .trust(PLUTO, VENUS)
        .merge(&mut invited_later, &signed.lists);
    assert_eq!(invited_later.lists, signed.lists);
}

#[test]
fn first_of_two_concurrent_changes_holds() {
    let cluster = Cluster::new();
    let trust = cluster.trust(MARS, MARS);
    let mut state = MasterState::default();
    trust.merge(&mut state, &[cluster.list(1, &[MARS, VENUS], MARS)]);
    let second = [cluster.list(1, &[MARS, PLUTO], MARS)];
    assert_eq!(trust.merge(&mut state, &second), Outcome::Conflict);
    assert_eq!(trust.masters(&state).join(" "), "mars venus");
}

#[test]
fn demotion_resets_consent() {
    let cluster = Cluster::new();
    let trust = cluster.trust(VENUS, MARS);
    let mut state = MasterState {
        has_consent: true,
        ..MasterState::default()
    };
    trust.merge(&mut state, &[cluster.list(1, &[MARS, VENUS], MARS)]);
    assert!(state.has_consent);
    trust.merge(&mut state, &[cluster.list(2, &[MARS], MARS)]);
    assert!(!state.has_consent);
}

/// The file is that of venus, after mars has promoted it and pluto, and it has demoted those two.
#[test]
fn lists_of_a_release_are_preserved_and_their_signatures_stay_valid() {
    let [mars, venus, _, ceres] = Cluster::new().names;
    let configured = std::slice::from_ref(&mars);
    for release in hepto_tests::releases_with("stored/masters.json") {
        let stored = MasterState::read(&release.join("stored")).unwrap();
        let released = hepto_tests::read_json(&release, "stored/masters.json");
        hepto_tests::assert_preserved(&released, &stored);
        let effective = stored.effective(&venus, configured).unwrap();
        assert!(effective.iter().eq([&venus]));

        // A node that knows only the original master verifies the whole chain. List 0 stands
        // for the config, and has no identities.
        let original = &stored.lists[1].masters[0];
        let trust = Trust {
            cluster: "labo",
            own: &ceres,
            configured,
            members: [(mars.clone(), original.identity.clone())].into(),
            revoked: BTreeSet::new(),
        };
        let mut state = MasterState::default();
        assert_eq!(trust.merge(&mut state, &stored.lists), Outcome::UpToDate);
        assert_eq!(state.lists, stored.lists);
    }
}
