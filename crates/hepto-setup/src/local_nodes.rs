//! The other nodes on this machine, whose addresses and ports are taken.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use hepto_config::{DEFAULT_PORT, Mode, is_same_file, read_table};
use hepto_control::node_selection;
use hepto_control::state::RunRecord;
use ipnet::IpNet;
use toml::{Table, Value};

/// Lists the TOML files in `folder`.
pub fn config_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|found| found == "toml"))
}

/// Lists those, and the configs of the running nodes.
pub fn known_configs(folder: &Path) -> BTreeSet<PathBuf> {
    let runs = node_selection::running_nodes()
        .unwrap_or_default()
        .into_iter();
    let running = runs.filter_map(|run| Some(RunRecord::read(&run.path)?.config));
    config_files(folder).chain(running).collect()
}

/// The configs of the machine's other nodes, whether they run or not.
#[derive(Debug, Default)]
pub struct LocalNodes(Vec<Table>);

impl LocalNodes {
    /// Reads the configs in `folder` and those of running nodes, except `own` and unreadable ones.
    pub fn read(folder: &Path, own: &Path) -> LocalNodes {
        let others = known_configs(folder);
        let others = others.into_iter().filter(|path| !is_same_file(path, own));
        LocalNodes(others.filter_map(|path| read_table(&path).ok()).collect())
    }

    fn values<'a>(&'a self, section: &'a str, key: &'a str) -> impl Iterator<Item = &'a Value> {
        let tables = self.0.iter();
        tables.filter_map(move |table| table.get(section)?.get(key))
    }

    /// Their uplink addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let lists = self.values("network", "addresses");
        let texts = lists.filter_map(Value::as_array).flatten();
        texts.filter_map(|text| Some(text.as_str()?.parse::<IpNet>().ok()?.addr()))
    }

    /// The name of a local node that belongs to `cluster`.
    pub fn member_of(&self, cluster: &str) -> Option<&str> {
        let mut members = self.0.iter();
        let member = members.find(|table| name(table, "cluster") == Some(cluster));
        name(member?, "node")
    }

    /// The first port, from `preferred` upwards, that none of them uses.
    pub fn free_port(&self, preferred: u16) -> u16 {
        let port = |table: &Table| {
            let port = table.get("mesh").and_then(|mesh| mesh.get("port"));
            port.map_or(Some(DEFAULT_PORT), |port| {
                u16::try_from(port.as_integer()?).ok()
            })
        };
        let taken: BTreeSet<u16> = self.0.iter().filter_map(port).collect();
        let mut ports = preferred..=u16::MAX;
        ports
            .find(|port| !taken.contains(port))
            .unwrap_or(preferred)
    }

    /// Whether nodes on `interface` use ipvlan or macvlan: the kernel allows only one of the two.
    pub fn link_mode(&self, interface: &str) -> Option<Mode> {
        let mode = |table: &Table| {
            let network = table.get("network")?;
            let is_there = network.get("interface")?.as_str()? == interface;
            Some(Mode::of(network)).filter(|mode| is_there && *mode != Mode::Nat)
        };
        self.0.iter().find_map(mode)
    }
}

fn name<'a>(table: &'a Table, section: &str) -> Option<&'a str> {
    table.get(section)?.get("name")?.as_str()
}

#[cfg(test)]
impl LocalNodes {
    /// Local nodes with these configs.
    pub fn of(texts: &[&str]) -> LocalNodes {
        let tables = texts.iter().map(|text| text.parse().expect("TOML"));
        LocalNodes(tables.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_addresses_and_modes_of_other_nodes_are_found() {
        let others = LocalNodes::of(&[
            "[network]\ninterface = \"ens1\"\naddresses = [\"auto\", \"192.168.1.123/24\"]",
            "[network]\ninterface = \"wlan0\"\nmode = \"macvlan\"\n[mesh]\nport = 51821",
        ]);
        assert_eq!(others.free_port(DEFAULT_PORT), 51822);
        assert_eq!(others.link_mode("ens1"), Some(Mode::Ipvlan));
        assert_eq!(others.link_mode("wlan0"), Some(Mode::Macvlan));
        assert_eq!(others.link_mode("ens2"), None);
        let taken: Vec<IpAddr> = others.addresses().collect();
        assert_eq!(taken, [IpAddr::from([192, 168, 1, 123])]);
        assert_eq!(LocalNodes::default().free_port(DEFAULT_PORT), 51820);
    }

    #[test]
    fn own_config_and_other_files_are_ignored() {
        let folder = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).expect("a file");
            path
        };
        let own = write("mars.toml", "[mesh]\nport = 51820\n");
        write("broken.toml", "[mesh");
        write("acides.overlay.key", "0verlayKey");
        assert_eq!(
            LocalNodes::read(folder.path(), &own).free_port(DEFAULT_PORT),
            51820
        );
        write("venus.toml", "");
        assert_eq!(
            LocalNodes::read(folder.path(), &own).free_port(DEFAULT_PORT),
            51821
        );
    }
}
