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
PATH=$PATH$EXTENSION_PROGRAMS; libraries=$LD_LIBRARY_PATH$EXTENSION_LIBRARIES; export LD_LIBRARY_PATH=\"${libraries#:}\"
exec postgres -D . -c unix_socket_directories=/tmp -c logging_collector=off -c log_destination=stderr \
-c archive_mode=off -c synchronous_standby_names= \
-c ssl_cert_file=/tls/tls.crt -c ssl_key_file=/tmp/tls.key -c ssl_ca_file=/tls/tls.crt";

/// A restored claim's name, and its instance.
pub type Claims<'a> = [(&'a str, Instance<'a>)];

/// Returns a pod and Services that stand in for a `Cluster`, or `None` if a catalog has its images.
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
    for (claim, instance) in claims
        .iter()
        .filter(|(_, instance)| instance.database == name)
    {
        let volume = format!("claim-{}", volumes.len());
        volumes.push(json!({ "name": volume, "persistentVolumeClaim": { "claimName": claim } }));
        mounts.push(json!({ "name": volume, "mountPath": mount_path(instance.part) }));
    }
    let extensions = database.items("/spec/postgresql/extensions");
    for extension in extensions {
        let volume = format!("extension-{}", volumes.len());
        volumes.push(json!({ "name": volume, "image": extension.get("image")? }));
        mounts.push(json!({ "name": volume, "mountPath": extension_root(extension) }));
    }
    let container = json!({
        "name": "postgres",
        "image": spec["imageName"].as_str()?,
        "command": ["sh", "-c", SCRIPT],
        "env": extension_variables(extensions),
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

/// The data directory's settings have search paths below it (pkg/specs/volumes.go).
fn extension_root(extension: &Value) -> String {
    format!("/extensions/{}", extension.text("/name"))
}

/// Returns what the instance manager adds to PostgreSQL's environment (pkg/utils/extensions).
/// [`SCRIPT`] appends the search paths to those of the image.
fn extension_variables(extensions: &[Value]) -> Vec<Value> {
    let mut variables = Vec::new();
    for (name, field) in [
        ("EXTENSION_PROGRAMS", "/bin_path"),
        ("EXTENSION_LIBRARIES", "/ld_library_path"),
    ] {
        let mut paths = Vec::new();
        for extension in extensions {
            let own = extension.items(field).iter().filter_map(Value::as_str);
            paths.extend(own.map(|path| format!(":{}/{path}", extension_root(extension))));
        }
        variables.push(json!({ "name": name, "value": paths.concat() }));
    }
    for extension in extensions {
        let root = extension_root(extension);
        for variable in extension.items("/env") {
            // `$$` escapes a placeholder, and the kubelet reduces it to `$`.
            let parts = variable.text("/value").split("$$");
            let parts: Vec<_> = parts
                .map(|part| part.replace("${image_root}", &root))
                .collect();
            variables.push(json!({ "name": variable["name"], "value": parts.join("$$") }));
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_the_images_and_the_environment_of_extensions() {
        let image = json!({ "reference": "vchord:1" });
        let extension = json!({
            "name": "v_chord",
            "image": image,
            "ld_library_path": ["system"],
            "env": [{ "name": "DATA", "value": "${image_root}/share $${image_root}" }],
        });
        let spec = json!({ "imageName": "pg:18", "postgresql": { "extensions": [extension] } });
        let objects = objects(&json!({ "spec": spec }), &[]).unwrap();
        let volume = objects[0].items("/spec/volumes").last().unwrap();
        assert_eq!(volume["image"], image);
        let container = &objects[0]["spec"]["containers"][0];
        let mount = json!({ "name": volume["name"], "mountPath": "/extensions/v_chord" });
        assert!(container.items("/volumeMounts").contains(&mount));
        let values: Vec<_> = container
            .items("/env")
            .iter()
            .map(|variable| variable.text("/value"))
            .collect();
        assert_eq!(
            values,
            [
                "",
                ":/extensions/v_chord/system",
                "/extensions/v_chord/share $${image_root}"
            ]
        );
    }
}
