//! Named backups, the retention of a namespace, and erasure.

use std::fs;

use hepto_tests::{isolated_for, minutes, until};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::{Cluster, random_bytes, text};
use super::objects::{exports, set_version, start, versions};

fn history(cluster: &Cluster) -> Vec<Value> {
    serde_json::from_value(cluster.run("history blog/data")).expect("a list")
}

#[test]
fn named_backup_and_its_objects_outlast_an_erasure() {
    isolated_for(minutes(5), || {
        let cluster = start();
        cluster.run("backup blog --name before-v2");
        cluster.assert_refused("backup blog --name before-v2", "E-BACKUP-NAME");
        let leak = cluster.directory(DATA).join("leak");
        fs::write(&leak, random_bytes(1 << 20)).unwrap();
        set_version(&cluster, "2");
        cluster.run("backup blog");
        let replaced = exports(&cluster, "pluto").into_iter().max().unwrap().0;
        fs::remove_file(leak).unwrap();
        set_version(&cluster, "3");
        cluster.run("backup blog");

        let newest = history(&cluster).remove(0);
        assert_eq!(newest["requested"], true);
        let erase = format!("erase blog --before {}", text(&newest, "time"));
        cluster.assert_refused(&erase, "E-VOLUME-CONFIRM");
        cluster.assert_refused("erase blog --before 2999-01-01 --yes", "E-VOLUME-ERASE");
        let report = cluster.run(&format!("{erase} --yes"));
        assert!(report["freed"].as_u64() > Some(2 << 20), "{report}");
        assert!(report["warnings"].to_string().contains("before-v2"));
        assert!(!replaced.exists());
        let names: Value = history(&cluster)
            .iter()
            .map(|entry| entry["name"].clone())
            .collect();
        assert_eq!(names, json!([null, null, "before-v2", "before-v2"]));

        cluster.run("files blog/data --snapshot before-v2");
        cluster.run("restore blog --objects --snapshot before-v2 --yes");
        assert_eq!(versions(&cluster), "1111");
        assert_eq!(
            cluster.run("erase blog --name before-v2 --yes")["erased"],
            4
        );
        cluster.assert_refused("erase blog --name before-v2 --yes", "E-BACKUP-NAME");
        cluster.run("backup blog --name before-v2");
        cluster.stop();
    });
}

#[test]
fn retention_reaches_an_offline_node_and_outlives_its_record_and_namespace() {
    isolated_for(minutes(6), || {
        let mut cluster = start();
        for invalid in [
            "retention blog --days 0",
            "retention blog --months 121",
            "backup blog --name cafe",
        ] {
            let error = cluster.master().volume(invalid).unwrap_err();
            assert!(error.contains("exit status: 2"), "{error}");
        }
        cluster.assert_refused("retention blog --days 7", "E-VOLUME-CONFIRM");
        cluster.node_mut("pluto").shut_down();
        cluster.assert_refused("retention blog --months 120", "E-VOLUME-RETENTION");
        cluster.assert_refused("erase blog --before yesterday --yes", "E-VOLUME-ERASE");
        cluster.restart("pluto");
        until(OPERATION_TIMEOUT, "both nodes apply it", || {
            cluster.run("retention blog")["nodes"]
                == json!({ "mars": "applied", "pluto": "applied" })
        });

        // As after a takeover from an old snapshot.
        let record = "/api/v1/namespaces/kube-system/configmaps/hepto-volumes.blog";
        cluster.api("DELETE", record, &Value::Null).unwrap();
        until(OPERATION_TIMEOUT, "the master adopts it", || {
            cluster
                .record()
                .is_ok_and(|record| record["retention"]["months"] == 120)
        });
        let year = |time: &str| time[..4].parse::<u32>().unwrap();
        let this_year = year(text(&history(&cluster)[0], "time"));
        cluster.delete("/api/v1/namespaces/blog");
        for volume in [DATA, "blog/db"] {
            let status = cluster.wait_for_state(volume, "deleted");
            assert!(year(text(&status, "expires")) >= this_year + 10, "{status}");
            cluster.run(&format!("discard {volume} --yes"));
        }
        until(OPERATION_TIMEOUT, "only the retention remains", || {
            cluster
                .record()
                .is_ok_and(|record| record["volumes"] == json!({}))
        });
        assert_eq!(cluster.run("retention blog")["months"], 120);
        cluster.stop();
    });
}
