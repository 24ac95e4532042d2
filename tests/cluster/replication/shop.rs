//! The fixture: the application `shop` on venus, with backups on the master mars and on pluto.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use hepto_tests::{
    Node, RepositoryCopy, SlowLink, Transactions, ensure, files_under, local_path_volume, parameter,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::database::{ACKNOWLEDGED, DATABASES, Database, USER};
use super::homes::{self, Provisioner};
use crate::check::{retry, seconds_since, verdict};
use crate::cluster::Cluster;
use crate::node::{data_dir, operator_key};
use crate::objects::kubectl;
use crate::report::Report;
use crate::{TIMEOUT, pods};

pub const FILES: &str = "shop/files";
pub const VOLUMES: [&str; 3] = ["shop/postgres", "shop/sqlite", FILES];
const ROUND_TRIP: Duration = Duration::from_millis(40);
const UPLOAD_MEGABITS: u32 = 20;
/// Timeout for the first copies of all volumes.
const SEED_TIMEOUT: Duration = Duration::from_secs(900);
/// Every poll of `volume list` lists objects in the API.
const SEED_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The amount of data.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// Of each database.
    pub database_mb: u64,
    pub files: u64,
    pub file_bytes: u64,
}

impl Size {
    /// For tests that do not depend on the size.
    pub const SMALL: Size = Size {
        database_mb: 10,
        files: 1000,
        file_bytes: 2048,
    };

    pub fn from_environment() -> Size {
        Size {
            database_mb: parameter("database-mb", 200),
            files: parameter("files", 20_000),
            ..Size::SMALL
        }
    }
}

pub struct Shop {
    pub cluster: Cluster,
    /// The digest of the volume with the files, which never changes.
    pub files_digest: String,
}

impl Shop {
    /// Starts the cluster and the application, waits for the first backups, and then slows down the
    /// network. `policy` has the annotations of the namespace.
    ///
    /// # Panics
    /// On failure, because no check could run.
    pub fn start(report: &mut Report, size: Size, policy: &Value) -> Shop {
        let cluster = homes::start(Provisioner::Disabled);
        let (objects, files_digest) = create_volumes(&cluster, size);
        let shop = Shop {
            cluster,
            files_digest,
        };
        shop.deploy(objects, policy);
        let start = Instant::now();
        let seeded = shop.wait_for_backups(&["mars", "pluto"]);
        let bytes = seeded.unwrap_or_else(|error| panic!("the first backups: {error}"));
        let Size {
            database_mb, files, ..
        } = size;
        report.record(
            "the first backups, before latency and rate limits are applied",
            &format!(
                "{} MB on ext4 (two databases of {database_mb} MB, {files} files) in {}",
                bytes / 1_000_000,
                seconds_since(start),
            ),
        );
        for node in &shop.cluster.nodes {
            // Each packet crosses the uplinks of two homes.
            SlowLink::insert(&shop.cluster.lab.internet, node.home(), ROUND_TRIP / 4);
        }
        shop.limit_uploads(true);
        report.record(
            "from then on",
            "40 ms round trip, 20 Mbit/s up in each home",
        );
        shop
    }

