//! The driver's backup worker, and the long-lived watcher that stands in for the node's volume service.

use std::collections::HashSet;
use std::io::{BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use hepto_restic::{
    Capture, CaptureLimits, CaptureRequest, Cgroup, ChangeClient, ChangeQuery, ChangeResponse,
    Changes, Cursor, Freeze, Round, SnapshotKind, Source, VolumeMetadata, Watcher, capture,
    capture_shared, freeze_all, mapped_inodes, thaw_all,
};

use crate::{Result, open_store, password};

/// Responds to one query per connection.
pub(crate) fn watch(socket: &str) -> Result<()> {
    let watcher = Watcher::default();
    for stream in UnixListener::bind(socket)?.incoming() {
        let mut stream = stream?;
        let query = serde_json::from_reader(BufReader::new(&stream))?;
        stream.write_all(&serde_json::to_vec(&watcher.query(&query))?)?;
    }
    Ok(())
}

fn send(socket: &str, query: &ChangeQuery) -> Result<ChangeResponse> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(&serde_json::to_vec(query)?)?;
    stream.shutdown(Shutdown::Write)?;
    Ok(serde_json::from_reader(BufReader::new(stream))?)
}

struct Pod {
    cgroups: Vec<Cgroup>,
    client: ChangeClient,
}

impl Freeze for Pod {
    fn changes(&mut self, volumes: &[(&Path, Option<Cursor>)]) -> Vec<Changes> {
        let Ok(socket) = env::var("WATCH_SOCKET") else {
            return vec![Changes::default(); volumes.len()];
        };
        self.client.changes(&self.cgroups, volumes, &mut |query| {
            send(&socket, query).expect("the watcher outlives the captures")
        })
    }

    fn mapped_inodes(&mut self) -> hepto_restic::Result<HashSet<u64>> {
        mapped_inodes(&self.cgroups)
    }

    fn freeze(&mut self, timeout: Duration) -> hepto_restic::Result<()> {
        freeze_all(&self.cgroups, timeout)
    }

    fn thaw(&mut self) -> hepto_restic::Result<bool> {
        thaw_all(&self.cgroups).map(|()| true)
    }
}

fn volume(directory: &str) -> &str {
    directory.rsplit('/').next().unwrap_or(directory)
}

fn caches(store: &str) -> PathBuf {
    Path::new(store).with_extension("cache")
}

fn source(store: &str, directory: &str) -> Result<Source> {
    let volume = volume(directory);
    let password = password()?;
    let cache = caches(store).join(volume);
    let store = open_store(store);
    if !cache.exists() {
        store.create(volume, &VolumeMetadata::default(), None)?;
    }
    Ok(Source {
        directory: directory.into(),
        storage: Arc::new(store.write(volume, &password, 1, SnapshotKind::Regular)?),
        password,
        cache,
        staging: Path::new(directory).with_file_name(".staging"),
        exclusions: Default::default(),
        max_data_bytes: None,
        reread_limit: None,
    })
}

/// Captures the directories together.
pub(crate) fn run(store: &str, directories: &[&str]) -> Result<Capture> {
    fs::create_dir_all(store)?;
    fs::create_dir_all(caches(store))?;
    let sources = directories.iter().map(|directory| source(store, directory));
    let request = CaptureRequest {
        volumes: sources.collect::<Result<_>>()?,
        hostname: "bench".to_owned(),
        capture_id: "bench".to_owned(),
        tags: Vec::new(),
        limits: CaptureLimits::default(),
    };
    let cgroup = env::var_os("FREEZE_CGROUP").map(Cgroup::open).transpose()?;
    let mut pod = Pod {
        cgroups: cgroup.into_iter().collect(),
        client: ChangeClient::default(),
    };
    let Ok(peer) = env::var("PEER_STORE") else {
        return Ok(capture(&request, &mut pod, &mut drop)?);
    };
    let round = Round {
        directory: env::var("ROUND")?.into(),
        peers: directories
            .iter()
            .map(|directory| vec![caches(&peer).join(volume(directory))])
            .collect(),
    };
    Ok(capture_shared(&request, &round, &mut pod, &mut drop)?)
}
