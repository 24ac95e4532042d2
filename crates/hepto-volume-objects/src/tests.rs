mod baseline;
mod explicit;
mod managers;
mod members;
mod restore;

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_volume::keys::Keys;
use hepto_volume::model::ExportId;
use hepto_volume::object::Object;
use hepto_volume::object_rules::Rules;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::changes::{outdated_replica_sets, plan};
use crate::churn::Churn;
use crate::export::Export;
use crate::exporter::next_id;
use crate::file::{Invalid, open, seal};
use crate::live::Live;

fn rules(is_reverting: bool) -> Rules<'static> {
    Rules {
        is_reverting,
        scope: None,
    }
}

/// Takes `API_VERSION KIND NAME`, and the other fields.
fn object(identity: &str, mut fields: Value) -> Value {
    let parts: Vec<_> = identity.split(' ').collect();
    fields["apiVersion"] = parts[0].into();
    fields["kind"] = parts[1].into();
    fields["metadata"]["name"] = parts[2].into();
    fields["metadata"]["namespace"] = "blog".into();
    fields["metadata"]["uid"] = format!("uid-{}", parts[2]).into();
    fields
}

fn owned_by(name: &str) -> Value {
    json!({ "metadata": { "ownerReferences": [{ "name": name, "uid": format!("uid-{name}") }] } })
}

fn live(objects: &[(&str, Value)]) -> Live {
    Live {
        namespace: json!({ "metadata": { "name": "blog" } }),
        objects: objects
            .iter()
            .map(|(identity, fields)| object(identity, fields.clone()))
            .collect(),
        ..Live::default()
    }
}

fn export_of(objects: &[(&str, Value)]) -> Export {
    Export::of(&live(objects))
}

fn id(since: u64, digest: u64) -> ExportId {
    let since = Timestamp(since);
    ExportId { since, digest }
}

fn keys(cluster_key: &str) -> Keys {
    Keys::new(cluster_key.to_owned().into())
}

#[test]
fn export_has_what_no_controller_recreates_in_order_of_creation() {
    let finished =
        json!({ "status": { "conditions": [{ "type": "Complete", "status": "True" }] } });
    let export = export_of(&[
        (
            "apps/v1 Deployment web",
            json!({ "status": { "replicas": 1 } }),
        ),
        ("apps/v1 ReplicaSet web-1", owned_by("web")),
        ("batch/v1 Job migration", finished),
        ("db.example.org/v1 Job db", json!({})),
        ("v1 ConfigMap kube-root-ca.crt", json!({})),
        (
            "v1 ConfigMap big",
            json!({ "metadata": { "labels": { "hepto-node/backup": "false" } } }),
        ),
        ("v1 Endpoints web", json!({})),
        ("v1 Endpoints external", json!({})),
        ("v1 Secret generated", owned_by("db")),
        (
            "v1 Service headless",
            json!({ "spec": { "clusterIP": "None" } }),
        ),
        (
            "v1 Service web",
            json!({ "spec": { "clusterIP": "10.43.0.9", "selector": {} } }),
        ),
    ]);
    let titles = export
        .objects
        .iter()
        .map(Object::title)
        .collect::<Vec<_>>()
        .join(" ");
    assert_eq!(
        titles,
        "Endpoints/external Secret/generated Service/headless Service/web Job/db Deployment/web"
    );
    let text = json!(export.objects).to_string();
    assert!(text.contains("None"));
    for assigned in ["10.43.0.9", "uid-", "status"] {
        assert!(!text.contains(assigned), "{assigned}: {text}");
    }
}

#[test]
fn revert_deletes_newer_objects_except_those_that_hold_data() {
    let release =
        || json!({ "type": "helm.sh/release.v1", "metadata": { "labels": { "name": "web" } } });
    let export = export_of(&[
        ("apps/v1 Deployment web", json!({ "spec": 1 })),
        ("v1 ConfigMap lost", json!({})),
        ("v1 ConfigMap same", json!({})),
        ("v1 Secret v1", release()),
    ]);
    let now = live(&[
        ("apps/v1 Deployment web", json!({ "spec": 2 })),
        ("apps/v1 StatefulSet set", json!({})),
        ("db.example.org/v1 Cluster db", json!({})),
        ("snapshot.storage.k8s.io/v1 VolumeSnapshot csi", json!({})),
        ("objectstorage.k8s.io/v1 BucketClaim bucket", json!({})),
        ("networking.k8s.io/v1 Ingress site", json!({})),
        (
            "v1 ConfigMap same",
            json!({ "metadata": { "resourceVersion": "9" } }),
        ),
        ("v1 PersistentVolumeClaim claim", owned_by("set")),
        ("v1 Secret v2", release()),
    ]);
    let summary = |reverts| {
        let changes = plan(&export, &now, rules(reverts)).into_iter();
        changes
            .map(|(action, object)| format!("{action:?} {}", object.name()))
            .collect::<Vec<_>>()
            .join(", ")
    };
    assert_eq!(
        summary(false),
        "Keep set, Keep db, Keep csi, Keep bucket, Keep site, Keep claim, Keep v2, Create lost, Keep web"
    );
    assert_eq!(
        summary(true),
        "Keep set, Keep db, Keep csi, Keep bucket, Delete site, Keep claim, Delete v2, Create lost, Create v1, Revert web"
    );
}

