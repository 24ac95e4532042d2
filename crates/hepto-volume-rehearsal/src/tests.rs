use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use hepto_kube::field::REHEARSAL_OF;
use hepto_volume::model::rehearsal::copy_name;
use hepto_volume::object::{CLAIM, Object};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::isolation::PROBE_SCRIPT;
use crate::manifests::{DNS_LABEL, Manifests};
use crate::namespace::{HEARTBEAT, Heartbeats, KEPT};
use crate::site::{Page, pages};

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    let metadata =
        json!({ "name": name, "namespace": "blog", "annotations": { "publish": "true" } });
    json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec })
}

fn copy(objects: &[Value]) -> Manifests {
    Manifests::new(objects, &BTreeSet::from(["data"]), "rehearsal-blog")
}

#[test]
fn copy_has_only_allowed_kinds_and_publishes_nothing() {
    let public = json!({ "type": "LoadBalancer", "externalIPs": ["192.0.2.1"], "ports": [{ "port": 80, "nodePort": 30080 }] });
    let alias = json!({ "type": "ExternalName", "externalName": "db.blog.svc.cluster.local" });
    let manifests = copy(&[
        object("v1", "Service", "web", public),
        object("v1", "Service", "alias", alias),
        object(
            "v1",
            CLAIM,
            "media",
            json!({ "volumeName": "nfs", "storageClassName": "" }),
        ),
        object("v1", CLAIM, "data", json!({})),
        object("serving.knative.dev/v1", "Service", "custom", json!({})),
        object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "allow-all",
            json!({}),
        ),
        object("batch/v1", "Job", "newsletter", json!({ "template": {} })),
    ]);
    let [web, alias, media] = &manifests.objects[..] else {
        panic!("{:?}", manifests.objects)
    };
    assert_eq!(web["metadata"], json!({ "name": "web" }));
    assert_eq!(web["spec"], json!({ "ports": [{ "port": 80 }] }));
    assert_eq!(
        alias["spec"]["externalName"],
        "db.rehearsal-blog.svc.cluster.local"
    );
    assert_eq!(
        media["spec"],
        json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": "local-path" })
    );
    assert_eq!(
        manifests.omitted_kinds.into_iter().collect::<Vec<_>>(),
        ["Job", "NetworkPolicy", "Service"]
    );
    assert_eq!(
        manifests.empty_volumes.into_iter().collect::<Vec<_>>(),
        ["media"]
    );
}

#[test]
fn pods_lose_access_to_the_host_and_to_shared_storage() {
    let container = json!({
        "ports": [{ "containerPort": 80, "hostPort": 80 }],
        "lifecycle": { "postStart": { "httpGet": { "host": "192.0.2.1", "port": 80 } } },
        "securityContext": { "privileged": true, "capabilities": { "add": ["NET_ADMIN", "CHOWN"] } },
    });
    let template = json!({ "metadata": { "labels": { DNS_LABEL: "true" } }, "spec": {
        "hostNetwork": true, "nodeName": "doc", "initContainers": [container], "containers": [container],
        "volumes": [
            { "name": "a", "hostPath": {} }, { "name": "b", "nfs": {} }, { "name": "c", "persistentVolumeClaim": {} },
        ],
    } });
    let manifests = copy(&[
        object(
            "apps/v1",
            "Deployment",
            "web",
            json!({ "replicas": 2, "template": template }),
        ),
        object(
            "apps/v1",
            "StatefulSet",
            "off",
            json!({ "replicas": 0, "template": template }),
        ),
        object("v1", "Pod", "bare", template["spec"].clone()),
    ]);
    let expected = [("Deployment/web".into(), 2), ("Pod/bare".into(), 1)];
    assert_eq!(manifests.expected, expected.into());
    for object in &manifests.objects {
        let text = object.to_string();
        for removed in [
            "host",
            "nodeName",
            "nfs",
            "privileged",
            "NET_ADMIN",
            DNS_LABEL,
        ] {
            assert!(!text.contains(removed), "{removed} in {}", object.title());
        }
        for kept in [
            "persistentVolumeClaim",
            "CHOWN",
            r#""drop":["NET_RAW"]"#,
            "ping_group_range",
        ] {
            assert!(text.contains(kept), "no {kept} in {}", object.title());
        }
    }
}

#[test]
fn probe_passes_only_when_every_family_is_filtered() {
    // The body of a stand-in for `nc -w 1 ADDRESS PORT`, and the exit code of the probe.
    for (connects, code) in [
        ("[ $4 = 53 ]", 0),
        ("[ $4 = 53 ] || [ $calls -lt 20 ]", 0),
        ("true", 3),
        ("[ $4 = 53 ] || [ $3 = v6 ]", 3),
        ("[ $calls != 2 ]", 3),
        ("false", 4),
    ] {
        let script = format!(
            "calls=0; sleep() {{ :; }}; nc() {{ calls=$((calls + 1)); {connects}; }}\n{PROBE_SCRIPT}"
        );
        let status = Command::new("sh")
            .args(["-c", &script, "probe", "v4", "v6"])
            .status();
        assert_eq!(status.unwrap().code(), Some(code), "{connects}");
    }
}

