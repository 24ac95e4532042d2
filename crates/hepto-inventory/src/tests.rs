//! Tests with the inventory from the original hepto guide, and with invalid variants of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hepto_config::{Report, Severity, Source};
use hepto_diagnostic::{Code, Diagnostic, Text, diagnostic};

use super::{Literal, nodes, read};

const OVERLAY: &str = "abcdefghijklmnopqrstuvwxyz012345";
const CLUSTER: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345";

/// The guide's example including its comments, with real values and a second node.
const GUIDE: &str = r#"[cluster]
nodename ansible_host=1.2.3.4 iface=ens1 ip=2001:1234::1/64,192.168.123.123/24 gw=2001:1234::ffff,192.168.123.254
sleepy ansible_host=1.2.3.5 iface=ens1 ip=2001:1234::2/64,192.168.123.124/24 gw=2001:1234::ffff,192.168.123.254 network_mode=macvlan

[cluster:vars]
ansible_user=root # utilisateur pour la connexion SSH aux machines
storage_base=/srv # emplacement de stockage pour les données de base du noeud (sera suivi du nom du noeud)
anchors=["2001:2345::1","sleepy.example.org"] # liste des ancres du cluster
master=nodename # nom du noeud master du cluster
mtu=1400 # MTU convenu pour le cluster
overlay_key=abcdefghijklmnopqrstuvwxyz012345 # clé d'overlay de 32 caractères aléatoires
cluster_key=ABCDEFGHIJKLMNOPQRSTUVWXYZ012345 # clé du cluster de 32 caractères aléatoires
"#;

/// Returns the nodes' configs and the rendered diagnostics.
fn import(text: &str) -> (Option<super::Nodes>, String) {
    let (inventory, mut diagnostics) = read(text);
    let (nodes, more) = nodes(&inventory, Path::new("/etc/hepto"));
    diagnostics.extend(more);
    let report = Report {
        source: Source::new("inventory.ini".to_owned(), text, &[]),
        diagnostics,
    };
    let nodes = if report.errors() == 0 { nodes } else { None };
    (nodes, report.render(false))
}

fn valid(text: &str) -> super::Nodes {
    let (nodes, output) = import(text);
    nodes.expect(&output)
}

/// Keeps snapshots independent of the default k3s version.
fn without_pin(config: &str) -> String {
    config.replace(hepto_config::default_k3s(), "K3S_VERSION")
}

/// Whether the rendered `output` has the message and fix of `expected`.
fn shows(output: &str, expected: &Diagnostic) -> bool {
    output.contains(&expected.message()) && output.contains(&expected.fix_or_default())
}

/// Counts the diagnostics with `code` in the rendered `output`.
fn count(output: &str, code: Code) -> usize {
    output.matches(&format!("[{code}]")).count()
}

/// Renders the diagnostics for each edit, applied separately to the guide's inventory.
fn output_after(edits: &[(&str, &str)]) -> String {
    let output = edits.iter().map(|(from, to)| {
        assert!(GUIDE.contains(from), "no {from:?} in the guide");
        import(&GUIDE.replacen(from, to, 1)).1
    });
    output
        .map(|text| without_usual_warnings(&text))
        .collect::<Vec<_>>()
        .join("\n\n--------\n\n")
}

/// Removes the warnings that the unedited inventory produces.
fn without_usual_warnings(output: &str) -> String {
    let usual = [Code::W_INV_COMMENT, Code::W_INV_NAME].map(|code| format!("warning[{code}]"));
    let parts = output
        .split("\n\n")
        .filter(|part| !usual.iter().any(|code| part.starts_with(code)));
    parts.collect::<Vec<_>>().join("\n\n")
}

#[test]
fn node_in_nat_mode_needs_no_ip() {
    let with = |line: &str| {
        import(&GUIDE.replace("\n\n[cluster:vars]", &format!("\n{line}\n[cluster:vars]")))
    };
    let (nodes, report) = with("rented iface=eth0 network_mode=nat");
    let nodes = nodes.expect(&report).nodes;
    assert!(
        nodes
            .iter()
            .any(|node| node.config.contains("\nmode = \"nat\""))
    );
    let example = Text::verbatim("ip=2001:db8:1::1/64,192.168.1.123/24");
    let missing = diagnostic!(
        E_INV_MISSING::one_node,
        node = "rented",
        variable = "ip",
        example
    );
    assert!(shows(&with("rented iface=eth0").1, &missing));
}

