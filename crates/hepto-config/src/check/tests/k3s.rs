//! Semantic errors in `[k3s]`.

use hepto_k3s_settings::source::{Archive, Source};

use super::{Fixture, output_after, output_with, set_mode};

#[test]
fn mesh_only_node_needs_no_binary_or_cluster_key() {
    let fixture = Fixture::new()
        .edit("enabled = true", "enabled = false")
        .edit("binary", "#")
        .edit("cluster_key_file", "#");
    assert_eq!(fixture.output(), "");
    assert!(fixture.config().k3s.is_none());
}

#[test]
fn k3s_source() {
    let version = "version = \"v1.33.4+k3s1\"";
    let with = |more: &str| format!("{version}\n{more}");
    let edits = [
        "version = \"latest\"".to_owned(),
        "version = \"v1.33\"".to_owned(),
        "version = \"1.33.4\"".to_owned(),
        "sha256 = \"0123\"\nmirror = \"https://mirror.example\"".to_owned(),
        with("binary = \"DIR/k3s\""),
        with("sha256 = \"0123\""),
        with("mirror = \"http://mirror.example/k3s\""),
        with("mirror = \"https://user:secret@mirror.example\"\nca_file = \"DIR/nothing\""),
        with("airgap_images = \"DIR/k3s\""),
        with("airgap_images = \"DIR/nothing.tar.zst\""),
        "binary = \"DIR/k3s\"\nairgap_images = \"release\"".to_owned(),
    ];
    insta::assert_snapshot!(output_with("binary = \"DIR/k3s\"", &edits));
}

#[test]
fn release_is_parsed() {
    let digest = "0123456789abcdef".repeat(4);
    let lines = format!(
        "version = \"v1.33.4+k3s1\"\nsha256 = \"{digest}\"\nmirror = \"https://mirror.example:8443/k3s/\"\nca_file = \"DIR/k3s\"\nairgap_images = \"release\""
    );
    let fixture = Fixture::new().edit("binary = \"DIR/k3s\"", &lines);
    assert_eq!(fixture.output(), "");
    let k3s = fixture.config().k3s.expect("k3s");
    let Source::Release(release) = k3s.source else {
        panic!("{:?}", k3s.source);
    };
    assert_eq!(
        release.url("k3s"),
        "https://mirror.example:8443/k3s/v1.33.4%2Bk3s1/k3s"
    );
    assert_eq!(release.pin.map(|pin| pin.to_string()), Some(digest));
    assert_eq!(release.ca_file, Some(fixture.path("k3s")));
    assert_eq!(k3s.images, Some(Archive::Release));
}

#[test]
fn k3s() {
    let mode = Fixture::new();
    set_mode(&mode.path("k3s"), 0o644);
    let rest = output_after(&[
        ("binary = \"DIR/k3s\"", "binary = \"DIR/nothing\""),
        ("binary = \"DIR/k3s\"", "binary = \"DIR/srv\""),
        ("binary = \"DIR/k3s\"", "binary = \"DIR/k3s/k3s\""),
        ("binary = \"DIR/k3s\"", "binary = \"k3s\""),
        ("binary = \"DIR/k3s\"", ""),
        ("binary", "drain = \"a minute\"\nbinary"),
        ("binary", "drain = \"10m\"\nbinary"),
        ("binary", "upgrade_timeout = \"3h\"\nbinary"),
        ("binary", "upgrade_timeout = \"5s\"\nbinary"),
        (
            "binary",
            "args = [\"--token=hidden-secret\", \"--agent-token\", \"other-secret\"]\nbinary",
        ),
        (
            "binary",
            "args = [\"--vpn-auth=third-secret\", \"stray\", \"--with-node-id\", \"--kubelet-arg=hostname-override=x\"]\nbinary",
        ),
    ]);
    let all = [mode.output(), rest].join("\n\n");
    assert!(
        !all.contains("-secret\""),
        "a secret leaked into the output"
    );
    insta::assert_snapshot!(all);
}