#[test]
fn only_a_copy_without_heartbeats_expires() {
    let mut heartbeats = Heartbeats::default();
    let start = Instant::now();
    let mut expired = |seconds: u64| {
        let namespaces = [
            ("rehearsal-killed", "killed", "1"),
            ("rehearsal-running", "running", &seconds.to_string()),
            ("rehearsal-kept", "kept", KEPT),
            ("production", "killed", "1"),
        ]
        .map(|(name, original, heartbeat)| {
            let annotations = [
                (REHEARSAL_OF.into(), original.into()),
                (HEARTBEAT.into(), heartbeat.into()),
            ];
            (name.to_owned(), BTreeMap::from(annotations))
        });
        heartbeats.expired(&namespaces.into(), start + Duration::from_secs(seconds))
    };
    assert_eq!([expired(0), expired(59)].concat(), []);
    assert_eq!(expired(60), [("rehearsal-killed".into(), "1".into())]);
}

#[test]
fn long_names_stay_valid_and_distinct() {
    let [one, other] = ["a", "b"].map(|last| copy_name(&format!("{}{last}", "x".repeat(62))));
    assert_eq!(one.len(), 63);
    assert_ne!(one, other);
}

#[test]
fn ingress_selects_the_port_and_the_host() {
    let ports = [("ssh", 22), ("web", 3000)]
        .map(|(name, port)| json!({ "name": name, "port": port, "protocol": "TCP" }));
    let service = object(
        "v1",
        "Service",
        "git",
        json!({ "selector": {}, "ports": ports }),
    );
    let summary = |objects: &[Value], path| {
        let pages = pages(objects, path).into_iter();
        pages
            .map(|page| format!("{} {}{}", page.port_name, page.host, page.path))
            .collect::<Vec<_>>()
    };
    for port in [json!({ "name": "web" }), json!({ "number": 3000 })] {
        let route =
            json!({ "path": "/git", "backend": { "service": { "name": "git", "port": port } } });
        let spec = json!({ "rules": [{ "host": "git.test", "http": { "paths": [route] } }] });
        let ingress = object("networking.k8s.io/v1", "Ingress", "git", spec);
        assert_eq!(
            summary(&[service.clone(), ingress], None),
            ["web git.test/git"]
        );
    }
    let rule = json!({ "backendRefs": [{ "name": "git", "port": 3000 }] });
    let spec =
        json!({ "parentRefs": [{ "name": "a" }], "hostnames": ["git.test"], "rules": [rule] });
    let route = object("gateway.networking.k8s.io/v1", "HTTPRoute", "git", spec);
    assert_eq!(summary(&[service.clone(), route], None), ["web git.test/"]);
    assert_eq!(
        summary(&[service], Some("a")),
        ["ssh localhost/a", "web localhost/a"]
    );
}

#[test]
fn redirects_stay_on_the_copy_and_error_pages_never_match() {
    let [copy, original] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [address, site] = [&copy, &original].map(|listener| listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in copy.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let status = match head[0].split(' ').nth(1).unwrap() {
                "/" => format!("301 -\r\nLocation: http://{site}/blog/"),
                "/blog/" => "302 -\r\nLocation: post".into(),
                "/blog/post" if head.contains(&format!("host: {site}")) => "200 -".into(),
                "/loop" => "302 -\r\nLocation: /loop".into(),
                _ => "500 -".into(),
            };
            let response =
                format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    let mismatch = |path: &str, text| {
        let host = "localhost".into();
        let path = path.into();
        Page {
            host,
            path,
            ..Page::default()
        }
        .mismatch_at(address, text)
    };
    assert_eq!(mismatch("/", "hello"), None);
    assert!(mismatch("/", "other").unwrap().contains("does not contain"));
    assert!(mismatch("/error", "hello").unwrap().contains("returns 500"));
    assert!(mismatch("/loop", "hello").unwrap().contains("redirects"));
    original.set_nonblocking(true).unwrap();
    assert!(original.accept().is_err());
}

#[test]
fn system_file_is_unmounted_and_host_data_starts_empty() {
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": {
        "containers": [{ "volumeMounts": [{ "name": "time" }, { "name": "photos" }] }],
        "volumes": [
            { "name": "time", "hostPath": { "path": "/etc/localtime" } },
            { "name": "photos", "hostPath": { "path": "/mnt/photos" } },
        ],
    } });
    let manifests = Manifests::new(&[pod], &[].into(), "copy");
    let spec = &manifests.objects[0]["spec"];
    assert_eq!(
        spec["volumes"],
        json!([{ "name": "photos", "emptyDir": {} }])
    );
    assert_eq!(
        spec["containers"][0]["volumeMounts"],
        json!([{ "name": "photos" }])
    );
    assert!(manifests.empty_volumes.iter().eq(["photos"]));
}
