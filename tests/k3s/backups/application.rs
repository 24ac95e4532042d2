//! An application with one pod, which writes numbered transactions to its volumes. The stand-in's
//! `container.rs` describes the files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use hepto_tests::{Transactions, local_path_volume, until, within};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::fixture::{Cluster, text};
use crate::k3s_node::stand_in_file;

/// The namespace of the application.
pub const BLOG: &str = "blog";
/// The volume that its pod writes last in each transaction.
pub const DATA: &str = "blog/data";
pub const POD: &str = "/api/v1/namespaces/blog/pods/writer-0";
pub const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/blog/statefulsets";

impl Cluster {
    /// Creates the namespace [`BLOG`], its claims on venus and its pod, and waits for a write. The
    /// last claim must be `data`.
    pub fn deploy(&self, annotations: &Value, claims: &[&str]) {
        self.deploy_on("venus", annotations, claims);
    }

    pub fn deploy_on(&self, node: &str, annotations: &Value, claims: &[&str]) {
        self.create_namespace(BLOG, annotations);
        for claim in claims {
            // No failover starts from an empty first backup, and the pod's first write races with it.
            let [volume, _] = local_path_volume(BLOG, claim, node);
            let directory = self.node(node).volume_directory(&volume);
            fs::create_dir_all(&directory).expect("create the directory");
            fs::write(directory.join("installed"), claim).expect("write a file");
            self.create_volume_on(node, &format!("{BLOG}/{claim}"), &json!({}));
        }
        let set = stateful_set("writer", claims);
        self.api("POST", STATEFUL_SETS, &set).expect("create");
        self.wait_for_write(node);
    }

    pub fn create_namespace(&self, name: &str, annotations: &Value) {
        let namespace = json!({ "metadata": { "name": name, "annotations": annotations } });
        let created = self.api("POST", "/api/v1/namespaces", &namespace);
        created.expect("create the namespace");
    }

    /// Creates the claim `NAMESPACE/CLAIM` and its volume on venus. Returns the directory.
    pub fn create_volume(&self, name: &str, annotations: &Value) -> PathBuf {
        self.create_volume_on("venus", name, annotations)
    }

    pub fn create_volume_on(&self, node: &str, name: &str, annotations: &Value) -> PathBuf {
        let (namespace, claim) = name.split_once('/').expect("NAMESPACE/CLAIM");
        let [volume, mut claim] = local_path_volume(namespace, claim, node);
        for (key, value) in annotations.as_object().expect("an object") {
            claim["metadata"]["annotations"][key] = value.clone();
        }
        let directory = self.node(node).volume_directory(&volume);
        fs::create_dir_all(&directory).expect("create the directory");
        let claims = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
        self.api("POST", &claims, &claim).expect("create the claim");
        let created = self.api("POST", "/api/v1/persistentvolumes", &volume);
        created.expect("create the volume");
        directory
    }

    /// Sets an annotation of a claim. Null removes it.
    pub fn annotate(&self, name: &str, key: &str, value: impl Into<Value>) {
        let patch = json!({ "metadata": { "annotations": { key: value.into() } } });
        self.api("PATCH", &claim_path(name), &patch).expect(name);
    }

    /// Waits until a claim is bound, and returns its `PersistentVolume`.
    pub fn persistent_volume(&self, name: &str) -> Value {
        let poll = || {
            let claim = self.get(&claim_path(name))?;
            if claim["status"]["phase"] != "Bound" {
                return Err(claim.to_string());
            }
            let volume = text(&claim["spec"], "volumeName");
            self.get(&format!("/api/v1/persistentvolumes/{volume}"))
        };
        within(OPERATION_TIMEOUT, &format!("{name} is bound"), poll).0
    }

    /// Returns the directory of a claim, on the node that its volume's affinity selects.
    pub fn directory(&self, name: &str) -> PathBuf {
        let volume = self.persistent_volume(name);
        self.node(selected_node(&volume)).volume_directory(&volume)
    }

