//! What etcd tells of itself.

use std::io::{Read, Write};
use std::net::TcpStream;

use hepto_tests::Node;

/// What one member has seen since its start.
pub struct Etcd {
    /// Leaders.
    pub leaders: u64,
    syncs: f64,
    sync_seconds: f64,
}

impl Etcd {
    pub fn of(node: &Node) -> Result<Etcd, String> {
        let ask = || -> std::io::Result<String> {
            let mut metrics = TcpStream::connect("127.0.0.1:2381")?;
            metrics.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            let mut text = String::new();
            metrics.read_to_string(&mut text)?;
            Ok(text)
        };
        let text = node.inside()?.run(ask).map_err(|error| error.to_string())?;
        let text = text.map_err(|error| error.to_string())?;
        let value = |name: &str| -> Result<f64, String> {
            let mut lines = text.lines().filter_map(|line| line.split_once(' '));
            let found = lines.find(|(key, _)| *key == name);
            let value = found.and_then(|(_, value)| value.trim().parse().ok());
            value.ok_or_else(|| format!("etcd of {} does not tell {name}", node.name()))
        };
        Ok(Etcd {
            leaders: value("etcd_server_leader_changes_seen_total")? as u64,
            syncs: value("etcd_disk_wal_fsync_duration_seconds_count")?,
            sync_seconds: value("etcd_disk_wal_fsync_duration_seconds_sum")?,
        })
    }

    /// How long a sync of its log took on average, seconds.
    pub fn mean_sync_since(&self, before: &Etcd) -> f64 {
        (self.sync_seconds - before.sync_seconds) / (self.syncs - before.syncs).max(1.0)
    }
}
