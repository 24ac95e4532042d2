//! The nodes that run the k3s server.

use std::fmt::{self, Display};

use hepto_base::name::NodeName;

/// A non-empty list of distinct masters. The first one bootstraps the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Masters(Vec<NodeName>);

impl Masters {
    /// Creates a list with a single master.
    pub fn single(name: NodeName) -> Masters {
        Masters(vec![name])
    }

    /// Creates a list in the given order; `None` if `names` is empty.
    pub fn new(names: Vec<NodeName>) -> Option<Masters> {
        (!names.is_empty()).then_some(Masters(names))
    }

    /// Returns the master that bootstraps the cluster.
    pub fn first(&self) -> &NodeName {
        &self.0[0]
    }

    /// Whether there is more than one master.
    pub fn is_ha(&self) -> bool {
        self.0.len() > 1
    }

    /// Iterates over the masters in config order.
    pub fn iter(&self) -> impl Iterator<Item = &NodeName> {
        self.0.iter()
    }

    /// Whether `name` is a master.
    pub fn contains(&self, name: &NodeName) -> bool {
        self.0.contains(name)
    }
}

impl Display for Masters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}
