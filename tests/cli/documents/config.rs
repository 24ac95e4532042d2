//! Every TOML block in the manual passes `config check`. A fragment is merged into the config
//! template first.

use std::fs;

use toml::{Table, Value};

use super::markdown::Page;
use super::{check_files, files, read, root};
use crate::{decode, hepto, text};

/// Errors that depend on the machine that runs the test, not on the block.
const HOST_ERRORS: &[&str] = &[
    "E-DATA-ABSENT",
    "E-DDNS-TOKEN",
    "E-DNS-NONE",
    "E-K3S-ABSENT",
    "E-KEY-ABSENT",
    "E-NET-ADDR-HOST",
    "E-NET-MTU-PARENT",
    "E-STORAGE-ABSENT",
];

/// A fragment that sets the first key replaces the template's second key.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("masters", "master"),
    ("agent_key_file", "cluster_key_file"),
    ("binary", "version"),
];

/// Merges a fragment into the template. Keys without a section header go to the one section that
/// has them.
fn complete(fragment: Table) -> Result<Table, String> {
    let template = decode(&hepto(&["config", "default"])).1;
    let mut config: Table = template.parse().expect("the template is TOML");
    let is_agent = fragment.to_string().contains("agent_key_file");
    if is_agent {
        config["node"]["name"] = "agent".into();
    }
    for (key, value) in fragment {
        let (section, settings) = match value {
            Value::Table(settings) if config.contains_key(&key) => (key, settings),
            value => (
                section_of(&key, &template)?,
                [(key, value)].into_iter().collect(),
            ),
        };
        let section = config[&section].as_table_mut().expect("a section");
        for (key, replaced) in ALTERNATIVES {
            if settings.contains_key(*key) {
                section.remove(*replaced);
            }
        }
        if settings.get("mode").and_then(Value::as_str) == Some("nat") {
            section.remove("addresses");
            section.remove("gateways");
        }
        section.extend(settings);
    }
    Ok(config)
}

/// The section in which the template sets `key`, or shows it as a comment.
fn section_of(key: &str, template: &str) -> Result<String, String> {
    let patterns = [format!("\n{key} = "), format!("\n#{key} = ")];
    let sections = template.split("\n[").filter_map(|section| {
        let (name, body) = section.split_once(']')?;
        let has_key = patterns.iter().any(|pattern| body.contains(pattern));
        has_key.then_some(name)
    });
    match sections.collect::<Vec<_>>()[..] {
        [section] => Ok(section.to_owned()),
        // The template shows only `master`.
        [] if key == "masters" => Ok("cluster".to_owned()),
        _ => Err(format!("`{key}` is unknown, or needs a section header")),
    }
}

/// Runs `config check` on one block.
fn check(block: &str) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a directory");
    let mut block = block.to_owned();
    if block.contains("\"age1...\"") {
        let key = directory.path().join("operator.key");
        let line = decode(&hepto(&[
            "keys",
            "generate",
            "operator",
            "--out",
            text(&key),
        ]))
        .1;
        block = block.replace("age1...", line.split('"').nth(1).expect("a recipient"));
    }
    let fragment: Table = block.parse().map_err(|error| format!("{error}"))?;
    let is_complete = ["node", "network", "cluster"]
        .iter()
        .all(|section| fragment.contains_key(*section));
    let config = match is_complete {
        true => fragment,
        false => complete(fragment)?,
    };
    // Absolute paths move into the empty directory, so that the machine's own files are never read.
    let prefix = format!("\"{}/", text(directory.path()));
    let file = directory.path().join("node.toml");
    fs::write(&file, config.to_string().replace("\"/", &prefix)).expect("a file");

    let report = decode(&hepto(&["config", "check", "--json", text(&file)])).1;
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let findings = report["findings"].as_array().expect("findings").iter();
    let errors: Vec<String> = findings
        .filter(|finding| finding["severity"] == "error")
        .filter(|finding| !HOST_ERRORS.iter().any(|code| finding["code"] == *code))
        .map(|finding| format!("{}: {}", finding["code"], finding["what"]))
        .collect();
    match errors.is_empty() {
        true => Ok(()),
        false => Err(errors.join("; ")),
    }
}

fn invalid_blocks(markdown: &str) -> Vec<String> {
    let blocks = Page::parse(markdown).blocks.into_iter();
    blocks
        .filter(|block| block.language == "toml")
        .filter_map(|block| Some(format!("{}\n{}", check(&block.code).err()?, block.code)))
        .collect()
}

#[test]
fn toml_blocks_pass_the_config_check() {
    let mut pages = files(&root().join("docs"), "md");
    pages.extend(["README.md", "SECURITY.md", "CHANGELOG.md"].map(|name| root().join(name)));
    check_files(pages, |file| invalid_blocks(&read(file)));
}

#[test]
fn valid_fragments_are_accepted() {
    for fragment in [
        "masters = [\"grumpy\", \"sleepy\", \"happy\"]",
        "agent_key_file = \"/etc/hepto/acides.agent.key\"",
        "[k3s]\nbinary = \"/usr/local/bin/k3s\"",
        "[snapshot]\nrecipient = \"age1...\"",
    ] {
        assert_eq!(check(fragment), Ok(()), "{fragment}");
    }
}

#[test]
fn invalid_toml_blocks_are_detected() {
    for fragment in [
        "[limits]\nmemory = 4G",
        "[limit]\nmemory = \"4G\"",
        "[limits]\nmemroy = \"4G\"",
        "[limits]\nmemory = \"lots\"",
        "[mesh]\nmtu = 1400",
        "[network]\nmode = \"bridge\"",
        "[network]\nhost_link = \"yes\"",
        "[k3s]\nargs = [\"--flannel-backend=vxlan\"]",
        "masters = [\"grumpy\", \"sleepy\"]",
        "name = \"ambiguous\"",
        "[node]\nname = \"grumpy\"\n[network]\n[cluster]",
    ] {
        let errors = invalid_blocks(&format!("  ```toml\n{fragment}\n  ```\n"));
        assert_eq!(errors.len(), 1, "{fragment}");
    }
}
