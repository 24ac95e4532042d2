//! `config fingerprint` and `config diff` show two owners where their configs differ, without
//! revealing any key.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_tests::{Outcome, assert_contains, assert_lacks};

use super::{CLUSTER, Fixture, OVERLAY, decode, hepto, text};

/// The configs of two nodes of one cluster.
struct Pair {
    fixture: Fixture,
    mine: PathBuf,
    theirs: PathBuf,
}

impl Pair {
    fn new() -> Pair {
        let fixture = Fixture::new();
        fixture.import(&[]);
        let [mine, theirs] =
            ["grumpy", "sleepy"].map(|node| fixture.path(&format!("out/{node}.toml")));
        Pair {
            fixture,
            mine,
            theirs,
        }
    }

    /// Edits the other owner's config.
    fn edit(&self, from: &str, to: &str) {
        let config = fs::read_to_string(&self.theirs).expect("UTF-8 text");
        assert!(config.contains(from), "{from}: {config}");
        fs::write(&self.theirs, config.replace(from, to)).expect("a file");
    }

    /// Returns the path of an imported key file.
    fn key(&self, purpose: &str) -> PathBuf {
        let found = self
            .fixture
            .imported()
            .into_iter()
            .find(|name| name.ends_with(&format!(".{purpose}.key")));
        self.fixture.path(&format!("out/{}", found.expect("a key")))
    }

    /// Writes the other owner's fingerprint, quoted as in an email reply.
    fn mailed_fingerprint(&self) -> PathBuf {
        let (code, stdout, stderr) = decode(&hepto(&["config", "fingerprint", text(&self.theirs)]));
        assert_eq!(code, Some(0), "{stderr}");
        let path = self.fixture.path("their.txt");
        fs::write(
            &path,
            stdout
                .lines()
                .map(|line| format!("> {line}\n"))
                .collect::<String>(),
        )
        .expect("a file");
        path
    }

    /// Runs `config diff` against a config or a fingerprint.
    fn diff(&self, other: &Path) -> (Option<i32>, String, String) {
        decode(&hepto(&["config", "diff", text(&self.mine), text(other)]))
    }

    /// Returns the settings that differ. The config and its fingerprint must give the same result.
    fn differences(&self) -> Vec<String> {
        let diff_with = |other: &PathBuf| {
            let arguments = ["config", "diff", text(&self.mine), text(other), "--json"];
            let outcome = Outcome::from(hepto(&arguments));
            let found = outcome.json("config-diff");
            let differences = found["differences"].as_array().expect("JSON array").iter();
            let settings: Vec<String> = differences
                .map(|difference| {
                    difference["setting"]
                        .as_str()
                        .expect("UTF-8 text")
                        .to_owned()
                })
                .collect();
            assert_eq!(outcome.code, i32::from(!settings.is_empty()), "{found:#}");
            assert_eq!(found["agree"], settings.is_empty(), "{found:#}");
            settings
        };
        let settings = diff_with(&self.theirs);
        assert_eq!(
            diff_with(&self.mailed_fingerprint()),
            settings,
            "the fingerprint gives the same result"
        );
        settings
    }
}

#[test]
fn two_nodes_of_one_cluster_agree_and_no_key_is_shown() {
    let pair = Pair::new();
    assert_eq!(pair.differences(), Vec::<String>::new());
    let mail = fs::read_to_string(pair.mailed_fingerprint()).expect("UTF-8 text");
    let agent = fs::read_to_string(pair.key("agent")).expect("a key");
    for secret in [OVERLAY, CLUSTER, agent.trim()] {
        assert_lacks(&mail, &[secret, &secret[..8]]);
    }
    assert!(
        mail.lines().all(|line| line.len() <= 78),
        "a mail client would wrap a line: {mail}"
    );
    // The master has the cluster key and the agent only the derived key. They are still comparable.
    let (_, stdout, _) = pair.diff(&pair.theirs);
    assert_contains(&stdout, &["agree in all 11 settings"]);
    assert_lacks(&stdout, &["not compared"]);
}

