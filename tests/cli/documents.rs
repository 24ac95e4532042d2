//! The manual matches the program: settings, links, command lines and config examples.

mod commands;
mod config;
mod links;
mod markdown;
mod structure;
mod tutorial;

use std::fs;
use std::path::{Path, PathBuf};

pub fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    root.canonicalize().expect("the repository")
}

/// Lists the files with this extension below `dir`, except in build output and hidden directories.
pub fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

pub fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("UTF-8 text")
}

/// Fails with every error that `check` returns for any of the files.
fn check_files(files: Vec<PathBuf>, check: impl Fn(&Path) -> Vec<String>) {
    assert!(files.len() > 20, "only {} files were found", files.len());
    let mut errors = Vec::new();
    for file in files {
        let name = file.strip_prefix(root()).unwrap_or(&file).display();
        errors.extend(check(&file).iter().map(|error| format!("{name}: {error}")));
    }
    assert!(errors.is_empty(), "\n{}", errors.join("\n"));
}

/// Whether this is a message code: a severity letter, then words of capitals and digits.
fn is_code(word: &str) -> bool {
    let mut parts = word.split('-');
    let is_word = |part: &str| {
        let inner = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit();
        !part.is_empty() && part.chars().all(inner)
    };
    matches!(parts.next(), Some("E" | "W" | "I")) && word.len() > 2 && parts.all(is_word)
}

/// Returns the codes that `docs/reference/messages.md` explains.
pub fn explained_codes() -> Vec<String> {
    let text = read(&root().join("docs/reference/messages.md"));
    let anchors = markdown::attributes(&text, "id").into_iter();
    let anchors = anchors.map(str::to_uppercase);
    anchors.filter(|anchor| is_code(anchor)).collect()
}

#[test]
fn configuration_reference_lists_every_setting() {
    let page = read(&root().join("docs/reference/configuration.md"));
    let default = read(&root().join("crates/hepto-config/src/template.toml"));
    let keys: Vec<&str> = default
        .lines()
        .filter_map(|line| line.trim_start_matches('#').split_once(" = "))
        .map(|(key, _)| key)
        .filter(|key| key.chars().all(|c| c.is_ascii_lowercase() || c == '_'))
        .collect();
    assert!(keys.len() > 40, "{keys:?}");
    let missing: Vec<_> = keys
        .iter()
        .filter(|key| !page.contains(&format!("`{key}`")) && !page.contains(&format!("`{key} = ")))
        .collect();
    assert!(
        missing.is_empty(),
        "docs/reference/configuration.md lacks {missing:?}"
    );
}

/// A patch release changes only `versions.env`.
#[test]
fn examples_use_the_default_minor_version_of_k3s() {
    let line = |text: &str| {
        let lines = text.lines().filter_map(|line| {
            let (_, rest) = line.split_once("version = \"v")?;
            Some(rest.split('.').nth(1)?.to_owned())
        });
        lines.collect::<Vec<String>>()
    };
    let default = line(&hepto_config::DEFAULT);
    assert_eq!(default.len(), 1, "{default:?}");
    let mut seen = 0;
    for page in files(&root().join("docs"), "md") {
        for named in line(&read(&page)) {
            assert_eq!(named, default[0], "{}", page.display());
            seen += 1;
        }
    }
    assert!(seen > 0, "{seen} pages name one");
}

/// `hepto_diagnostic::log!` adds the code and the fix, which `tracing`'s own macros would not.
#[test]
fn logged_warnings_and_errors_come_from_the_catalog() {
    let mut sources = files(&root().join("crates"), "rs");
    sources.retain(|path| !path.ends_with("hepto-diagnostic/src/diagnostic.rs"));
    check_files(sources, |path| {
        let is_separator = |c: char| !c.is_alphanumeric() && c != '_' && c != '!';
        let text = read(path);
        let words = text.split(is_separator);
        let calls = words.filter(|word| ["warn!", "error!"].contains(word));
        calls.map(|call| format!("use log! for {call}")).collect()
    });
}

#[test]
fn reference_explains_every_alert() {
    let rules = read(&root().join("dist/prometheus/hepto.rules.yaml"));
    let alerts: Vec<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    assert!(alerts.len() > 5, "{alerts:?}");
    let text = read(&root().join("docs/reference/alerts.md"));
    let rows = text
        .lines()
        .filter_map(|line| line.strip_prefix("| `Hepto")?.split('`').next());
    let explained: Vec<String> = rows.map(|name| format!("Hepto{name}")).collect();
    assert_eq!(explained, alerts);
}
