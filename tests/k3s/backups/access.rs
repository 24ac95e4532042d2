//! What a backup node accepts on the stream port. The client here is written from the wire format,
//! so that it can send what a node never would.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use hepto_config::STREAM_PORT;
use hepto_tests::{Namespaces, files_under, isolated_for, minutes, shell, within};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, assert_consistent};
use super::fixture::{Cluster, NODES, random_bytes, text};

const OFFERED_BYTES: u64 = 64 << 20;
const GARBAGE_BYTES: usize = 4 << 20;
/// Each connection attempt that the firewall drops takes this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const VERSION: u8 = 1;
const CONTROL: u8 = 1;
const REPOSITORY: u8 = 2;
const CONTENTS: u8 = 3;
const ERROR: u8 = 4;
const KEEPALIVE: u8 = 5;

#[test]
fn only_the_primary_appends_and_its_garbage_harms_nothing() {
    isolated_for(minutes(4), || {
        let offer = format!("space = \"{}M\"", OFFERED_BYTES >> 20);
        let cluster = Cluster::start_with(&NODES, |spec| spec.with("backup", &offer));
        cluster.deploy(&json!({}), &["data"]);
        let volume = cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let history = cluster.master().volume_history(DATA).unwrap();
        let before = cluster.copy_repository(DATA, "mars");
        let password = before.password();
        let append = json!({ "kind": "regular", "epoch": volume["epoch"], "password": password });
        let open = json!({ "volume": volume["id"], "append": append });

        let mars = SocketAddr::new(cluster.master().overlay()[1], STREAM_PORT);
        let [venus, pluto] = ["venus", "pluto"].map(|name| cluster.node(name).netns().unwrap());
        let as_primary = || {
            let open = || {
                let mut client = Client::connect(&venus, mars)?;
                client.request(REPOSITORY, &open).map(|_| client)
            };
            within(OPERATION_TIMEOUT, "the primary opens a session", open).0
        };
        drop(as_primary());
        let dropped = Client::connect(&pod_network(&venus), mars).err().unwrap();
        assert_eq!(dropped.kind(), io::ErrorKind::TimedOut, "from a pod");
        let connect = || {
            within(OPERATION_TIMEOUT, "connect", || {
                Client::connect(&pluto, mars)
            })
            .0
        };
        let denied = connect().request(REPOSITORY, &open).unwrap_err();
        assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied, "{denied}");
        let as_master = connect().request(CONTROL, &json!({ "sync": {} }));
        assert!(!as_master.is_ok_and(|response| response["report"].is_object()));

        let snapshot = history
            .iter()
            .find(|backup| backup["node"] == "mars")
            .unwrap();
        send_garbage(as_primary, text(snapshot, "snapshot"));
        let files = files_under(&cluster.master().backup_directory());
        let sizes = files
            .iter()
            .flat_map(std::fs::metadata)
            .map(|metadata| metadata.size());
        assert!(sizes.sum::<u64>() <= OFFERED_BYTES);
        assert_eq!(cluster.master().volume_history(DATA).unwrap(), history);
        let after = cluster.copy_repository(DATA, "mars");
        assert_eq!(after.snapshots(), before.snapshots());
        assert_eq!(after.check(), Ok(()));

        cluster.run_with_retries("backup blog");
        let target = cluster.lab.directory.join("restored");
        let copy = cluster.copy_repository(DATA, "mars");
        assert_consistent(&copy.restore("latest", &target).unwrap());
        cluster.stop();
    });
}

/// Uses one session for each attempt, because the first failure ends it.
fn send_garbage(open: impl Fn() -> Client, snapshot: &str) {
    for verb in ["remove", "delete"] {
        let request = json!({ verb: ["snapshot", snapshot] });
        assert!(open().request(REPOSITORY, &request).is_err(), "{verb}");
    }
    // Whether it is rejected or ignored, the snapshot must stay as it is.
    let _ = open().create("snapshot", snapshot, b"overwritten");

    let mut client = open();
    let garbage = random_bytes(1000);
    let commit = json!({ "commit": {
        "snapshot": digest(&garbage), "capture": "garbage", "is_consistent": true,
        "captured": 0, "size": 0, "files": 0,
    } });
    let created = client.create("snapshot", &digest(&garbage), &garbage);
    created.expect("the upload of a file with the right name");
    assert!(client.request(REPOSITORY, &commit).is_err());
    drop(client);

    let mut client = open();
    let is_accepted = |_: &usize| {
        let pack = random_bytes(GARBAGE_BYTES);
        client.create("pack", &digest(&pack), &pack).is_ok()
    };
    let limit = OFFERED_BYTES as usize / GARBAGE_BYTES;
    let accepted = (0..2 * limit).take_while(is_accepted).count();
    assert!((1..limit).contains(&accepted), "{accepted} packs");
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Creates a pod's network namespace behind a node.
fn pod_network(node: &Namespaces) -> Namespaces {
    let pod = Namespaces::private().expect("a network namespace");
    let nets = ["fd42:9::1/64", "fd42:9::2/64"].map(|net| net.parse().expect("a prefix"));
    let joined = node.join(("pod0", &nets[..1]), (&pod, "eth0", &nets[1..]));
    joined.expect("a link");
    let default = "::/0".parse().expect("a prefix");
    pod.route(default, nets[0].addr(), None).expect("a route");
    // As with flannel, its packets leave with the node's address. So only the firewall stops them.
    let rules = "table ip6 lab { chain out { type nat hook postrouting priority 100; ip6 saddr fd42:9::2 masquerade; }; }";
    shell(node, &format!("nft '{rules}'"));
    pod
}

struct Client(TcpStream);

impl Client {
    fn connect(from: &Namespaces, to: SocketAddr) -> io::Result<Client> {
        let connected = from.run(|| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT));
        let stream = connected.expect("enter the namespace")?;
        stream.set_read_timeout(Some(OPERATION_TIMEOUT))?;
        stream.set_write_timeout(Some(OPERATION_TIMEOUT))?;
        Ok(Client(stream))
    }

    fn request(&mut self, kind: u8, request: &Value) -> io::Result<Value> {
        self.send(kind, request.to_string().as_bytes())?;
        self.receive()
    }

    fn create(&mut self, file_type: &str, id: &str, contents: &[u8]) -> io::Result<Value> {
        let request = json!({ "create": [file_type, id] });
        self.send(REPOSITORY, request.to_string().as_bytes())?;
        self.send(CONTENTS, contents)?;
        self.receive()
    }

    fn send(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let length = (payload.len() as u32).to_be_bytes();
        self.0
            .write_all(&[&[VERSION, kind], &length[..], payload].concat())
    }

    /// Returns a rejection as `PermissionDenied`.
    fn receive(&mut self) -> io::Result<Value> {
        let mut header = [0; 6];
        self.0.read_exact(&mut header)?;
        let [_, kind, length @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut payload)?;
        match kind {
            KEEPALIVE => self.receive(),
            ERROR => {
                let message = String::from_utf8_lossy(&payload);
                Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
            }
            _ => Ok(serde_json::from_slice(&payload)?),
        }
    }
}
