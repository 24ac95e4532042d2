//! The master's side of a pull. It relays ciphertext from the backup nodes.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::{ClusterName, NodeName};
use hepto_diagnostic::Diagnostic;
use hepto_restic::{CatalogEntry, Directory, FileType, Id, Storage, content_id};
use hepto_rpc::frame::Kind;
use hepto_rpc::{Error, Reason};
use hepto_volume::core::peers::Peers;
use hepto_volume::core::view::View;
use hepto_volume::keys::Keys;
use hepto_volume::model::{Assignment, Snapshot, VolumeId, last_pull};
use hepto_volume::repository::client::Remote;
use hepto_volume::repository::message::Open;
use hepto_volume::requests::HistoryRequest;
use hepto_volume::{client, clock};
use hepto_volume_objects::remote::{ListExports, ReadExport, receive_file};
use hepto_volume_operations::{Admin, all_nodes};
use serde_json::{json, to_vec};
use tokio::runtime::Runtime;

use crate::protocol::{CATALOG, METADATA, Offer, PASSWORD, Part, Request, receive, send};

/// A node whose newest backup is older than another node's by more than this is the second choice.
const MAX_LAG: Duration = Duration::from_hours(1);

struct File {
    path: String,
    /// 0 if it is unknown.
    size: u32,
    read: Box<dyn Fn() -> Result<Vec<u8>, Error>>,
}

/// The backups as they were when the pull started.
pub struct Server<'a> {
    admin: &'a Admin,
    runtime: &'a Runtime,
    keys: &'a Keys,
    peers: Peers,
    parts: Vec<Part>,
    /// All are read first, so that an application's volumes end with the same capture.
    histories: BTreeMap<(VolumeId, NodeName), (Assignment, Vec<Snapshot>)>,
}

impl<'a> Server<'a> {
    /// Queries the backup nodes.
    pub fn new(admin: &'a Admin, runtime: &'a Runtime) -> Result<Server<'a>, Diagnostic> {
        let view = runtime.block_on(admin.view())?;
        let peers = runtime.block_on(admin.reports(all_nodes(&view)));
        let mut parts = Vec::new();
        let mut histories = BTreeMap::new();
        for assignment in view
            .assignments()
            .filter(|assignment| !assignment.is_purged())
        {
            let id = assignment.id();
            let mut nodes = Vec::new();
            for node in sources(&peers, assignment) {
                if let Ok(history) =
                    runtime.block_on(client::call(&admin.members, &node, &HistoryRequest(id)))
                {
                    histories.insert((id, node.clone()), (assignment.clone(), history));
                    nodes.push(node);
                }
            }
            if !nodes.is_empty() {
                parts.push(Part {
                    volume: Some(id),
                    name: assignment.volume.name(),
                    nodes,
                });
            }
        }
        add_unavailable(&view, &mut parts);
        Ok(Server {
            admin,
            runtime,
            keys: admin.keys()?,
            peers,
            parts,
            histories,
        })
    }

    /// Responds until the input ends. `snapshot` is the master snapshot to offer, if there is one.
    pub fn serve(
        mut self,
        cluster: ClusterName,
        master: NodeName,
        snapshot: Option<&Path>,
        input: &mut dyn Read,
        output: &mut dyn Write,
    ) -> Result<(), Error> {
        self.parts.insert(
            0,
            Part {
                volume: None,
                name: "the master snapshot".into(),
                nodes: if snapshot.is_some() {
                    vec![master]
                } else {
                    Vec::new()
                },
            },
        );
        let parts = std::mem::take(&mut self.parts);
        send(output, Kind::Control, &to_vec(&Offer { cluster, parts })?)?;
        let mut files = Vec::new();
        loop {
            let response = match receive(input, Kind::Stream) {
                Err(Error::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                request => self.respond(serde_json::from_slice(&request?)?, snapshot, &mut files),
            };
            match response {
                Ok(data) => send(output, Kind::Data, &data)?,
                Err(error) => send(output, Kind::Error, &to_vec(&Reason::Failed.with(error))?)?,
            }
        }
    }

    fn respond(
        &self,
        request: Request,
        snapshot: Option<&Path>,
        files: &mut Vec<File>,
    ) -> Result<Vec<u8>, Error> {
        match request {
            Request::List(volume, node) => {
                *files = volume.map_or_else(
                    || master_snapshot(snapshot),
                    |volume| self.repository(volume, node),
                )?;
                Ok(to_vec(
                    &files
                        .iter()
                        .map(|file| (&file.path, file.size))
                        .collect::<Vec<_>>(),
                )?)
            }
            Request::Read(index) => {
                let file = files
                    .get(index)
                    .ok_or(Reason::Invalid.with("no such file"))?;
                (file.read)()
            }
            Request::Done(max_age) => {
                let value = format!("{} {max_age}", clock::now().0);
                let patch =
                    json!({ "metadata": { "annotations": { last_pull::ANNOTATION: value } } });
                let path = format!("/api/v1/namespaces/{}", last_pull::NAMESPACE);
                let result = self
                    .runtime
                    .block_on(self.admin.storage.json.patch(&path, &patch));
                Ok(result
                    .map(|_| Vec::new())
                    .map_err(|error| Reason::Failed.with(error))?)
            }
        }
    }

    /// The node postpones pruning until the files are dropped.
    fn repository(&self, volume: VolumeId, node: NodeName) -> Result<Vec<File>, Error> {
        let history = self.histories.get(&(volume, node.clone()));
        let (assignment, history) = history.ok_or(Reason::Invalid.with("no such repository"))?;
        let route = self.admin.members.route(&node)?;
        let mut files = Vec::<File>::new();
        // Releases without exports do not report their time either.
        if self.peers.0[node.as_str()].time.is_some() {
            let request = ListExports {
                volumes: [volume].into(),
                snapshot: None,
            };
            for id in route.call_blocking(&request)?.exports {
                let keys = self.keys.clone();
                let namespace = assignment.volume.application();
                let read = move || {
                    let file = receive_file(&mut route.open(&ReadExport(id, [volume].into()))?.1)?;
                    // The client cannot detect a forgery, and would keep reusing it.
                    hepto_volume_objects::file::open(&keys, &namespace, id, &file)
                        .map_err(|error| Reason::Failed.with(error))?;
                    Ok(file)
                };
                files.push(File {
                    path: format!("hepto/objects/{id}"),
                    size: 0,
                    read: Box::new(read),
                });
            }
        }
        let remote = Remote::open(
            route,
            &Open {
                volume,
                append: None,
                known: None,
            },
        )?;
        let mut catalog = Vec::new();
        let add = |kind, (id, size): (Id, u32)| -> File {
            let remote = Arc::clone(&remote);
            let path = Directory::new("").path(kind, &id);
            File {
                path: path.display().to_string(),
                size,
                read: Box::new(move || Ok(remote.read(kind, &id)?)),
            }
        };
        let present = remote.list(FileType::Snapshot)?;
        for snapshot in history {
            if let Some(file) = present.iter().find(|(id, _)| id.to_hex() == snapshot.id) {
                files.push(add(FileType::Snapshot, *file));
                catalog.extend(
                    to_vec(&catalog_entry(file.0, snapshot))?
                        .into_iter()
                        .chain([b'\n']),
                );
            }
        }
        // A concurrent commit adds its packs before their index.
        for kind in [
            FileType::Config,
            FileType::Key,
            FileType::Index,
            FileType::Pack,
        ] {
            files.extend(remote.list(kind)?.into_iter().map(|file| add(kind, file)));
        }
        let password = assignment
            .recipient
            .as_ref()
            .and_then(|key| hex::decode(self.keys.recovery_key(volume, key)?).ok());
        files.extend(password.map(|data| in_memory(PASSWORD, data)));
        files.push(in_memory(
            METADATA,
            to_vec(&hepto_volume::repository::metadata(assignment))?,
        ));
        files.push(in_memory(CATALOG, catalog));
        Ok(files)
    }
}