#[test]
fn only_replica_sets_that_run_another_template_are_outdated() {
    let set = |image: &str, replicas: u32| {
        let mut set = owned_by("web");
        let template =
            json!({ "metadata": { "labels": { "pod-template-hash": image } }, "spec": image });
        set["spec"] = json!({ "replicas": replicas, "template": template });
        set
    };
    let template = json!({ "metadata": { "labels": {} }, "spec": "2" });
    let now = live(&[
        (
            "apps/v1 Deployment web",
            json!({ "spec": { "template": template } }),
        ),
        ("apps/v1 ReplicaSet history", set("1", 0)),
        ("apps/v1 ReplicaSet restored", set("2", 1)),
        ("apps/v1 ReplicaSet upgraded", set("3", 1)),
    ]);
    assert_eq!(
        outdated_replica_sets(&now, rules(true))
            .map(Object::name)
            .collect::<Vec<_>>(),
        ["upgraded"]
    );
}

#[test]
fn file_opens_only_unchanged_for_its_cluster_namespace_and_time() {
    let own = keys("key");
    let export = export_of(&[("v1 Secret login", json!({}))]);
    let file = seal(&own, "blog", id(1, 2), json!(export).to_string().as_bytes()).unwrap();
    assert_eq!(open(&own, "blog", id(1, 2), &file), Ok(export));
    assert_eq!(
        open(&keys("other"), "blog", id(1, 2), &file),
        Err(Invalid::Forged)
    );
    assert_eq!(open(&own, "shop", id(1, 2), &file), Err(Invalid::Forged));
    assert_eq!(open(&own, "blog", id(9, 2), &file), Err(Invalid::Forged));
    for index in 0..file.len() - 32 {
        assert_eq!(
            open(&own, "blog", id(1, 2), &file[..index]),
            Err(Invalid::Damaged)
        );
        let mut forged = file[..file.len() - 32].to_vec();
        forged[index] ^= 1;
        forged.extend(Sha256::digest(&forged));
        assert!(matches!(
            open(&own, "blog", id(1, 2), &forged),
            Err(Invalid::Forged | Invalid::Format)
        ));
    }
}

/// Made from the documented format with Python's `hmac`, `zstandard` and PyNaCl.
#[test]
fn format_1_opens() {
    let file = hex::decode(
        "686570746f206f626a656374206578706f727420310a000102030405060708090a0b0c0d0e0f1011\
         1213141516171d504433100d2202a3a1b68a4d17fa4f3e7d52716ebcb580255f28998dbf23fe9bb6\
         8c7deb04752bfc212526f3759fdebce8a1fd1c999ea055791bb49e1c120b0d549c43a8773a66a5eb\
         eed347014899f438fc736f8808fc86a391506d053253bcb5b240",
    );
    let export = open(&keys("key"), "blog", id(1, 2), &file.unwrap());
    assert_eq!(export, Ok(Export::default()));
}

#[test]
fn export_counts_from_the_change_and_not_from_its_discovery() {
    let next = |digest, changed_at, read_at| {
        next_id(
            Some(id(100, 1)),
            digest,
            Some(Timestamp(changed_at)),
            Timestamp(read_at),
        )
    };
    assert_eq!(next(1, 105, 130), Some(id(100, 1)));
    assert_eq!(next(2, 105, 130), Some(id(105, 2)));
    assert_eq!(next(2, 100, 130), Some(id(130, 2)));
    assert_eq!(next(2, 90, 100), None);
    assert_eq!(next(2, 105, 9000), Some(id(9000, 2)));
}

#[test]
fn status_updates_and_annotations_of_the_namespace_do_not_date_an_export() {
    let write = |second: u8, subresource: &str| json!({ "time": format!("1970-01-01T00:00:{second}Z"), "subresource": subresource });
    let metadata = json!({ "managedFields": [write(10, ""), write(20, "status")] });
    let mut now = live(&[("apps/v1 Deployment web", json!({ "metadata": metadata }))]);
    now.namespace["metadata"]["managedFields"] = json!([write(30, "")]);
    assert_eq!(now.changed_at(), Some(Timestamp(10)));
}

#[test]
fn lock_that_changes_for_a_month_stays_within_the_traffic_limit() {
    let export = |lock: u64, config: &str| {
        let config = json!({ "data": config.repeat(2000) });
        export_of(&[
            ("v1 ConfigMap lock", json!({ "data": lock })),
            ("v1 ConfigMap config", config),
        ])
    };
    let mut churn = Churn::default();
    let mut count = 0;
    let month = 30 * 24 * 3600;
    for time in (0..month).step_by(300) {
        if churn.is_due(&export(time, "a"), Duration::from_secs(time)) {
            churn.sent(Duration::from_secs(time));
            count += 1;
        }
    }
    // With its requests, each export counts as 18 kB.
    assert!((1000..1750).contains(&count), "{count}");
    let end = Duration::from_secs(month);
    churn.sent(end);
    assert!(!churn.is_due(&export(0, "a"), end));
    assert!(churn.is_due(&export(0, "b"), end));
}
