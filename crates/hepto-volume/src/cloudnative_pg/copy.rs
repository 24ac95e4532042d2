//! Runs a database without its operator, which could not reach an isolated copy.

use serde_json::{Value, json};

use super::{CLUSTER_LABEL, Instance};
use crate::object::Object;

/// The user of the operator's images.
const DEFAULT_ID: u64 = 26;
/// The data directory's settings refer to files that only the operator's instance manager has.
/// PostgreSQL accepts only a private key that others cannot read.
const SCRIPT: &str = "set -e; umask 077; cat /tls/tls.key >/tmp/tls.key; cd /var/lib/postgresql/data/pgdata
rm -f postmaster.pid standby.signal; chmod 700 .
exec postgres -D . -c unix_socket_directories=/tmp -c logging_collector=off -c log_destination=stderr \
-c archive_mode=off -c synchronous_standby_names= \
-c ssl_cert_file=/tls/tls.crt -c ssl_key_file=/tmp/tls.key -c ssl_ca_file=/tls/tls.crt";

/// A restored claim's name, and its instance.
pub type Claims<'a> = [(&'a str, Instance<'a>)];

/// Returns a pod and Services that stand in for a `Cluster`, or `None` if that names no image.
pub fn objects(database: &Value, claims: &Claims) -> Option<Vec<Value>> {
    let name = database.name();
    let spec = &database["spec"];
    let labels = json!({ CLUSTER_LABEL: name });
    let certificate = match database.text("/spec/certificates/serverTLSSecret") {
        "" => format!("{name}-server"),
        custom => custom.into(),
    };
    let mut volumes = vec![
        json!({ "name": "tls", "secret": { "secretName": certificate } }),
        json!({ "name": "tmp", "emptyDir": {} }),
        json!({ "name": "shm", "emptyDir": { "medium": "Memory" } }),
    ];
    let mut mounts = vec![
        json!({ "name": "tls", "mountPath": "/tls" }),
        json!({ "name": "tmp", "mountPath": "/tmp" }),
        json!({ "name": "shm", "mountPath": "/dev/shm" }),
    ];
    for (claim, instance) in claims.iter().filter(|(_, it)| it.database == name) {
        let volume = format!("claim-{}", volumes.len());
        volumes.push(json!({ "name": volume, "persistentVolumeClaim": { "claimName": claim } }));
        mounts.push(json!({ "name": volume, "mountPath": mount_path(instance.part) }));
    }
    let container = json!({
        "name": "postgres",
        "image": spec["imageName"].as_str()?,
        "command": ["sh", "-c", SCRIPT],
        "volumeMounts": mounts,
        "readinessProbe": {
            "exec": { "command": ["pg_isready", "--host=/tmp", "--username=postgres"] },
            "periodSeconds": 2,
        },
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] },
            "runAsUser": spec["postgresUID"].as_u64().unwrap_or(DEFAULT_ID),
            "runAsGroup": spec["postgresGID"].as_u64().unwrap_or(DEFAULT_ID),
            "runAsNonRoot": true,
            "seccompProfile": { "type": "RuntimeDefault" },
        },
    });
    let mut objects = vec![json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": name, "labels": labels },
        "spec": { "containers": [container], "volumes": volumes, "imagePullSecrets": spec["imagePullSecrets"] },
    })];
    for suffix in ["rw", "ro", "r"] {
        objects.push(json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": format!("{name}-{suffix}") },
            "spec": { "selector": labels, "ports": [{ "port": 5432 }] },
        }));
    }
    Some(objects)
}

/// The data directory has symbolic links to these paths (pkg/specs/volumes.go).
fn mount_path(part: &str) -> String {
    match part {
        "PG_DATA" => "/var/lib/postgresql/data".into(),
        "PG_WAL" => "/var/lib/postgresql/wal".into(),
        tablespace => format!("/var/lib/postgresql/tablespaces/{tablespace}"),
    }
}
