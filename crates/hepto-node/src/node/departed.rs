//! Which nodes the operator has taken from the cluster, as the mesh knows it: a master's k3s is told.

use std::collections::{BTreeMap, BTreeSet};

use hepto_mesh::core::Report;

use crate::status::departed;

/// Remembers who had which name.
#[derive(Default)]
pub(super) struct Departed(Holders);

impl Departed {
    /// Whose Kubernetes nodes have to go.
    pub fn of(&mut self, report: &Report) -> BTreeSet<String> {
        let mut gone = departed(report);
        gone.extend(self.0.replaced(holders(report), &gone));
        gone
    }
}

/// Which identity had each name when it was last looked.
#[derive(Default)]
struct Holders(BTreeMap<String, [u8; 32]>);

impl Holders {
    /// Names that another machine has now. Kubernetes knows the earlier one's password, and would refuse the new one; so the node
    /// goes once, before the new machine's k3s is up.
    fn replaced(
        &mut self,
        now: BTreeMap<String, [u8; 32]>,
        gone: &BTreeSet<String>,
    ) -> Vec<String> {
        // Who comes back under a name that was free is nobody's successor.
        self.0.retain(|name, _| !gone.contains(name));
        let changed = now.into_iter().filter_map(|(name, identity)| {
            let before = self.0.insert(name.clone(), identity);
            before.filter(|before| *before != identity).map(|_| name)
        });
        changed.collect()
    }
}

/// Who has each name: the operator's word counts before the machine itself is there.
fn holders(report: &Report) -> BTreeMap<String, [u8; 32]> {
    let nodes = report.facts.nodes.iter();
    let known = nodes.map(|node| (node.name.to_string(), node.identity));
    let accepted = report.facts.log().accepted.iter();
    let accepted = accepted.map(|(name, identity)| (name.to_string(), *identity));
    known.chain(accepted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_replaced_once_when_another_machine_has_it() {
        let mut holders = Holders::default();
        let mut look = |nodes: &[(&str, u8)]| {
            let now = nodes
                .iter()
                .map(|(name, id)| ((*name).to_owned(), [*id; 32]));
            holders.replaced(now.collect(), &BTreeSet::new())
        };
        assert_eq!(
            look(&[("mars", 1), ("venus", 2)]),
            [""; 0],
            "the first look"
        );
        assert_eq!(
            look(&[("mars", 1)]),
            [""; 0],
            "it may be forgotten meanwhile"
        );
        assert_eq!(look(&[("mars", 1), ("venus", 3)]), ["venus"]);
        assert_eq!(look(&[("mars", 1), ("venus", 3)]), [""; 0]);
        let gone = BTreeSet::from(["venus".to_owned()]);
        holders.replaced(BTreeMap::new(), &gone);
        let new = BTreeMap::from([("venus".to_owned(), [4; 32])]);
        assert_eq!(
            holders.replaced(new, &BTreeSet::new()),
            [""; 0],
            "it was free"
        );
    }
}
