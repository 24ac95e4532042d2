//! Stores the current mappings, so that the next process renews or deletes them after a reload or a
//! crash.
//!
//! TCP mappings have a file of their own. After a rollback, an earlier release would take them for
//! UDP mappings, and delete the router's UDP entries with those port numbers.

use std::io;
use std::path::Path;

use hepto_base::StateFile;

use crate::mapping::Mapping;
use crate::port::Transport;

fn files(path: &Path) -> [(Transport, StateFile<Vec<Mapping>>); 2] {
    [
        (Transport::Udp, StateFile::new(path)),
        (Transport::Tcp, StateFile::new(path.with_extension("tcp"))),
    ]
}

/// Loads the mappings of an earlier run. A missing or invalid file has none.
pub fn load(path: &Path) -> Vec<Mapping> {
    let stored = files(path).map(|(_, file)| file.read().ok().flatten().unwrap_or_default());
    stored.concat()
}

/// Replaces the stored mappings. A file without mappings is removed.
pub fn save(path: &Path, mappings: &[Mapping]) -> io::Result<()> {
    for (transport, file) in files(path) {
        let mut mappings = mappings.to_vec();
        mappings.retain(|mapping| mapping.transport == transport);
        if mappings.is_empty() {
            file.remove()?;
        } else {
            file.save(&mappings)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::port::Port;

    /// A file from before mappings had a transport protocol.
    const EARLIER: &str = r#"[{"way":{"own":"192.168.1.2","router":"192.168.1.1","link":2},
        "protocol":"Upnp","port":51820,"external":"203.0.113.5:51821"}]"#;

    #[test]
    fn earlier_file_is_read_and_never_receives_tcp_mappings() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("open-ports");
        fs::write(&path, EARLIER).unwrap();
        let [mesh] = load(&path)[..] else {
            panic!("one mapping");
        };
        assert_eq!(mesh.internal(), Port::udp(51820));
        let web = Mapping {
            port: 80,
            transport: Transport::Tcp,
            ..mesh
        };
        save(&path, &[web, mesh]).unwrap();
        assert_eq!(load(&path), [mesh, web]);
        let udp: Vec<Mapping> = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(udp, [mesh]);
        save(&path, &[]).unwrap();
        assert!(files(&path).iter().all(|(_, file)| !file.path().exists()));
    }
}
