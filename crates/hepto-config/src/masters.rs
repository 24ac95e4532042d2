//! The nodes that run the k3s server.

use std::fmt::{self, Display};

use hepto_base::name::NodeName;

/// A non-empty list of distinct masters. The first one bootstraps the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Masters {
    first: NodeName,
    others: Vec<NodeName>,
}

impl Masters {
    /// Creates a list with a single master.
    pub fn single(name: NodeName) -> Masters {
        let others = Vec::new();
        Masters {
            first: name,
            others,
        }
    }

    /// Creates a list in the given order; `None` if `names` is empty.
    pub fn new(mut names: Vec<NodeName>) -> Option<Masters> {
        let others = names.split_off(names.len().min(1));
        let first = names.pop()?;
        Some(Masters { first, others })
    }

    /// Returns the master that bootstraps the cluster.
    pub fn first(&self) -> &NodeName {
        &self.first
    }

    /// Whether there is more than one master.
    pub fn is_ha(&self) -> bool {
        !self.others.is_empty()
    }

    /// Iterates over the masters in config order.
    pub fn iter(&self) -> impl Iterator<Item = &NodeName> {
        [&self.first].into_iter().chain(&self.others)
    }

    /// Whether `name` is a master.
    pub fn contains(&self, name: &NodeName) -> bool {
        self.iter().any(|master| master == name)
    }
}

impl Display for Masters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        self.others
            .iter()
            .try_for_each(|other| write!(f, ", {other}"))
    }
}