/// Returns the nodes with an intact backup. Each has its own ciphertext, so the order must be stable.
fn sources(peers: &Peers, assignment: &Assignment) -> Vec<NodeName> {
    let id = assignment.id();
    let mut ranked = Vec::new();
    for (node, report) in peers
        .holders(id)
        .filter(|(_, report)| !report.facts.is_damaged)
    {
        if let Some((own, best)) = report.newest().first().zip(peers.newest(id)) {
            let is_behind = own.epoch < best.epoch || best.time.duration_since(own.time) > MAX_LAG;
            ranked.push((is_behind, !assignment.is_backup_node(node), node));
        }
    }
    ranked.sort_unstable();
    ranked.iter().flat_map(|(.., node)| node.parse()).collect()
}

/// Adds the volumes that should have a backup, so that the pull reports them.
fn add_unavailable(view: &View, parts: &mut Vec<Part>) {
    for (id, found) in &view.found {
        if found.policy.interval.is_some() && parts.iter().all(|part| part.volume != Some(*id)) {
            parts.push(Part {
                volume: Some(*id),
                name: found.volume.name(),
                nodes: Vec::new(),
            });
        }
    }
}

fn master_snapshot(path: Option<&Path>) -> Result<Vec<File>, Error> {
    let path =
        path.ok_or(Reason::Failed.with("there is none; run `hepto-node master snapshot now`"))?;
    // Otherwise sending it would end the whole pull.
    hepto_rpc::frame::Header::new(Kind::Data, path.metadata()?.len())?;
    let data = std::fs::read(path)?;
    Ok(vec![in_memory(
        &format!("snapshots/{:?}", content_id(&data)),
        data,
    )])
}

fn in_memory(path: &str, data: Vec<u8>) -> File {
    File {
        path: path.into(),
        size: data.len() as u32,
        read: Box::new(move || Ok(data.clone())),
    }
}

fn catalog_entry(id: Id, snapshot: &Snapshot) -> CatalogEntry {
    CatalogEntry {
        snapshot: id,
        time: snapshot.time,
        captured: snapshot.time,
        epoch: snapshot.epoch,
        primary: snapshot.primary.clone(),
        capture_id: snapshot.capture.clone(),
        kind: snapshot.kind,
        consistent: snapshot.is_consistent,
        size: snapshot.size,
        data_size: snapshot.data_size,
        files: snapshot.files,
        excluded: snapshot.excluded.clone(),
        damaged: false,
    }
}
