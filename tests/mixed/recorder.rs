//! Records the fixtures of volumes and masters with `HEPTO_RELEASED`, in the directory `HEPTO_FIXTURES`.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use hepto_tests::{NodeSpec, ensure, isolated_for, minutes, until, within};
use serde_json::{Value, json};

use crate::OPERATION_TIMEOUT;
use crate::application::{BLOG, DATA, claim_path};
use crate::cluster::Version;
use crate::files::{ATTRIBUTE, CREATE_FILES, DESCRIBE_FILES, shell};
use crate::fixture::{Cluster, OFFER, text};
use crate::k3s_node::node_path;

const NAMESPACE: &str = "/api/v1/namespaces/blog";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn output(name: &str) -> PathBuf {
    let directory = std::env::var_os("HEPTO_FIXTURES").expect("HEPTO_FIXTURES is set");
    Path::new(&directory).join("volumes").join(name)
}

fn save(name: &str, content: impl ToString) {
    fs::write(output(name), content.to_string()).expect(name);
}

fn archive(name: &str, directory: &Path, members: &str) {
    let path = output(&format!("{name}.tar.gz"));
    shell(
        directory,
        &format!("tar --sparse --sort=name -czf {path:?} {members}"),
    );
}

fn start() -> Cluster {
    Cluster::start_mixed([Version::Released; 3], |spec| {
        let cluster = "labo".into();
        NodeSpec { cluster, ..spec }.with("backup", OFFER)
    })
}

fn annotations() -> Value {
    json!({ "hepto-node/backup-interval": "7d" })
}

/// Runs a `volume` command, and saves the record at each step that it observes.
fn record_operation(cluster: &Cluster, name: &str, command: &str) {
    thread::scope(|scope| {
        let operation = scope.spawn(|| cluster.run_with_retries(command));
        while !operation.is_finished() {
            if let Ok(record) = cluster.record()
                && let Some(step) = record["operation"]["step"].as_str()
            {
                save(&format!("records/{name}-{step}.json"), &record);
            }
            thread::sleep(POLL_INTERVAL);
        }
    });
}

