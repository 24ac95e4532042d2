//! The other nodes, and the choice of checkers among them.

use std::net::IpAddr;

use hepto_base::name::NodeName;

/// Another node, according to the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's name.
    pub name: NodeName,
    /// Whether there is a session with it.
    pub is_live: bool,
    /// Identifies its home; `None` if that is this node's home, or unknown.
    pub home: Option<usize>,
    /// The public addresses that it advertises or connects from.
    pub addresses: Vec<IpAddr>,
}

/// Chooses checkers in other homes. Repeated choices try all nodes in turn, because a node may lack
/// an address family or run a release that does not check.
#[derive(Debug, Default)]
pub(crate) struct Selector {
    /// The node whose result was last used. It is chosen first.
    pub preferred: Option<NodeName>,
    cursor: usize,
}

impl Selector {
    /// Returns up to `count` nodes, each in a different home.
    pub fn select(&mut self, members: &[Member], needs_ipv6: bool, count: usize) -> Vec<NodeName> {
        let is_usable = |member: &&Member| {
            let has_family = !needs_ipv6 || member.addresses.iter().any(IpAddr::is_ipv6);
            member.is_live && member.home.is_some() && has_family
        };
        let mut usable: Vec<&Member> = members.iter().filter(is_usable).collect();
        let start = self.cursor.checked_rem(usable.len()).unwrap_or(0);
        usable.rotate_left(start);
        self.cursor = start + 1;
        usable.sort_by_key(|member| Some(&member.name) != self.preferred.as_ref());
        let mut chosen: Vec<&Member> = Vec::new();
        for member in usable {
            if chosen.len() < count && chosen.iter().all(|other| other.home != member.home) {
                chosen.push(member);
            }
        }
        chosen
            .into_iter()
            .map(|member| member.name.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Vec<Member> {
        let member = |(name, is_live, home, address): (&str, _, _, &str)| Member {
            name: name.parse().unwrap(),
            is_live,
            home,
            addresses: vec![address.parse().unwrap()],
        };
        let members = [
            ("same-home", true, None, "2001:db8::1"),
            ("offline", false, Some(1), "2001:db8:1::1"),
            ("a", true, Some(2), "192.0.2.2"),
            ("b", true, Some(2), "2001:db8:2::1"),
            ("c", true, Some(3), "192.0.2.3"),
        ];
        members.map(member).into()
    }

    #[test]
    fn checkers_are_live_nodes_of_different_other_homes() {
        let select = |needs_ipv6| Selector::default().select(&members(), needs_ipv6, 3);
        assert_eq!(select(false).join(" "), "a c");
        assert_eq!(select(true).join(" "), "b");
        assert!(Selector::default().select(&[], false, 3).is_empty());
    }

    #[test]
    fn nodes_take_turns_until_one_is_preferred() {
        let mut selector = Selector::default();
        let turns = [(); 4].map(|()| selector.select(&members(), false, 1).concat());
        assert_eq!(turns, ["a", "b", "c", "a"]);
        selector.preferred = Some("c".parse().unwrap());
        let turns = [(); 2].map(|()| selector.select(&members(), false, 1).concat());
        assert_eq!(turns, ["c", "c"]);
    }
}
