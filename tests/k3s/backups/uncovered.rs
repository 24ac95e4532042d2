//! Data that is not in a local-path claim.

use hepto_tests::{isolated_for, minutes, until};
use serde_json::json;

use super::application::{DATA, STATEFUL_SETS};
use super::fixture::Cluster;

const NAME: &str = "blog (hostPath /mnt/dumps)";

#[test]
fn host_path_of_a_stopped_workload_blocks_moves_and_automatic_failover() {
    isolated_for(minutes(5), || {
        let cluster = Cluster::start();
        let policy =
            json!({ "hepto-node/failover": "automatic", "hepto-node/failover-delay": "30s" });
        cluster.deploy(&policy, &["data"]);
        let pod = json!({ "volumes": [
            { "name": "data", "persistentVolumeClaim": { "claimName": "data" } },
            { "name": "dumps", "hostPath": { "path": "/mnt/dumps" } },
        ] });
        let spec = json!({ "replicas": 0, "template": { "spec": pod } });
        let set = json!({ "metadata": { "name": "dump" }, "spec": spec });
        cluster.api("POST", STATEFUL_SETS, &set).unwrap();
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);

        cluster.assert_refused("move blog pluto --yes", "E-VOLUME-REFUSED");
        let list = cluster.run("list");
        assert_eq!(list["applications"][0]["recoverable"], false, "{list}");
        assert_eq!(list["node_local"][0]["name"], NAME, "{list}");
        cluster.wait_for_problem("does not protect blog: the pod of StatefulSet/dump", true);
        // A lease would only stop the application during an outage.
        cluster.wait_for_volume(DATA, "has no lease", |volume| {
            volume["failover"] == "manual"
        });
        until(minutes(3), "the loss is predicted", || {
            let status = cluster
                .master()
                .run(&["cluster", "status", "--json"])
                .stdout;
            status.contains(&format!("leave it out: {NAME}"))
                && status.contains("no node can take it over")
        });

        let patch =
            json!({ "metadata": { "annotations": { "hepto-node/portable-paths": "/mnt" } } });
        cluster
            .api("PATCH", "/api/v1/namespaces/blog", &patch)
            .unwrap();
        let report = cluster.run("move blog pluto --yes");
        assert!(report["warnings"].to_string().contains(NAME), "{report}");
        cluster.stop();
    });
}
