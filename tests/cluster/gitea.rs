//! A real application: Gitea, with its repositories in one claim and PostgreSQL in another.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, directory, stdout};
use serde_json::Value;

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::node::data_dir;
use crate::objects::{elements, has_condition, kubectl};
use crate::pods::{DATA, write_file};
use crate::replication::homes;

/// The claim of the Deployment.
pub const FILES: &str = "data";
/// The claim of the StatefulSet.
pub const DATABASE: &str = "data-gitea-postgresql-0";
/// The directory in [`FILES`] with the test user's repositories.
pub const REPOSITORIES: &str = "repositories/tester";
/// Path of the Gitea binary.
const GITEA_ENV: &str = "HEPTO_GITEA";

/// One release of Gitea, and its cluster.
pub struct Gitea {
    pub cluster: Cluster,
    pub namespace: &'static str,
    /// The repositories that the database should list. Each has a README with its name.
    pub repositories: BTreeSet<String>,
}

impl Gitea {
    /// Installs Gitea with one repository, in a cluster that runs the local-path provisioner.
    ///
    /// # Panics
    /// On failure, because no check could run.
    pub fn install(
        cluster: Cluster,
        namespace: &'static str,
        files_node: &str,
        database_node: &str,
    ) -> Gitea {
        let mut gitea = Gitea {
            cluster,
            namespace,
            repositories: BTreeSet::new(),
        };
        if let Err(error) = gitea.deploy(files_node, database_node) {
            panic!("install Gitea: {error:#}\n{}", gitea.describe());
        }
        gitea
    }

    /// Installs the release, and pushes one repository.
    pub fn deploy(&mut self, files_node: &str, database_node: &str) -> Result<()> {
        let source = std::env::var_os(GITEA_ENV);
        let source =
            source.with_context(|| format!("{GITEA_ENV} is not set: run `make test-k3s`"))?;
        for path in self
            .cluster
            .nodes
            .iter()
            .map(binary)
            .filter(|path| !path.exists())
        {
            fs::create_dir_all(path.parent().context("no parent")?)?;
            fs::copy(&source, path).context(GITEA_ENV)?;
        }
        let config = "[user]\nname = tester\nemail = tester@example.org\n[safe]\ndirectory = *\n";
        fs::write(directory().join(".gitconfig"), config)?;
        let loader = if Path::new("/lib64").exists() {
            "/lib64"
        } else {
            "/lib"
        };
        let manifest = include_str!("gitea/release.yaml")
            .replace("FILES_NODE", files_node)
            .replace("DATABASE_NODE", database_node)
            .replace("LOADER_DIRECTORY", loader);
        self.kubectl(&format!("create namespace {}", self.namespace))?;
        self.kubectl(&format!(
            "annotate namespace {} hepto-node/portable-paths={DATA}/gitea",
            self.namespace
        ))?;
        self.apply(&manifest)?;
        self.kubectl("wait deployment/gitea --for=condition=Available --timeout=5m")?;
        self.kubectl(
            "exec deployment/gitea -- gitea admin user create --username=tester \
             --password=test-password --email=tester@example.org --must-change-password=false",
        )?;
        self.push("first")?;
        self.check()
    }

    pub fn master(&self) -> &Node {
        self.cluster.master()
    }

