//! Finds the uplink's parent interface by any of its names, and follows it across renames.
//!
//! An interface can be renamed and its name reused, even while no node is running. The uplink's
//! alias therefore records its parent: the configured name, and the interface index, which is
//! stable for the lifetime of the interface.

use crate::state::{Link, Parent, ParentStatus};

impl Parent {
    /// The alias for an uplink on this parent, where `wanted` is the configured name.
    pub(crate) fn alias(&self, wanted: &str) -> Option<String> {
        (self.status != ParentStatus::Former).then(|| alias(wanted, self.link.index))
    }
}

/// Formats the alias from the parent's configured name and its index.
pub(crate) fn alias(name: &str, index: u32) -> String {
    format!("on {name} ({index})")
}

/// Parses an alias into the configured name and the index.
fn parse_alias(alias: &str) -> Option<(&str, u32)> {
    let (name, index) = alias.strip_prefix("on ")?.rsplit_once(" (")?;
    Some((name, index.strip_suffix(')')?.parse().ok()?))
}

/// Selects the current or future parent of `uplink` among the host's `links`. `wanted` is the
/// configured name.
pub(crate) fn find<'a>(
    links: &'a [Link],
    wanted: &str,
    uplink: Option<&Link>,
) -> Option<(&'a Link, ParentStatus)> {
    let at = |index| links.iter().find(|link| link.index == index);
    let recorded = uplink.and_then(|uplink| parse_alias(uplink.alias.as_deref()?));
    let current = match recorded {
        Some((_, index)) => at(index),
        // Earlier versions set no alias.
        None => uplink.and_then(|uplink| at(uplink.lower?)),
    };
    let same = recorded.is_some_and(|(name, _)| name == wanted);
    if same && let Some(link) = current {
        let status = if link.has_name(wanted) {
            ParentStatus::Named
        } else {
            ParentStatus::Renamed
        };
        return Some((link, status));
    }
    if let Some(link) = links.iter().find(|link| link.has_name(wanted)) {
        return Some((link, ParentStatus::Named));
    }
    let status = match recorded {
        Some(_) => ParentStatus::Former,
        None => ParentStatus::Renamed,
    };
    current.map(|link| (link, status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::link;
    use crate::state::Kind;

    fn host(links: &[(u32, &str, &[&str])]) -> Vec<Link> {
        let link = |(index, name, others): &(u32, &str, &[&str])| Link {
            index: *index,
            altnames: others.iter().map(|name| (*name).to_owned()).collect(),
            ..link(name, Kind::Other)
        };
        links.iter().map(link).collect()
    }

    fn uplink(lower: u32, alias: Option<String>) -> Link {
        Link {
            lower: Some(lower),
            alias,
            ..link("uplink", Kind::Macvlan { bridge: true })
        }
    }

    fn found(links: &[Link], wanted: &str, uplink: Option<&Link>) -> Option<(u32, ParentStatus)> {
        find(links, wanted, uplink).map(|(link, status)| (link.index, status))
    }

    #[test]
    fn an_interface_is_found_by_each_of_its_names() {
        let links = host(&[
            (1, "lo", &[]),
            (2, "eth0", &["enp3s0", "a name of more than fifteen"]),
        ]);
        for name in ["eth0", "enp3s0", "a name of more than fifteen"] {
            assert_eq!(found(&links, name, None), Some((2, ParentStatus::Named)));
        }
        assert_eq!(found(&links, "eth1", None), None);
    }

    #[test]
    fn parent_is_tracked_by_index_when_its_name_is_reused() {
        let existing = uplink(2, Some(alias("eth0", 2)));
        let renamed = host(&[(2, "lan0", &[])]);
        let swapped = host(&[(2, "eth1", &[]), (3, "eth0", &[])]);
        for links in [renamed, swapped] {
            let followed = Some((2, ParentStatus::Renamed));
            assert_eq!(found(&links, "eth0", Some(&existing)), followed);
        }
        // The lower link is in another namespace, so its index is meaningless here.
        let sibling = uplink(7, Some(alias("eth0", 2)));
        let links = host(&[(2, "lan0", &[]), (7, "docker0", &[])]);
        assert_eq!(
            found(&links, "eth0", Some(&sibling)),
            Some((2, ParentStatus::Renamed))
        );
        // The parent was replaced by another interface.
        let links = host(&[(9, "eth0", &[])]);
        assert_eq!(
            found(&links, "eth0", Some(&existing)),
            Some((9, ParentStatus::Named))
        );
    }

    #[test]
    fn uplink_moves_once_the_new_parent_appears() {
        let existing = uplink(2, Some(alias("eth0", 2)));
        let mut links = host(&[(2, "eth0", &[])]);
        assert_eq!(
            found(&links, "eth1", Some(&existing)),
            Some((2, ParentStatus::Former))
        );
        links.extend(host(&[(3, "eth1", &[])]));
        assert_eq!(
            found(&links, "eth1", Some(&existing)),
            Some((3, ParentStatus::Named))
        );
    }

    #[test]
    fn without_an_alias_the_name_wins_over_the_lower_link() {
        let old = uplink(2, None);
        let links = host(&[(2, "lan0", &[])]);
        assert_eq!(
            found(&links, "eth0", Some(&old)),
            Some((2, ParentStatus::Renamed))
        );
        let links = host(&[(2, "lan0", &[]), (3, "eth0", &[])]);
        assert_eq!(
            found(&links, "eth0", Some(&old)),
            Some((3, ParentStatus::Named))
        );
    }

    #[test]
    fn alias_round_trips_for_any_name() {
        for name in ["eth0", "a (2)", "on"] {
            assert_eq!(parse_alias(&alias(name, 12)), Some((name, 12)));
        }
        for other in ["", "eth0", "on eth0", "on eth0 ()", "on eth0 (x)"] {
            assert_eq!(parse_alias(other), None, "{other}");
        }
    }
}