#[test]
fn guide_inventory_is_converted() {
    let (nodes, output) = import(GUIDE);
    let nodes = nodes.expect("inventory is valid");
    let configs: Vec<&str> = nodes
        .nodes
        .iter()
        .map(|node| node.config.as_str())
        .collect();
    insta::assert_snapshot!(
        "guide",
        format!(
            "{}\n--------\n{output}",
            without_pin(&configs.join("\n--------\n"))
        )
    );
    let derived = diagnostic!(W_INV_NAME, cluster = nodes.cluster);
    assert!(shows(&output, &derived), "{output}");
    assert_eq!(nodes.keys.overlay.as_str(), OVERLAY);
    assert_eq!(nodes.keys.cluster.as_str(), CLUSTER);
    assert!(nodes.keys.agent.len() == 32 && *nodes.keys.agent != *nodes.keys.cluster);
    assert_eq!(
        valid(GUIDE).cluster,
        nodes.cluster,
        "the derived name is stable"
    );
}

#[test]
fn duplicate_private_address_is_allowed_only_across_homes() {
    let same = GUIDE.replace("192.168.123.124", "192.168.123.123");
    let (nodes, output) = import(&same);
    assert!(
        nodes.is_none() && count(&output, Code::E_INV_ADDR_DUP) > 0,
        "{output}"
    );
    let elsewhere = same.replace("2001:1234::2/64", "2001:1235::2/64").replace(
        "gw=2001:1234::ffff,192.168.123.254 network",
        "gw=2001:1235::ffff,192.168.123.254 network",
    );
    let (nodes, output) = import(&elsewhere);
    assert!(
        nodes.is_some() && count(&output, Code::W_INV_ADDR_PRIVATE) > 0,
        "{output}"
    );
    assert_eq!(count(&output, Code::E_INV_ADDR_DUP), 0, "{output}");
}

#[test]
fn keys_are_redacted() {
    let edits = [
        (
            "iface=ens1",
            "iface=ens1 overlay_key='QRSTUVWXYZ0123456789' oops",
        ),
        ("overlay_key=", "overlay_key = é"),
    ];
    let output = output_after(&edits);
    assert!(output.contains("overlay_key='****"), "{output}");
    for secret in [OVERLAY, CLUSTER, "QRSTUVWXYZ0123456789"] {
        assert!(!output.contains(secret), "{output}");
    }
}