    /// Runs `kubectl` in the namespace, with space-separated arguments.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        let arguments = format!("--namespace {} {arguments}", self.namespace);
        kubectl(self.master(), &arguments).map_err(Error::msg)
    }

    pub fn get(&self, object: &str) -> Result<Value> {
        let text = self.kubectl(&format!("get {object} --output=json"))?;
        Ok(serde_json::from_str(&text)?)
    }

    pub fn apply(&self, manifest: &str) -> Result<()> {
        let manifest = manifest.replace("NAMESPACE", self.namespace);
        let file = write_file(self.master(), "gitea.yaml", &manifest).map_err(Error::msg)?;
        self.kubectl(&format!("apply --filename={file}")).map(drop)
    }

    /// Adds a claim to the release, on the node of [`FILES`]. Returns its directory.
    pub fn add_claim(&self, claim: &str) -> Result<PathBuf> {
        let manifest = include_str!("gitea/claim.yaml").replace("CLAIM", claim);
        self.apply(&manifest.replace("NODE", &self.primary(FILES)?))?;
        eventually(|| self.directory(claim))
    }

    /// Returns the node that has a claim's directory.
    pub fn primary(&self, claim: &str) -> Result<String> {
        Ok(self.locate(claim)?.0)
    }

    /// Returns the host path of a claim's directory.
    pub fn directory(&self, claim: &str) -> Result<PathBuf> {
        Ok(self.locate(claim)?.1)
    }

    fn locate(&self, claim: &str) -> Result<(String, PathBuf)> {
        homes::locate(&self.cluster, self.namespace, claim).map_err(Error::msg)
    }

    /// Returns a claim's entry in `volume list`.
    pub fn volume_status(&self, claim: &str) -> Result<Value> {
        let name = format!("{}/{claim}", self.namespace);
        self.master().volume_status(&name).map_err(Error::msg)
    }

    /// Waits until each claim is `protected`, with a backup on every other node.
    pub fn wait_for_backups(&self, claims: &[&str]) -> Result<()> {
        for claim in claims {
            let name = format!("{}/{claim}", self.namespace);
            let primary = self.primary(claim)?;
            let nodes = self.cluster.nodes.iter().map(Node::name);
            let others: Vec<&str> = nodes.filter(|node| *node != primary).collect();
            eventually(|| {
                let status = self
                    .master()
                    .check_backups(&name, &others)
                    .map_err(Error::msg)?;
                ensure!(status["state"] == "protected", "{status}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Runs `body` while Gitea's container cannot start on `node`.
    pub fn while_broken_on<T>(&self, node: &str, body: impl FnOnce() -> Result<T>) -> Result<T> {
        let path = binary(self.cluster.node(node));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
        let result = body();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        result
    }

    /// Creates a repository by pushing to it.
    pub fn push(&mut self, name: &str) -> Result<()> {
        let url = &self.url()?;
        self.git(
            url,
            &format!(
                "git init --initial-branch=main; echo {name} >README; git add README
             git commit --message=README; git push {url}/{name}.git main"
            ),
        )?;
        self.repositories.insert(name.to_owned());
        Ok(())
    }

    /// Checks, without waiting, that both pods are Ready. Returns their UIDs, Gitea's first.
    pub fn ready_pods(&self) -> Result<[String; 2]> {
        let pods = self.get("pods")?;
        let find = |name: &str| {
            let ready = elements(&pods["items"]).find(|pod| {
                pod["metadata"]["labels"]["app.kubernetes.io/name"] == name
                    && pod["metadata"]["deletionTimestamp"].is_null()
                    && has_condition(pod, "Ready")
            });
            let uid = ready.map(|pod| pod["metadata"]["uid"].to_string());
            uid.with_context(|| format!("{name} is not Ready\n{}", self.describe()))
        };
        Ok([find("gitea")?, find("postgresql")?])
    }

    /// Checks that the pods are Ready now, that the database lists the expected repositories, and
    /// that each can be cloned.
    pub fn check(&self) -> Result<()> {
        self.ready_pods()?;
        let listed = self.kubectl(
            "exec gitea-postgresql-0 -- /tmp/bin/psql --tuples-only \
             --command=SELECT(name)FROM\"repository\"",
        )?;
        let listed: BTreeSet<String> = listed.split_whitespace().map(str::to_owned).collect();
        let expected = &self.repositories;
        ensure!(
            listed == *expected,
            "the database lists {listed:?}, not {expected:?}"
        );
        self.clone_all(&self.url()?)
    }

    /// Checks that a copy of [`FILES`] has the expected repositories.
    pub fn check_copy(&self, copy: &Path) -> Result<()> {
        self.clone_all(&format!("file://{}/{REPOSITORIES}", copy.display()))
    }

    fn clone_all(&self, url: &str) -> Result<()> {
        let mut names = self.repositories.iter();
        names.try_for_each(|name| self.check_clone(url, name))
    }

    /// Clones one of the repositories below `url`, and checks its contents.
    pub fn check_clone(&self, url: &str, name: &str) -> Result<()> {
        let readme = self.git(
            url,
            &format!("git clone --quiet {url}/{name}.git .; cat README"),
        )?;
        ensure!(readme.trim() == name, "{name} contains {readme:?}");
        Ok(())
    }

    /// Returns the user's URL. It bypasses the Service, whose rules lag behind a pod's readiness.
    fn url(&self) -> Result<String> {
        let pods = self.get("pods --selector=app.kubernetes.io/name=gitea")?;
        let pod =
            elements(&pods["items"]).find(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        let address = pod.and_then(|pod| pod["status"]["podIP"].as_str());
        let address = std::net::SocketAddr::new(address.context("no pod IP")?.parse()?, 3000);
        Ok(format!("http://tester:test-password@{address}/tester"))
    }

    /// Runs a script in an empty directory, from which `url` is reachable.
    fn git(&self, url: &str, script: &str) -> Result<String> {
        let work_tree = tempfile::tempdir_in(directory())?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(&work_tree);
        // Ignore the caller's proxy and Git settings.
        shell.env_clear().env("HOME", directory());
        if !url.starts_with("http") {
            // The master's home does not have the other nodes' disks.
            return stdout(&mut shell).map_err(Error::msg);
        }
        let network = self.master().netns().map_err(Error::msg)?;
        network.run(|| stdout(&mut shell))?.map_err(Error::msg)
    }

    /// Returns the state of the release, for failure messages.
    fn describe(&self) -> String {
        let commands = [
            "get pods,pvc --output=wide",
            "events --types=Warning",
            "logs --selector=app.kubernetes.io/instance=gitea --tail=15",
        ];
        let run = |command| {
            self.kubectl(command)
                .unwrap_or_else(|error| error.to_string())
        };
        commands.map(run).join("\n")
    }
}

/// Returns the host path of a node's Gitea binary.
fn binary(node: &Node) -> PathBuf {
    data_dir(node).join("gitea/gitea")
}
