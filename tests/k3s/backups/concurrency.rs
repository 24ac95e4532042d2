//! The controller reconciles namespaces independently, and waits for pods without listing them.

use std::fs;
use std::time::{Duration, Instant};

use hepto_tests::{isolated, until};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::{DATA, POD, selected_node};
use super::fixture::Cluster;
use crate::k3s_node::stand_in_file;

#[test]
fn hanging_webhook_delays_only_its_own_namespace() {
    isolated(|| {
        let cluster = Cluster::start();
        cluster.create_namespace("wiki", &json!({}));
        let directory = cluster.create_volume("wiki/data", &json!({}));
        fs::write(directory.join("page"), "text").unwrap();
        cluster.deploy(&json!({}), &["data"]);
        for volume in [DATA, "wiki/data"] {
            cluster.wait_for_backups(volume, &["mars", "pluto"]);
        }
        let count_requests = |method: &str, path: &str| {
            let log = fs::read_to_string(stand_in_file(cluster.master(), "requests")).unwrap();
            let fields = [method, path].map(|field| format!("\"{field}\""));
            log.lines()
                .filter(|line| fields.iter().all(|field| line.contains(field)))
                .count()
        };
        let count_lists = || count_requests("GET", "/api/v1/namespaces/blog/pods");

        let webhook = stand_in_file(cluster.master(), "webhook");
        fs::write(&webhook, POD).unwrap();
        cluster.run("move blog pluto --yes --no-wait");
        until(OPERATION_TIMEOUT, "the deletion of the pod hangs", || {
            count_requests("DELETE", POD) > 0
        });
        let start = Instant::now();
        cluster.run("move wiki pluto --yes");
        // Each of its nine steps would otherwise wait for a timeout of 35 s.
        assert!(start.elapsed() < Duration::from_secs(70));
        assert_eq!(
            selected_node(&cluster.persistent_volume("wiki/data")),
            "pluto"
        );
        assert_eq!(cluster.acknowledged().writers(), ["venus"]);

        let before = count_lists();
        fs::remove_file(webhook).unwrap();
        until(OPERATION_TIMEOUT, "the move ends", || {
            cluster
                .record()
                .is_ok_and(|record| record["operation"].is_null())
        });
        // One confirms that the pod has stopped, one that none is misplaced, and one that it is Ready.
        let lists = count_lists() - before;
        assert!((3..=6).contains(&lists), "{lists} lists of the pods");
        cluster.assert_nothing_lost("pluto");
        cluster.stop();
    });
}