#[test]
fn lan_access_is_a_boolean_or_a_list() {
    for (value, expected) in [
        ("False", "false"),
        ("yes", "true"),
        ("192.168.1.20,fd12::/64", r#"["192.168.1.20", "fd12::/64"]"#),
        ("['192.168.1.20']", r#"["192.168.1.20"]"#),
    ] {
        let variables = format!("[cluster:vars]\nlan_access={value}");
        let (nodes, output) = import(&GUIDE.replace("[cluster:vars]", &variables));
        let nodes = nodes.expect(&output);
        let config = &nodes.nodes[0].config;
        assert!(
            config.contains(&format!("lan_access = {expected}\n")),
            "{config}"
        );
    }
}

#[test]
fn optional_variables_and_alternative_syntax() {
    let text = GUIDE
        .replace("mtu=1400", "mtu=\"1500\"")
        .replace("gw=2001:1234::ffff,192.168.123.254 network", "gw='[\"fe80::1\", {\"via\": \"198.51.100.1\", \"onlink\": True}]' k3s_enabled=False network")
        .replace("[cluster:vars]", "[cluster:vars]\ncluster_name=acides\nmesh_port=51821\ndns=192.168.123.254\nhost_link=True\nk3s_args=['--debug']");
    let (nodes, output) = import(&text);
    let nodes = nodes.unwrap_or_else(|| panic!("{output}"));
    insta::assert_snapshot!("optional", without_pin(&nodes.nodes[1].config));
    assert_eq!(nodes.cluster, "acides");
    assert_eq!(count(&output, Code::W_INV_NAME), 0, "{output}");
}

#[test]
fn default_storage_is_written_explicitly() {
    let nodes = valid(&GUIDE.replace("storage_base=/srv", "#"));
    assert!(nodes.nodes[0].config.contains("storage = \"/srv\"\n"));
}

#[test]
fn owner_settings_are_imported() {
    let text = GUIDE.replace("[cluster:vars]", "[cluster:vars]\ntune_host=True\nmetrics_listen=127.0.0.1:9586\nlimits_memory=4G\nlimits_cpu=1.5\nlimits_pids=4096\nlimits_disk=50G\nlimits_bandwidth={'up': '20M', 'down': '100M'}\nsnapshot_every=30m\nsnapshot_keep=4\nsnapshot_space=2G\nsnapshot_agents=3\nbackup_space=200G\nbackup_directory=/mnt/usb/backups\nsnapshot_rate=1M");
    let nodes = valid(&text);
    insta::assert_snapshot!("owner", without_pin(&nodes.nodes[1].config));
}

#[test]
fn volume_settings_are_written_only_if_their_variables_are_set() {
    let config = |text: &str| valid(text).nodes.remove(0).config;
    let variables = "[cluster:vars]\nbulk_storage=/mnt/large\nvolume_image=True";
    let changed = config(&GUIDE.replace("[cluster:vars]", variables));
    for line in ["\nbulk_storage = \"/mnt/large\"", "\nvolume_image = true"] {
        assert!(changed.contains(line), "{changed}");
        assert!(!config(GUIDE).contains(line));
    }
}

#[test]
fn ingress_section_is_written_only_if_its_variable_is_set() {
    let config = |text: &str| valid(text).nodes.remove(0).config;
    assert!(!config(GUIDE).contains("\n[ingress]"));
    let opted_in = GUIDE.replace("[cluster:vars]", "[cluster:vars]\ningress_enabled=True");
    assert!(config(&opted_in).contains("\n[ingress]\nenabled = true\n"));
}

#[test]
fn fixes_use_inventory_syntax_and_appear_once() {
    let text = GUIDE.replace("[cluster:vars]", "[cluster:vars]\nmesh_addressing=wesher");
    let (_, output) = import(&text);
    assert_eq!(
        output.matches("wesher and pods overlap").count(),
        1,
        "{output}"
    );
    let advice = |output: &str| {
        let fixes = output
            .lines()
            .filter_map(|line| line.split("fix: write `").nth(1));
        let lines: Vec<String> = fixes
            .filter_map(|fix| Some(fix.split('`').next()?.to_owned()))
            .collect();
        lines.join("\n")
    };
    // Applying the suggested fix resolves the error.
    let fixed = text.replace(
        "[cluster:vars]",
        &format!("[cluster:vars]\n{}", advice(&output)),
    );
    let (nodes, output) = import(&fixed);
    assert!(nodes.is_some(), "{output}");
}

/// Replacing it with a new key would create a different cluster.
#[test]
fn encrypted_key_is_not_reported_missing() {
    let vault = r#"{"__ansible_vault": "$ANSIBLE_VAULT;1.1;AES256\n3161\n"}"#;
    let host = format!(
        r#"{{"iface": "ens1", "ip": "192.168.1.2/24", "master": "mars", "overlay_key": {vault}, "cluster_key": "{CLUSTER}"}}"#
    );
    let list = format!(
        r#"{{"_meta": {{"hostvars": {{"mars": {host}}}}}, "cluster": {{"hosts": ["mars"]}}}}"#
    );
    let (nodes, output) = import(&list);
    let encrypted = diagnostic!(E_INV_VAULT, variable = "overlay_key", host = "mars");
    assert!(nodes.is_none() && shows(&output, &encrypted), "{output}");
    assert_eq!(count(&output, Code::E_INV_MISSING), 0, "{output}");
}

#[test]
fn numeric_key_is_preserved() {
    for key in [
        "12345678901234567890123456789012",
        "234567890123456789012345678901e5",
    ] {
        assert_eq!(*valid(&GUIDE.replace(OVERLAY, key)).keys.overlay, key);
    }
}

#[test]
fn invalid_lines() {
    insta::assert_snapshot!(output_after(&[
        ("[cluster]", "[cluster ]"),
        ("[cluster]", "[cluster:nodes]"),
        ("iface=ens1", "iface=\"ens1"),
        ("iface=ens1", "iface ens1"),
        ("nodename ansible", "node[3:1] ansible"),
        ("master=nodename", "master nodename"),
        ("[cluster:vars]", "[clusters:vars]"),
        ("[cluster:vars]", "[all:children]\nhomes\n[cluster:vars]"),
        (
            "[cluster:vars]",
            "[a:children]\nb\n[b:children]\na\n[cluster:vars]"
        ),
    ]));
}

#[test]
fn invalid_nodes() {
    insta::assert_snapshot!(output_after(&[
        ("sleepy ansible", "nodename ansible"),
        ("master=nodename", "master=nodenam"),
        ("2001:1234::2/64", "2001:1234::1/64"),
        ("iface=ens1", "storage_base=srv"),
        ("sleepy ansible", "Sleepy_ ansible"),
        (
            "network_mode=macvlan",
            "network_mode=vlan mtu=1300 anchors=[\"a\",\"b\"]"
        ),
        ("gw=2001:1234::ffff", "gw=2001:1235::ffff"),
        ("mtu=1400", "mtu=lots"),
        ("mtu=1400", "mtu={}"),
        ("mtu=1400", "dns=[[1]]"),
        ("overlay_key=", "overlay_key=x"),
        (CLUSTER, OVERLAY),
        ("network_mode=macvlan", "netwrk_mode=macvlan owner=paul"),
        ("[cluster:vars]", "[others]\npaul\n[cluster:vars]"),
    ]));
    insta::assert_snapshot!(
        "empty",
        format!("{}\n\n{}", import("").1, import("[cluster]\n").1)
    );
}

#[test]
fn ranges_groups_and_their_variables() {
    let text = GUIDE
        .replace(" ip=2001:1234::1/64,192.168.123.123/24", "")
        .replace("nodename ansible", "nodename ip=192.168.123.1/24 ansible")
        .replace("sleepy ", "n[1:2] ")
        .replace(" ip=2001:1234::2/64,192.168.123.124/24", "")
        .replace("gw=2001:1234::ffff,192.168.123.254", "gw=192.168.123.254")
        .replace("[cluster]\n", "[attic]\nn1 ip=192.168.123.2/24\nn2 ip=192.168.123.3/24\n[attic:vars]\niface=wlan0\nmtu=1400\n[cluster:children]\nattic\n[cluster]\n")
        .replace("iface=ens1 gw=192.168.123.254 network_mode", "gw=192.168.123.254 network_mode");
    let nodes = valid(&text);
    let names: Vec<&str> = nodes.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["n1", "n2", "nodename"]);
    assert!(
        nodes.nodes[1].config.contains("interface = \"wlan0\""),
        "a child group's variable"
    );
    assert!(
        nodes.nodes[2].config.contains("interface = \"ens1\""),
        "a host's own variable"
    );
}

/// A host's variables as JSON.
type Variables = BTreeMap<String, serde_json::Value>;

/// Compares with Ansible's behavior as recorded by `ansible/record.py`. The case names mark the
/// known differences: comments that Ansible keeps, and duplicate hosts that it merges and this
/// parser rejects.
#[test]
fn matches_recorded_ansible_behavior() {
    let recorded: BTreeMap<String, Option<BTreeMap<String, Variables>>> =
        serde_json::from_str(include_str!("ansible/recorded.json")).expect("JSON");
    let cases = include_str!("ansible/cases.txt").split("\n=== ").skip(1);
    let mut compared = 0;
    for (name, text) in cases.map(|case| case.split_once('\n').expect("a name and an inventory")) {
        let (inventory, diagnostics) = read(text);
        let rejected = diagnostics
            .iter()
            .any(|diagnostic| diagnostic.severity == Severity::Error);
        let Some(hosts) = &recorded[name] else {
            assert!(rejected, "{name}: Ansible rejects it");
            compared += 1;
            continue;
        };
        assert_eq!(
            rejected,
            name.contains("merged by Ansible"),
            "{name}: {diagnostics:?}"
        );
        let ours: BTreeSet<&str> = inventory.hosts().collect();
        assert_eq!(ours, hosts.keys().map(String::as_str).collect(), "{name}");
        for (host, theirs) in hosts {
            let ours = inventory.variables(host);
            // The SSH port and the group priority are not node variables.
            let theirs: BTreeMap<&str, _> = theirs
                .iter()
                .map(|(key, value)| (key.as_str(), value))
                .filter(|(key, _)| *key != "ansible_port")
                .collect();
            let keys = ours
                .keys()
                .copied()
                .filter(|key| *key != "ansible_group_priority");
            assert_eq!(
                keys.collect::<Vec<_>>(),
                theirs.keys().copied().collect::<Vec<_>>(),
                "{name}: {host}"
            );
            for (key, theirs) in theirs {
                let value = &ours[key].value;
                let kept = name.contains("kept by Ansible") && is_with_comment(value, theirs);
                assert!(
                    kept || is_same(value, theirs),
                    "{name}: {host}: {key}: {value:?} is not {theirs}"
                );
            }
        }
        compared += 1;
    }
    assert_eq!(compared, recorded.len(), "every recorded case is compared");
}

/// Whether Ansible's value is ours plus a trailing comment.
fn is_with_comment(ours: &Literal, theirs: &serde_json::Value) -> bool {
    let (Literal::Text(ours), Some(theirs)) = (ours, theirs.as_str()) else {
        return false;
    };
    theirs
        .strip_prefix(ours.as_str())
        .is_some_and(|rest| rest.trim_start().starts_with('#') && rest.starts_with([' ', '\t']))
}

fn is_same(ours: &Literal, theirs: &serde_json::Value) -> bool {
    match ours {
        Literal::Text(text) => theirs.as_str() == Some(text),
        Literal::Number(text) => theirs["number"].as_str().is_some_and(|theirs| number(text) == number(theirs)),
        Literal::Bool(flag) => theirs.as_bool() == Some(*flag),
        Literal::Null => theirs.is_null(),
        Literal::List(items) => theirs.as_array().is_some_and(|theirs| {
            theirs.len() == items.len() && items.iter().zip(theirs).all(|(ours, theirs)| is_same(ours, theirs))
        }),
        Literal::Dict(pairs) => theirs.as_object().is_some_and(|theirs| {
            let same = |(key, value): &(Literal, Literal)| {
                matches!(key, Literal::Text(key) if theirs.get(key).is_some_and(|theirs| is_same(value, theirs)))
            };
            theirs.len() == pairs.len() && pairs.iter().all(same)
        }),
    }
}

/// Evaluates a Python number literal.
fn number(text: &str) -> f64 {
    let plain = text.replace('_', "").to_lowercase();
    let (sign, digits) = plain
        .strip_prefix('-')
        .map_or((1.0, plain.as_str()), |digits| (-1.0, digits));
    let radix = match digits.get(..2) {
        Some("0x") => 16,
        Some("0o") => 8,
        Some("0b") => 2,
        _ => return sign * digits.parse::<f64>().expect(text),
    };
    sign * u64::from_str_radix(&digits[2..], radix).expect(text) as f64
}

proptest::proptest! {
    #[test]
    fn garbage_never_panics(text in "([a-z\\[\\]:='\"#,. \\\\0-9é]{0,40}\n){0,8}") {
        import(&text);
        import(&format!("{GUIDE}{text}"));
    }
}

#[test]
fn skipped_hosts_share_one_warning() {
    let hosts: String = (1..=7).map(|number| format!("web{number}\n")).collect();
    let output = import(&format!("{GUIDE}[web]\n{hosts}")).1;
    let hosts = "web1, web2, web3, web4, web5";
    let warning = diagnostic!(W_INV_OUTSIDE::truncated, hosts, count = 2);
    assert!(shows(&output, &warning), "{output}");
    assert_eq!(count(&output, Code::W_INV_OUTSIDE), 1, "{output}");
}

#[test]
fn too_many_nodes_give_one_error() {
    let with = |nodes: usize| {
        let line =
            |number| format!("n{number} iface=ens1 ip=2001:db8::{number:x}/64 gw=2001:db8::ffff\n");
        let lines: String = (1..=nodes).map(line).collect();
        import(&GUIDE.replacen("[cluster]\n", &format!("[cluster]\n{lines}"), 1))
    };
    // The guide's inventory already has two nodes.
    let (nodes, output) = with(254);
    assert_eq!(nodes.expect(&output).nodes.len(), 256);
    let (nodes, output) = with(255);
    assert!(
        nodes.is_none() && count(&output, Code::E_INV_NODES) > 0,
        "{output}"
    );
    assert_eq!(output.matches("error[").count(), 1, "{output}");
}

#[test]
fn diamond_group_hierarchy_is_not_exponential() {
    let mut text = "mars ip=auto\n[a40]\nmars\n".to_owned();
    for level in 0..40 {
        let below = level + 1;
        for name in ["a", "b"] {
            text += &format!("[{name}{level}:children]\na{below}\nb{below}\n");
        }
    }
    text += "[b40]\nmars\n[a0:vars]\nmtu=1300\n[a40:vars]\nmtu=1400\n";
    let (inventory, diagnostics) = read(&text);
    assert!(diagnostics.is_empty(), "{diagnostics:?}");
    assert_eq!(inventory.members("a0"), ["mars"]);
    assert_eq!(inventory.variables("mars")["mtu"].text(), Some("1400"));
}
