//! An application under test. What differs between applications is in a script: see `common.sh`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, directory};
use serde_json::{Value, json};

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::objects::{self, elements};
use crate::replication::homes;
use crate::terminal::{self, Transcript};

/// Directories with the applications' image archives, separated by colons.
pub const IMAGES_ENV: &str = "HEPTO_APP_IMAGES";
/// Applications start on this agent. The test gives their images to no other node.
pub const FIRST_PRIMARY: &str = "venus";
/// Runs containerd's client in a node.
pub const CTR: &str = "hepto-node exec -- /var/lib/rancher/k3s/data/current/bin/ctr";
pub const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/cluster/survival");

#[derive(Clone, Copy)]
pub struct Kind {
    /// Of its script, its Deployment and that Deployment's first container.
    pub name: &'static str,
    pub namespace: &'static str,
    /// The claim of its files, then that of its database.
    pub claims: [&'static str; 2],
    /// The port of its website.
    pub port: u16,
    /// Its archives' file names contain this, or `name`.
    pub database: &'static str,
}

pub const GITEA: Kind = Kind {
    name: "gitea",
    namespace: "forge",
    claims: ["gitea-shared-storage", "data-gitea-postgresql-0"],
    port: 3000,
    database: "postgres",
};
pub const WORDPRESS: Kind = Kind {
    name: "wordpress",
    namespace: "site",
    claims: ["files", "database"],
    port: 80,
    database: "mariadb",
};

impl Kind {
    /// Returns the archives of its images.
    pub fn archives(&self) -> Vec<PathBuf> {
        let directories = env::var_os(IMAGES_ENV).unwrap_or_default();
        let entries = env::split_paths(&directories)
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        let own = entries.filter(|entry| {
            let file = entry.file_name().to_string_lossy().into_owned();
            file.contains(self.name) || file.contains(self.database)
        });
        own.map(|entry| entry.path()).collect()
    }
}

/// What a restore must bring back.
pub struct State {
    items: BTreeSet<String>,
    objects: BTreeMap<String, Value>,
}

pub struct Application<'a> {
    pub cluster: &'a Cluster,
    pub kind: Kind,
}

impl<'a> Application<'a> {
    /// Returns the application, after installing it on first use.
    pub fn installed(cluster: &'a Cluster, kind: Kind) -> Result<Application<'a>> {
        let application = Application { cluster, kind };
        let marker = directory().join(format!("{}.installed", kind.name));
        if !marker.exists() {
            application.install()?;
            fs::write(marker, "")?;
        }
        Ok(application)
    }

    fn install(&self) -> Result<()> {
        self.on_first_primary(|| self.script("deploy"))?;
        // A scheduled backup would save the damage that a row causes.
        self.annotate("backup-interval=1d")
    }

    /// Runs `deploy` while [`FIRST_PRIMARY`] has the images, and is the only schedulable node.
    pub fn on_first_primary(&self, deploy: impl FnOnce() -> Result<String>) -> Result<String> {
        for archive in self.kind.archives() {
            let import = format!("{CTR} images import - <{archive:?} >/dev/null");
            terminal::run(self.cluster.node(FIRST_PRIMARY), &import)?;
        }
        let others = format!("--selector=kubernetes.io/hostname!={FIRST_PRIMARY}");
        self.kubectl(&format!("cordon {others}"))?;
        let deployed = deploy();
        self.kubectl(&format!("uncordon {others}"))?;
        deployed
    }

    /// Runs an action of the application's script.
    pub fn script(&self, action: &str) -> Result<String> {
        let Kind {
            name, namespace, ..
        } = self.kind;
        terminal::run(
            self.cluster.master(),
            &format!("NAMESPACE={namespace} bash {SCRIPTS:?}/{name}.sh {action}"),
        )
    }

    /// Runs `hepto-node volume COMMAND NAMESPACE OPTIONS`.
    pub fn try_volume(&self, command: &str, options: &str) -> Result<Transcript> {
        let namespace = self.kind.namespace;
        terminal::try_run(
            self.cluster.master(),
            &format!("hepto-node volume {command} {namespace} {options}"),
        )
    }

    /// Runs a command of a guide, whose namespace is `blog`.
    pub fn try_guide(&self, command: &str) -> Result<Transcript> {
        let command = command.replace("blog", self.kind.namespace);
        terminal::try_run(self.cluster.master(), &command)
    }

    /// Like [`Application::try_volume`], for a command that must succeed.
    pub fn volume(&self, command: &str, options: &str) -> Result<String> {
        self.try_volume(command, options)?.require(0, &[])
    }

    /// Runs `kubectl` in the namespace, with space-separated arguments.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        let arguments = format!("--namespace {} {arguments}", self.kind.namespace);
        objects::kubectl(self.cluster.master(), &arguments).map_err(Error::msg)
    }

    /// Returns the objects of these kinds in the namespace.
    pub fn list(&self, kinds: &str) -> Result<Vec<Value>> {
        let list: Value =
            serde_json::from_str(&self.kubectl(&format!("get {kinds} --output=json"))?)?;
        Ok(elements(&list["items"]).cloned().collect())
    }

