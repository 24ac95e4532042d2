//! The cluster of `tests/k3s/backups`, with a choice of version for each node.

use hepto_tests::{NodeSpec, replace_file};

use crate::fixture::{Cluster, NODES};
use crate::{
    current_binary, install_path, install_stand_in, released_binary, running_binary_size,
    start_with,
};

#[derive(Debug, Clone, Copy)]
pub enum Version {
    Released,
    Current,
}

impl Version {
    fn binary(self) -> Vec<u8> {
        match self {
            Version::Released => released_binary(),
            Version::Current => current_binary(),
        }
    }
}

impl Cluster {
    /// Starts [`NODES`] with these versions. Commands run with the current one.
    pub fn start_mixed(versions: [Version; 3], settings: impl Fn(NodeSpec) -> NodeSpec) -> Cluster {
        let stand_in = install_stand_in();
        let mut cluster = Cluster::create(&NODES, |mut spec| {
            let lines = spec.lines.entry("k3s").or_default();
            lines.retain(|line| !line.starts_with("binary"));
            settings(spec.with("k3s", &stand_in))
        });
        for (node, version) in cluster.nodes.iter_mut().zip(versions) {
            start_with(&cluster.lab, node, &version.binary());
        }
        cluster.wait_until_ready();
        for (name, version) in NODES.into_iter().zip(versions) {
            cluster.assert_runs(name, version);
        }
        cluster
    }

    /// Calls `body` while the node has `version` installed. Otherwise it has the current one, because
    /// the output of `status` is validated against the current schema.
    pub fn with_installed<T>(&self, name: &str, version: Version, body: impl FnOnce() -> T) -> T {
        self.install(name, version);
        let result = body();
        self.install(name, Version::Current);
        result
    }

    /// Upgrades a running node, or rolls it back.
    pub fn reload_as(&self, name: &str, version: Version) {
        self.with_installed(name, version, || self.node(name).reload());
        self.assert_runs(name, version);
        self.wait_until_ready();
    }

    /// Starts a stopped node.
    pub fn restart_as(&mut self, name: &str, version: Version) {
        self.install(name, version);
        self.node_mut(name).start();
        self.install(name, Version::Current);
        self.wait_until_ready();
        self.assert_runs(name, version);
    }

    fn install(&self, name: &str, version: Version) {
        replace_file(&install_path(&self.lab, self.node(name)), &version.binary());
    }

    fn assert_runs(&self, name: &str, version: Version) {
        let size = running_binary_size(self.node(name));
        assert_eq!(size, version.binary().len() as u64, "{name}: {version:?}");
    }
}