#[test]
fn each_differing_cluster_setting_is_reported() {
    for (from, to, setting) in [
        ("mtu = 1400", "mtu = 1420", "network.mtu"),
        (
            "master = \"grumpy\"",
            "master = \"dopey\"",
            "cluster.master",
        ),
        ("[mesh]", "[mesh]\nipv4 = \"10.45.0.0/16\"", "mesh.ipv4"),
        (
            "[cluster]",
            "[cluster]\nula = \"fd12:3456:789a::/48\"",
            "cluster.ula",
        ),
        (
            "[cluster]",
            "[cluster]\npod_cidrs = [\"10.41.0.0/16\", \"fd12:3456:789a:100::/56\"]",
            "cluster.pod_cidrs",
        ),
    ] {
        let pair = Pair::new();
        pair.edit(from, to);
        let differences = pair.differences();
        assert!(
            differences.contains(&setting.to_owned()),
            "{setting}: {differences:?}"
        );
        assert!(
            setting != "network.mtu" || differences.len() == 1,
            "{differences:?}"
        );
    }
}

#[test]
fn wrong_key_is_reported_but_not_shown() {
    for (purpose, setting) in [("overlay", "key.overlay"), ("agent", "key.agent")] {
        let pair = Pair::new();
        let wrong = pair.fixture.path("wrong.key");
        let key = pair.key(purpose);
        // One character is mistyped.
        let mistyped = fs::read_to_string(&key)
            .expect("a key")
            .replacen(['a', 'b', 'c'], "Z", 1);
        fs::copy(&key, &wrong).expect("a file of the same mode");
        fs::write(&wrong, &mistyped).expect("a file");
        pair.edit(text(&key), text(&wrong));
        assert_eq!(pair.differences(), [setting]);
        let (code, stdout, _) = pair.diff(&pair.theirs);
        assert_eq!(code, Some(1));
        assert_contains(&stdout, &[setting, "on sleepy"]);
        for secret in [OVERLAY, CLUSTER, mistyped.trim()] {
            assert!(!stdout.contains(secret), "{stdout}");
        }
    }
}

#[test]
fn skipped_settings_are_reported_and_invalid_input_is_rejected() {
    let pair = Pair::new();
    fs::remove_file(pair.key("agent")).expect("a file");
    let (code, stdout, _) = pair.diff(&pair.theirs);
    assert_eq!(code, Some(0));
    assert_contains(&stdout, &["not compared: key.agent", "does not exist"]);
    let (_, _, stderr) = decode(&hepto(&["config", "fingerprint", text(&pair.theirs)]));
    assert!(stderr.contains("left out: key.agent"), "{stderr}");

    let mail = pair.mailed_fingerprint();
    let original = fs::read_to_string(&mail).expect("UTF-8 text");
    for (damaged, code) in [
        (
            original.replace("fingerprint = 1", "fingerprint = 2"),
            "E-CONFIG-FINGERPRINT",
        ),
        (
            original[..original.len() / 2].to_owned(),
            "E-CONFIG-FINGERPRINT",
        ),
        ("hello".to_owned(), "E-CONFIG-SYNTAX"),
    ] {
        fs::write(&mail, damaged).expect("a file");
        let (exit, stdout, stderr) = pair.diff(&mail);
        assert_eq!((exit, stdout.as_str()), (Some(78), ""), "{stderr}");
        assert!(stderr.contains(code), "{code}: {stderr}");
    }
    // Terminal escape sequences in untrusted input are not passed through.
    fs::write(
        &mail,
        original
            .replace("sleepy", "sl\\u001b[2Jepy")
            .replace("1400", "\\u001b[31m1420"),
    )
    .expect("a file");
    let (code, stdout, _) = pair.diff(&mail);
    assert_eq!(code, Some(1));
    assert!(
        stdout.contains("network.mtu") && !stdout.contains('\u{1b}'),
        "{stdout}"
    );
}

#[test]
fn several_masters_are_compared_in_their_order() {
    let pair = Pair::new();
    let three = r#"masters = ["grumpy", "happy", "dopey"]"#;
    pair.edit("master = \"grumpy\"", three);
    assert_eq!(pair.differences(), ["cluster.master"]);
}