    /// Returns the values at a JSONPath in the namespace's pods.
    pub fn pod_fields(&self, path: &str) -> Result<BTreeSet<String>> {
        let text = self.kubectl(&format!("get pods --output=jsonpath={{.items[*].{path}}}"))?;
        Ok(text.split_whitespace().map(str::to_owned).collect())
    }

    pub fn annotate(&self, annotation: &str) -> Result<()> {
        let namespace = self.kind.namespace;
        self.kubectl(&format!(
            "annotate --overwrite namespace {namespace} hepto-node/{annotation}"
        ))
        .map(drop)
    }

    pub fn delete_namespace(&self) -> Result<()> {
        let namespace = self.kind.namespace;
        self.kubectl(&format!(
            "delete namespace {namespace} --ignore-not-found --timeout=5m"
        ))
        .map(drop)
    }

    /// Returns the node and the host path of a claim's directory.
    pub fn locate(&self, claim: &str) -> Result<(String, PathBuf)> {
        homes::locate(self.cluster, self.kind.namespace, claim).map_err(Error::msg)
    }

    /// Returns the node that has both volumes.
    pub fn primary(&self) -> Result<&'a Node> {
        let [files, database] = self.kind.claims.map(|claim| self.locate(claim));
        let files = files?.0;
        let database = database?.0;
        ensure!(files == database, "split between {files} and {database}");
        Ok(self.cluster.node(&files))
    }

    pub fn backup_nodes(&self) -> Result<Vec<&'a Node>> {
        let primary = self.primary()?.name();
        Ok(self
            .cluster
            .nodes
            .iter()
            .filter(|node| node.name() != primary)
            .collect())
    }

    /// Returns the full name and the digest of an image on the primary.
    pub fn resolve_image(&self, image: &str) -> Result<(String, String)> {
        let table = terminal::run(
            self.primary()?,
            &format!("{CTR} images list 2>/dev/null | grep -F '{image} '"),
        )?;
        let mut columns = table.split_whitespace().map(str::to_owned);
        columns.next().zip(columns.nth(1)).context("no digest")
    }

    /// Creates an item, and returns its name.
    pub fn write(&self) -> Result<String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("item-{:04}", COUNT.fetch_add(1, Ordering::Relaxed));
        self.script(&format!("write {name}"))?;
        Ok(name)
    }

    /// Logs in, verifies all items, and returns their names. For Gitea this includes `git fsck`.
    pub fn items(&self) -> Result<BTreeSet<String>> {
        Ok(self
            .script("contents")?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Waits until both other nodes have a backup. Returns each volume's entry in `volume list`.
    pub fn wait_for_backups(&self) -> Result<Vec<Value>> {
        let nodes: Vec<&str> = self.backup_nodes()?.into_iter().map(Node::name).collect();
        let wait = |claim: &&str| {
            let name = format!("{}/{claim}", self.kind.namespace);
            eventually(|| {
                self.cluster
                    .master()
                    .check_backups(&name, &nodes)
                    .map_err(Error::msg)
            })
        };
        self.kind.claims.iter().map(wait).collect()
    }

    pub fn back_up(&self) -> Result<()> {
        self.wait_for_backups()?;
        self.volume("backup", "").map(drop)
    }

    /// Creates an item, so that no earlier backup has the same state, and takes a backup.
    pub fn save(&self) -> Result<State> {
        let name = self.write()?;
        let items = self.items()?;
        ensure!(items.contains(&name), "{name} is not in {items:?}");
        self.back_up()?;
        Ok(State {
            items,
            objects: self.objects()?,
        })
    }

    /// Checks, without waiting, that the application has the saved items.
    pub fn check_items(&self, saved: &State) -> Result<()> {
        let items = self.items()?;
        ensure!(
            items == saved.items,
            "it has {items:?}, not {:?}",
            saved.items
        );
        Ok(())
    }

    /// Checks, without waiting, that the application is on one node and has the saved state.
    pub fn check(&self, saved: &State) -> Result<()> {
        self.check_items(saved)?;
        let objects = self.objects()?;
        for (name, expected) in &saved.objects {
            let actual = objects
                .get(name)
                .with_context(|| format!("{name} is missing"))?;
            ensure!(actual == expected, "{name} is {actual}, not {expected}");
        }
        ensure!(
            objects.len() == saved.objects.len(),
            "too many objects: {:?}",
            objects.keys()
        );
        self.primary().map(drop)
    }

    /// Returns what users have specified of the objects, including Helm's release records.
    fn objects(&self) -> Result<BTreeMap<String, Value>> {
        let mut objects =
            self.list("deployments,statefulsets,services,ingresses,configmaps,secrets,pvc")?;
        objects.retain(|object| object["metadata"]["name"] != "hepto-rewind");
        let summarize = |object: &Value| {
            let metadata = &object["metadata"];
            let spec = &object["spec"];
            let fields =
                ["template", "replicas", "ports", "rules", "resources"].map(|field| &spec[field]);
            (
                format!("{}/{}", object["kind"], metadata["name"]),
                json!([metadata["labels"], object["data"], fields]),
            )
        };
        Ok(objects.iter().map(summarize).collect())
    }
}
