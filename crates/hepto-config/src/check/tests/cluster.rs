//! Semantic errors in `[cluster]` and `[mesh]`.

use std::fs;
use std::os::unix::fs::chown;

use hepto_diagnostic::Code;

use super::{Fixture, KEY, OTHER_KEY, RECIPIENT, output_after, output_with, set_mode};

#[test]
fn anchors() {
    let list = r#"anchors = ["2001:db8:2::1:51820", "...", "[2001:db8::1", "[2001:db8::1]x", "[2001:db8::1]:0",
  "1.2.3", "300.1.1.1", "a_b.c", "127.0.0.1", "fe80::1", "x:99999", "http://x", "10.44.0.9", "2001:db8::g", "", "a..b"]
#"#;
    insta::assert_snapshot!(output_after(&[
        ("anchors = ", list),
        ("anchors = [", "anchors = [\"[2001:db8:2::1]:51820\", ")
    ]));
    let valid =
        r#"["h", "h:1", "1.2.3.4", "1.2.3.4:5", "::2", "[::2]", "[::2]:7", "x.example.org."] #"#;
    let fixture = Fixture::new().edit("anchors = ", &format!("anchors = {valid}"));
    let config = fixture.config();
    let shown: Vec<String> = config
        .cluster
        .anchors
        .iter()
        .map(ToString::to_string)
        .collect();
    let expected = [
        "h:51820",
        "h:1",
        "1.2.3.4:51820",
        "1.2.3.4:5",
        "[::2]:51820",
        "[::2]:7",
        "x.example.org.:51820",
    ];
    assert_eq!(shown, expected);
}

#[test]
fn operator_is_a_key_fingerprint() {
    let operator = |text: &str| format!("operator = {text:?}\nname = ");
    let valid = "mzxw6ytbmzxw6ytbmzxw6ytbmzxw6ytb";
    let name = "name = \"acides\"";
    let fixture = Fixture::new().edit(name, &format!("operator = {valid:?}\n{name}"));
    let config = fixture.config();
    assert_eq!(config.cluster.operator, Some(*b"foobafoobafoobafooba"));
    let secret = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
    let output = [&valid[1..], RECIPIENT, secret].map(|text| {
        let edit = operator(text).replace("name = ", name);
        Fixture::new().edit(name, &edit).output()
    });
    assert!(!output[2].contains("GFPYYSJZ"), "{}", output[2]);
    insta::assert_snapshot!(output.join("\n"));
}

#[test]
fn masters() {
    let list = |names: &str| format!("masters = {names} #");
    let [none, two, four, six, twice, invalid] = [
        "[]",
        r#"["grumpy", "sleepy"]"#,
        r#"["grumpy", "sleepy", "happy", "dopey"]"#,
        r#"["grumpy", "sleepy", "happy", "dopey", "doc", "sneezy"]"#,
        r#"["grumpy", "sleepy", "grumpy"]"#,
        r#"["grumpy", "Sleepy", "happy"]"#,
    ]
    .map(list);
    let both = "masters = [\"grumpy\"]\nmaster = ";
    insta::assert_snapshot!(output_after(&[
        ("master = ", &none),
        ("master = ", &two),
        ("master = ", &four),
        ("master = ", &six),
        ("master = ", &twice),
        ("master = ", &invalid),
        ("master = ", both),
    ]));
    let three = r#"masters = ["sleepy", "grumpy", "happy"] #"#;
    let fixture = Fixture::new().edit("master = ", three);
    let config = fixture.config();
    assert!(config.is_master(), "every listed node is a master");
    assert_eq!(config.cluster.masters.to_string(), "sleepy, grumpy, happy");
    let snapshots = format!("[snapshot]\nrecipient = \"{RECIPIENT}\"\n\n[mesh]");
    let fixture = fixture.edit("[mesh]", &snapshots);
    assert!(
        fixture.check().is_ok(),
        "every master creates its own snapshots"
    );
}

/// A key that starts with a slash, like a path.
const BASE64: &str = "/qL3/J0VdZq1mF5yX0bN7cT2wR9sK4hG6pE8uA1iO3M=";