    fn deploy(&self, mut objects: Vec<Value>, policy: &Value) {
        homes::wait_until_ready(&self.cluster);
        let mut metadata = json!({ "name": "shop", "annotations": policy });
        // Each node has its own log of the acknowledged transactions there.
        metadata["annotations"]["hepto-node/portable-paths"] = crate::pods::DATA.into();
        objects.insert(
            0,
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata }),
        );
        objects.push(DATABASES[0].deployment(&[]));
        objects.push(DATABASES[1].deployment(&["files"]));
        pods::create(self.master(), &objects);
        let running = self.wait_for_writes("venus");
        running.unwrap_or_else(|error| panic!("the databases start: {error}"));
    }

    pub fn master(&self) -> &Node {
        self.cluster.master()
    }

    pub fn node(&self, name: &str) -> &Node {
        self.cluster.node(name)
    }

    pub fn node_mut(&mut self, name: &str) -> &mut Node {
        self.cluster.node_mut(name)
    }

    pub fn limit_uploads(&self, is_limited: bool) {
        for node in &self.cluster.nodes {
            let rate = is_limited.then_some(UPLOAD_MEGABITS);
            SlowLink::limit_upload(&self.cluster.lab.internet, node.home(), rate);
        }
    }

    /// Waits until exactly these nodes have backups of all volumes. Returns their total size.
    pub fn wait_for_backups(&self, nodes: &[&str]) -> Result<u64, String> {
        let poll = |name: &&str| {
            let status = self.master().check_backups(name, nodes);
            let status = status.inspect_err(|_| std::thread::sleep(SEED_POLL_INTERVAL))?;
            Ok(status["size"].as_u64().unwrap_or_default())
        };
        retry(SEED_TIMEOUT, || VOLUMES.iter().map(poll).sum()).map(|(bytes, _)| bytes)
    }

    /// Returns the transactions that a database has acknowledged on any node.
    pub fn acknowledged(&self, database: Database) -> Transactions {
        let file = |node| data_dir(node).join(ACKNOWLEDGED).join(database.name);
        Transactions::merge(self.cluster.nodes.iter().map(file))
    }

    /// Makes a node's record of the acknowledged transactions survive a power cut.
    pub fn sync_acknowledged(&self, node: &str) {
        let directory = data_dir(self.node(node)).join(ACKNOWLEDGED);
        for database in DATABASES {
            let file = fs::File::open(directory.join(database.name));
            file.and_then(|file| file.sync_all())
                .expect("sync the record");
        }
    }

    /// Waits until both databases acknowledge another transaction on `node`.
    pub fn wait_for_writes(&self, node: &str) -> Result<(), String> {
        let start = SystemTime::now();
        let has_written = |database: Database| match self.acknowledged(database).last_on(node) {
            Some(last) if last.time > start => Ok(()),
            last => Err(format!("the last write of {} is {last:?}", database.name)),
        };
        let waited = retry(TIMEOUT, || DATABASES.into_iter().try_for_each(has_written));
        waited.map(drop).map_err(|error| error + &self.describe())
    }

    /// Reads the transactions of a running database.
    pub fn stored(&self, database: Database) -> Result<Transactions, String> {
        let deployment = format!("deployment/{}", database.name);
        let exec = ["exec", "--namespace", "shop", &deployment, "--"];
        let command = [&exec[..], &database.in_pod("dump")].concat();
        let (text, _) = retry(TIMEOUT / 5, || self.master().kubectl(&command))?;
        Transactions::parse(&text)
    }

    /// Checks that the databases run on `node`, and have every acknowledged transaction.
    pub fn check_nothing_lost(&self, node: &str) -> Result<String, String> {
        self.wait_for_writes(node)?;
        for_each_database(|database| {
            let acknowledged = self.acknowledged(database);
            self.stored(database)?.check_contains(&acknowledged)?;
            Ok(format!("all {} transactions", acknowledged.0.len()))
        })
    }

    /// Returns the node and the host path of a claim's directory.
    pub fn locate(&self, name: &str) -> Result<(String, PathBuf), String> {
        homes::locate(&self.cluster, "shop", name.trim_start_matches("shop/"))
    }

    pub fn check_files(&self, directory: &Path) -> Result<String, String> {
        let count = files_under(directory).len();
        ensure(
            digest(directory) == self.files_digest,
            format!("the {count} files differ from the originals"),
        )?;
        Ok(format!("{count} files"))
    }

    /// Copies the repository of the volume with this ID from a backup node.
    pub fn copy_repository(&self, id: &str, node: &str) -> RepositoryCopy {
        let node = self.node(node);
        let repository = node.backup_directory().join(id);
        RepositoryCopy::new(&repository, &node.spec.storage, &operator_key())
    }

    pub fn volume_id(&self, name: &str) -> Result<String, String> {
        let status = self.master().volume_status(name)?;
        Ok(status["id"].as_str().ok_or("no ID")?.to_owned())
    }

    /// Returns the state of the pods and volumes, for failure messages.
    fn describe(&self) -> String {
        let commands = [
            "get pods,pvc,pv --output=wide",
            "events",
            "logs deployment/postgres --tail=20",
            "logs deployment/sqlite --tail=20",
        ];
        let run = |line: &str| {
            let output = kubectl(self.master(), &format!("{line} --namespace=shop"));
            format!("\n{}", output.unwrap_or_else(|error| error))
        };
        format!(
            "{}{:?}",
            commands.map(run).concat(),
            self.master().volume("list")
        )
    }
}

/// Runs a check for both databases, and joins the results.
pub fn for_each_database(
    check: impl Fn(Database) -> Result<String, String>,
) -> Result<String, String> {
    let results = DATABASES.map(check);
    let describe = |(database, result): (Database, &Result<String, String>)| {
        let (Ok(text) | Err(text)) = result;
        format!("{}: {text}", database.name)
    };
    let parts: Vec<String> = DATABASES.into_iter().zip(&results).map(describe).collect();
    verdict(results.iter().all(Result::is_ok), parts.join("; "))
}

/// Fills the volumes on venus. Returns their objects and the digest of the files.
fn create_volumes(cluster: &Cluster, size: Size) -> (Vec<Value>, String) {
    let create = |directory: &Path| {
        fs::create_dir_all(directory).expect("create a directory");
        let mode = fs::Permissions::from_mode(0o777);
        fs::set_permissions(directory, mode).expect("change the mode");
    };
    for node in &cluster.nodes {
        create(&data_dir(node).join(ACKNOWLEDGED));
    }
    let venus = &cluster.nodes[1];
    let mut objects = Vec::new();
    // Only root can enter the node's directory.
    let staging = venus.spec.storage.join("new-volume");
    let mut add = |claim: &str| {
        let [volume, claim] = local_path_volume("shop", claim, venus.name());
        let directory = venus.volume_directory(&volume);
        fs::create_dir_all(&directory).expect("create a directory");
        fs::rename(&staging, directory).expect("move the volume");
        objects.extend([volume, claim]);
    };
    for database in DATABASES {
        create(&staging);
        std::os::unix::fs::chown(&staging, Some(USER), Some(USER)).expect("change the owner");
        let created = database.create(&staging, size.database_mb);
        created.unwrap_or_else(|error| panic!("create {}: {error}", database.name));
        add(database.name);
    }
    let mut random = File::open("/dev/urandom").expect("open /dev/urandom");
    let mut content = vec![0; size.file_bytes as usize];
    for number in 0..size.files {
        let directory = staging.join((number / 100).to_string());
        fs::create_dir_all(&directory).expect("create a directory");
        random.read_exact(&mut content).expect("read /dev/urandom");
        fs::write(directory.join(number.to_string()), &content).expect("write a file");
    }
    let files_digest = digest(&staging);
    add("files");
    (objects, files_digest)
}

/// Hashes the names and contents of the files under a directory.
pub fn digest(directory: &Path) -> String {
    let mut hash = Sha256::new();
    for file in files_under(directory) {
        let name = file.strip_prefix(directory).expect("a file below it");
        hash.update(name.as_os_str().as_encoded_bytes());
        hash.update(fs::read(&file).unwrap_or_default());
    }
    hex::encode(hash.finalize())
}