#[test]
#[ignore = "writes fixtures: see tests/released/README.md"]
fn restore_and_failover() {
    isolated_for(minutes(10), || {
        let mut cluster = start();
        let datastore = node_path(cluster.master(), "rancher/server/db/state.db");
        rusqlite::Connection::open(datastore)
            .and_then(|store| store.execute_batch("UPDATE twin SET filling = NULL; VACUUM"))
            .expect("shrink the datastore");
        cluster.master().run(&["snapshot", "now"]).success();
        create_application(&cluster);
        cluster.run_with_retries("retention blog --days 45 --months 6");
        write_note(&cluster, "safety");
        record_operation(&cluster, "restore", "restore blog/data --path note --yes");
        cluster.run("backup blog --name before-failover");

        write_note(&cluster, "diverged");
        cluster.node_mut("venus").power_off();
        record_operation(&cluster, "failover", "failover blog --to pluto --yes");
        cluster.restart_as("venus", Version::Released);
        cluster.wait_for_backups(DATA, &["mars", "venus"]);
        cluster.wait_for_volume(DATA, "has diverged", |volume| {
            volume["diverged"] == json!(["venus"])
        });

        cluster.annotate(DATA, "hepto-node/standby", "mars");
        // The first backup creates the standby copy, and the second updates it.
        back_up_to_standby(&cluster);
        back_up_to_standby(&cluster);
        save_cluster(&cluster);
        let summaries = node_path(cluster.node("pluto"), "cluster-status.json");
        until(minutes(6), "the stored inventory has the failover", || {
            let stored = fs::read_to_string(&summaries).unwrap_or_default();
            stored.contains(r#""primary":"pluto""#)
        });
        cluster.stop();
        fs::copy(summaries, output("../stored/cluster-status.json")).expect("copy the summaries");
    });
}

fn write_note(cluster: &Cluster, content: &str) {
    fs::write(cluster.directory(DATA).join("note"), content).expect("write the note");
}

fn create_application(cluster: &Cluster) {
    cluster.create_namespace("kube-system", &json!({}));
    cluster.create_namespace(BLOG, &annotations());
    for (kind, name, data) in [
        ("configmaps", "settings", json!({ "title": "kept" })),
        ("secrets", "login", json!({ "password": "a2VwdA==" })),
    ] {
        let object = json!({ "metadata": { "name": name }, "data": data });
        cluster
            .api("POST", &format!("{NAMESPACE}/{kind}"), &object)
            .expect(name);
    }
    // Even the first backup must have the files.
    let [volume, _] = hepto_tests::local_path_volume(BLOG, "data", "venus");
    let directory = cluster.node("venus").volume_directory(&volume);
    fs::create_dir_all(&directory).expect("create the directory");
    fs::write(directory.join("note"), "regular").expect("write the note");
    create_files(&directory);
    save("files.txt", shell(&directory, DESCRIBE_FILES));
    cluster.create_volume(DATA, &json!({}));
    cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    cluster.run_with_retries("backup blog");
}

fn create_files(directory: &Path) {
    shell(directory, CREATE_FILES);
    let flags = rustix::fs::XattrFlags::CREATE;
    rustix::fs::setxattr(directory.join("files/post"), ATTRIBUTE, b"kept", flags)
        .expect("setxattr");
}

fn back_up_to_standby(cluster: &Cluster) {
    write_note(cluster, "regular");
    cluster.run_with_retries("backup blog");
    cluster.wait_for_volume(DATA, "has a current standby copy", |volume| {
        let mut backups = volume["backups"].as_array().into_iter().flatten();
        backups.any(|backup| {
            backup["snapshot"].is_string() && backup["standby"]["snapshot"] == backup["snapshot"]
        })
    });
}

fn save_cluster(cluster: &Cluster) {
    let master = cluster.master();
    let copies = cluster.lab.directory.join("copies");
    fs::create_dir(&copies).expect("create a directory");
    let pull = ["volume", "pull", copies.to_str().expect("UTF-8")];
    cluster
        .with_installed("mars", Version::Released, || master.run(&pull))
        .success();
    archive("pulled", &copies, ".");
    fs::copy(&cluster.key, output("operator.key")).expect("copy the key");

    save("retention.json", cluster.run("retention blog"));
    save("history.json", cluster.run("history blog/data"));
    let paths = [
        NAMESPACE,
        &claim_path(DATA),
        "/api/v1/persistentvolumes/pvc-blog-data",
        "/api/v1/namespaces/blog/secrets/login",
        "/api/v1/namespaces/blog/configmaps/settings",
        "/api/v1/namespaces/kube-system/configmaps/hepto-volumes.blog",
    ];
    save(
        "objects.json",
        json!(paths.map(|path| cluster.get(path).expect(path))),
    );

    let volume = cluster.wait_for_state(DATA, "protected");
    let id = text(&volume, "id");
    let cache = format!("rancher/storage/.hepto/cache/{id}.mars");
    archive("cache", &node_path(cluster.node("pluto"), &cache), ".");
    let baseline = format!("rancher/storage/.hepto/staging/{id}.baseline");
    fs::copy(node_path(master, &baseline), output("baseline.json")).expect("copy the baseline");
    let exports = output("exports");
    let copy = format!("rm -rf {exports:?}; cp -r hepto/objects {exports:?}");
    shell(&cluster.repository(DATA, "mars"), &copy);
    for node in &cluster.nodes {
        let name = node.name();
        let members = format!("{name}/backups {name}/rancher/storage {name}/volumes");
        archive(&format!("storage-{name}"), &node.spec.storage, &members);
    }
}

#[test]
#[ignore = "writes fixtures: see tests/released/README.md"]
fn restore_into_a_recreated_claim() {
    isolated_for(minutes(10), || {
        let cluster = start();
        let install = |node| {
            cluster.deploy_on(node, &annotations(), &["data"]);
            let is_new = |volume: &Value| volume["state"] != "deleted" && volume["size"].is_u64();
            cluster.wait_for_volume(DATA, "has a backup", is_new);
            cluster.run_with_retries("backup blog");
        };
        install("venus");
        cluster.delete(NAMESPACE);
        cluster.wait_until_gone("/api/v1/persistentvolumes/pvc-blog-data");
        install("pluto");
        cluster.wait_for_problem("recreated empty", true);
        record_operation(
            &cluster,
            "recreated",
            "restore blog/data --before-deletion --yes",
        );
        cluster.stop();
    });
}

#[test]
#[ignore = "writes fixtures: see tests/released/README.md"]
fn volume_image() {
    isolated_for(minutes(5), || {
        let mut cluster = Cluster::start_mixed([Version::Released; 3], |spec| {
            // The image is as large as the disk.
            shell(&spec.storage, "mount -o remount,size=1G .");
            let cluster = "labo".into();
            NodeSpec { cluster, ..spec }.with("node", "volume_image = true")
        });
        let volume = "/var/lib/rancher/k3s/storage/pvc-1";
        let directory = cluster.master().host_path(volume).expect("the sandbox");
        fs::create_dir(&directory).expect("create the volume");
        create_files(&directory);
        shell(&directory, "cp --reflink=always files/post files/clone");
        shell(&directory, "touch -d 2040-01-01 files/clone");
        save("image.txt", shell(&directory, DESCRIBE_FILES));
        cluster.node_mut("mars").shut_down();
        let members = "mars/cluster mars/node mars/rancher/storage";
        archive("image", &cluster.master().spec.storage, members);
        cluster.node_mut("venus").shut_down();
        cluster.node_mut("pluto").shut_down();
    });
}

#[test]
#[ignore = "writes fixtures: see tests/released/README.md"]
fn list_of_masters() {
    isolated_for(minutes(10), || {
        let cluster = start();
        let run = |node: &str, command: &str| {
            let arguments: Vec<&str> = command.split(' ').collect();
            within(OPERATION_TIMEOUT, command, || {
                let outcome = cluster.node(node).run(&arguments);
                ensure(outcome.code == 0, outcome.stderr)
            });
        };
        run("venus", "master accept --yes");
        run("pluto", "master accept --yes");
        run("mars", "master promote venus pluto --yes");
        run("venus", "master demote mars pluto --yes");
        let lists = node_path(cluster.node("venus"), "masters.json");
        fs::copy(lists, output("../stored/masters.json")).expect("copy the lists");
        cluster.stop();
    });
}