#[test]
fn as_root_key_files() {
    let mode = Fixture::new();
    set_mode(&mode.path("keys/overlay"), 0o640);
    set_mode(&mode.path("keys/cluster"), 0o400);
    let owner = Fixture::new();
    chown(owner.path("keys/overlay"), Some(1000), None).expect("the tests need root");
    let content = Fixture::new();
    fs::write(content.path("keys/overlay"), "SECRETKEY\n").unwrap();
    fs::write(content.path("keys/cluster"), [0xff; 32]).unwrap();
    let long = Fixture::new();
    fs::write(long.path("keys/overlay"), "x".repeat(70_000)).unwrap();
    fs::write(
        long.path("keys/cluster"),
        "K10defghijklmnopqrstuvwxyz012345",
    )
    .unwrap();
    let same = Fixture::new();
    fs::write(same.path("keys/cluster"), KEY).unwrap();
    let rest = output_after(&[
        ("DIR/keys/overlay", "DIR/keys/nothing"),
        ("DIR/keys/overlay", "DIR/keys"),
        ("DIR/keys/overlay", "DIR/k3s/overlay"),
        ("DIR/keys/overlay", "keys/overlay"),
        ("DIR/keys/overlay", KEY),
        ("DIR/keys/overlay", BASE64),
        ("DIR/keys/overlay", &BASE64[1..]),
        ("\"DIR/keys/overlay\"", &BASE64[1..]),
        ("\"DIR/keys/overlay\"", KEY),
    ]);
    let all = [
        mode.output(),
        owner.output(),
        content.output(),
        long.output(),
        same.output(),
        rest,
    ];
    let all = all.join("\n\n--------\n\n");
    assert!(
        ![KEY, "SECRETKEY", &BASE64[1..]]
            .iter()
            .any(|key| all.contains(key)),
        "a key leaked into the output"
    );
    insta::assert_snapshot!(all);
}

#[test]
fn fifo_as_key_file_does_not_hang() {
    let fixture = Fixture::new().edit("DIR/keys/overlay", "DIR/keys/pipe");
    nix::unistd::mkfifo(&fixture.path("keys/pipe"), nix::sys::stat::Mode::S_IRWXU)
        .expect("mkfifo succeeds");
    assert_eq!(fixture.codes(), [Code::E_KEY_KIND]);
}

#[test]
fn keys_by_role() {
    let agent = |key| {
        Fixture::new()
            .edit("master = \"grumpy\"", "master = \"sleepy\"")
            .edit("cluster_key_file", key)
    };
    let both = Fixture::new()
        .edit("master = \"grumpy\"", "master = \"sleepy\"")
        .edit("[mesh]", "agent_key_file = \"DIR/keys/agent\"\n[mesh]");
    let master = Fixture::new().edit(
        "cluster_key_file = \"DIR/keys/cluster\"",
        "agent_key_file = \"DIR/keys/agent\"",
    );
    let none = agent("#");
    let absent = agent("agent_key_file").edit("DIR/keys/cluster", "DIR/keys/nothing");
    let all = [
        agent("cluster_key_file").output(),
        both.output(),
        master.output(),
        none.output(),
        absent.output(),
    ];
    insta::assert_snapshot!(all.join("\n\n--------\n\n"));
    assert_eq!(
        agent("agent_key_file")
            .edit("DIR/keys/cluster", "DIR/keys/agent")
            .output(),
        ""
    );

    let config = agent("cluster_key_file").config();
    let key: hepto_mesh::key_derivation::ClusterKey = OTHER_KEY.parse().expect("a key");
    match config.k3s.expect("k3s").secret {
        crate::ClusterSecret::Agent(agent) => {
            assert_eq!(agent, key.agent(&config.cluster.name))
        }
        crate::ClusterSecret::Master(_) => panic!("an agent holds the cluster key"),
    }
}