    /// Stops the pod for good.
    pub fn scale_to_zero(&self) {
        let patch = json!({ "spec": { "replicas": 0 } });
        let patched = self.api("PATCH", &format!("{STATEFUL_SETS}/writer"), &patch);
        patched.expect("scale");
        until(OPERATION_TIMEOUT, "the pod is gone", || {
            self.get(POD).is_err_and(|error| error.contains("404"))
        });
    }

    /// Returns the transactions that the pod has acknowledged on any node.
    pub fn acknowledged(&self) -> Transactions {
        let nodes = self.nodes.iter();
        Transactions::merge(nodes.map(|node| stand_in_file(node, "acknowledged.blog")))
    }

    /// Waits until the pod acknowledges another transaction on `node`.
    pub fn wait_for_write(&self, node: &str) {
        let start = SystemTime::now();
        let path = stand_in_file(self.node(node), "acknowledged.blog");
        let poll = || {
            // The file of a long test is too large to parse at every poll. Its last line may be
            // incomplete.
            let text = fs::read_to_string(&path).unwrap_or_default();
            let line = text
                .split_inclusive('\n')
                .rfind(|line| line.ends_with('\n'));
            match Transactions::parse(line.unwrap_or_default())?.0.pop() {
                Some(last) if last.time > start => Ok(()),
                last => Err(format!("its last transaction there is {last:?}")),
            }
        };
        within(
            OPERATION_TIMEOUT,
            &format!("the pod writes on {node}"),
            poll,
        );
    }

    /// Asserts that the pod runs on `node`, and that its volume has every acknowledged transaction.
    pub fn assert_nothing_lost(&self, node: &str) {
        self.wait_for_write(node);
        assert_eq!(selected_node(&self.persistent_volume(DATA)), node);
        let acknowledged = self.acknowledged();
        let stored = journal(&self.directory(DATA));
        assert_eq!(stored.check_contains(&acknowledged), Ok(()));
    }
}

/// Returns a StatefulSet whose one pod writes to these claims.
pub fn stateful_set(name: &str, claims: &[&str]) -> Value {
    let source =
        |claim: &&str| json!({ "name": claim, "persistentVolumeClaim": { "claimName": claim } });
    let mount = |claim: &&str| json!({ "name": claim, "mountPath": format!("/{claim}") });
    let sources: Value = claims.iter().map(source).collect();
    let mounts: Value = claims.iter().map(mount).collect();
    let containers = json!([{ "name": "writer", "volumeMounts": mounts }]);
    json!({ "metadata": { "name": name }, "spec": {
        "replicas": 1, "template": { "spec": { "containers": containers, "volumes": sources } },
    } })
}

/// Returns the API path of the claim `NAMESPACE/CLAIM`.
pub fn claim_path(name: &str) -> String {
    let path = name.replace('/', "/persistentvolumeclaims/");
    format!("/api/v1/namespaces/{path}")
}

/// Returns the node in the affinity of a `PersistentVolume`.
pub fn selected_node(volume: &Value) -> &str {
    let pointer = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0";
    let node = volume.pointer(pointer).and_then(Value::as_str);
    node.unwrap_or_else(|| panic!("no node affinity: {volume}"))
}

/// Reads the transactions in a volume's directory.
pub fn journal(directory: &Path) -> Transactions {
    let path = directory.join("journal");
    let text = fs::read_to_string(&path);
    let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    Transactions::parse(&text).expect("a valid journal")
}

/// Asserts that a copy of a volume is of one instant. Returns its transactions.
pub fn assert_consistent(directory: &Path) -> Transactions {
    let journal = journal(directory);
    assert_eq!(journal.check_gapless(), Ok(()));
    let counter = fs::read_to_string(directory.join("counter")).expect("read the counter");
    let counter = counter.parse().unwrap_or(0);
    let last = journal.0.len();
    assert!(
        last == counter || last == counter + 1,
        "the journal ends with {last}, and the counter is {counter}"
    );
    journal
}