#[test]
fn agent_without_anchors() {
    let fixture = Fixture::new()
        .edit("master = \"grumpy\"", "master = \"sleepy\"")
        .edit("anchors = ", "#")
        .edit("cluster_key_file", "agent_key_file");
    insta::assert_snapshot!(fixture.output());
    assert_eq!(
        Fixture::new().edit("anchors = ", "#").output(),
        "",
        "the first node needs none"
    );
}

#[test]
fn prefixes() {
    insta::assert_snapshot!(output_after(&[
        ("[mesh]", "[mesh]\nipv4 = \"10.44.1.0/16\""),
        ("[mesh]", "[mesh]\nipv4 = \"10.44.0.0\""),
        ("[mesh]", "[mesh]\nipv4 = \"10.44.0.0/28\""),
        ("[mesh]", "[mesh]\nipv4 = \"fd00::/64\""),
        ("[cluster]", "[cluster]\nula = \"fd00::/64\""),
        ("[cluster]", "[cluster]\nula = \"10.0.0.0/8\""),
        ("[cluster]", "[cluster]\npod_cidrs = [\"10.42.0.0/16\"]"),
        ("[cluster]", "[cluster]\npod_cidrs = []"),
        (
            "[cluster]",
            "[cluster]\npod_cidrs = [\"10.42.0.0/24\", \"fd00:1::/56\"]"
        ),
        (
            "[cluster]",
            "[cluster]\nservice_cidrs = [\"10.43.0.0/16\", \"fd00:1::/64\"]"
        ),
    ]));
}

#[test]
fn overlaps() {
    insta::assert_snapshot!(output_after(&[
        ("[mesh]", "[mesh]\nipv4 = \"192.168.0.0/16\""),
        ("[mesh]", "[mesh]\nipv4 = \"10.43.0.0/16\""),
        ("addresses = [", "addresses = [\"10.42.7.1/24\", "),
        (
            "[cluster]",
            "[cluster]\npod_cidrs = [\"10.0.0.0/9\", \"fd00:1::/56\"]"
        ),
        (
            "[cluster]",
            "[cluster]\nula = \"fd00:7::/48\"\npod_cidrs = [\"10.42.0.0/16\", \"fd00:7::/56\"]"
        ),
    ]));
}

#[test]
fn wesher() {
    let with = |more: &str| format!("[mesh]\naddressing = \"wesher\"\n{more}");
    let cases = [
        with(""),
        with("ipv4 = \"10.0.0.0/12\""),
        with("ipv4 = \"192.168.0.0/16\""),
        "[mesh]\naddressing = \"Wesher\"".to_owned(),
    ];
    // The name's hash ends in 0x00 and 0xff.
    let edge = |name: &str| {
        Fixture::new()
            .edit("[mesh]", &with("ipv4 = \"172.31.7.0/24\""))
            .edit("name = \"grumpy\"", &format!("name = \"{name}\""))
            .edit("master = \"grumpy\"", &format!("master = \"{name}\""))
            .output()
    };
    let all = [
        output_with("[mesh]", &cases),
        edge("dwarf137"),
        edge("dwarf464"),
    ];
    insta::assert_snapshot!(all.join("\n\n--------\n\n"));
}

#[test]
fn wesher_addressing_works_with_suggested_cidrs() {
    let networks = "pod_cidrs = [\"172.20.0.0/16\", \"fdbe:f14d:c41:100::/56\"]\n\
        service_cidrs = [\"172.21.0.0/16\", \"fdbe:f14d:c41:200::/112\"]\n[mesh]\naddressing = \"wesher\"";
    let fixture = Fixture::new().edit("[mesh]", networks);
    let advised = Fixture::new().edit("[mesh]", "[mesh]\naddressing = \"wesher\"");
    for line in networks.lines().take(2) {
        let output = advised.output();
        assert!(output.contains(&format!("write `{line}`")), "{output}");
    }
    assert_eq!(fixture.output(), "");
    let config = fixture.config();
    let own = config
        .cluster
        .prefixes
        .overlay_v4(&config.node.name, 0)
        .to_string();
    assert_eq!(own, "10.175.228.85", "FNV-1a of the name ends in afe455");
}
