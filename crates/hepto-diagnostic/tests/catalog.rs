//! The catalog matches the source and the manual.

use std::collections::HashSet;
use std::path::Path;
use std::{env, fs};

use toml::Table;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

/// The keys of a code's table that are not variants.
const FIELDS: [&str; 11] = [
    "message",
    "why",
    "fix",
    "fr",
    "hint",
    "reference",
    "subjects",
    "scope",
    "caused_by",
    "urgent",
    "assumes_full_disk",
];

#[test]
fn reference_page_is_up_to_date() {
    let generated = include_str!(concat!(env!("OUT_DIR"), "/messages.md"));
    let path = Path::new(CRATE).join("../../docs/reference/messages.md");
    if env::var_os("HEPTO_WRITE_MESSAGES").is_some() {
        fs::write(&path, generated).expect("a writable page");
    }
    let page = fs::read_to_string(path).expect("the page");
    assert!(page == generated, "the page is outdated: run make messages");
}

/// Returns the contents of the files with this extension below `directory`, except tests.
fn read_all(directory: &Path, extension: &str) -> Vec<String> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        } else if path.is_dir() {
            texts.extend(read_all(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            texts.push(fs::read_to_string(path).expect("UTF-8 text"));
        }
    }
    texts
}

/// Returns the names by which Rust refers to the messages and texts of a catalog file.
fn names(file: &str) -> Vec<String> {
    let mut names = Vec::new();
    for (key, value) in file.parse::<Table>().expect("TOML") {
        let Some(table) = value.as_table() else {
            continue;
        };
        let code = key.replace('-', "_");
        let mut variants = table
            .keys()
            .filter(|key| !FIELDS.contains(&key.as_str()))
            .peekable();
        match (key.as_str(), variants.peek()) {
            ("text", _) => names.extend(table.keys().cloned()),
            (_, None) => names.push(code),
            (_, Some(_)) => names.extend(variants.map(|variant| format!("{code}::{variant}"))),
        }
    }
    names
}

/// The compiler rejects a missing entry, but does not notice an unused one.
#[test]
fn every_entry_is_used() {
    let source = read_all(&Path::new(CRATE).join(".."), "rs").concat();
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':';
    let words: HashSet<&str> = source.split(is_separator).collect();
    let files = read_all(&Path::new(CRATE).join("catalog"), "toml");
    let mut names: Vec<String> = files.iter().flat_map(|file| names(file)).collect();
    assert!(names.len() > 400, "the catalog was not found");
    // A macro may write `CODE::$variant`, and receive the variant by itself.
    let is_used_by_macro = |(code, variant): (&str, &str)| {
        words.contains(format!("{code}::").as_str()) && words.contains(variant)
    };
    names.retain(|name| {
        !words.contains(name.as_str()) && !name.split_once("::").is_some_and(is_used_by_macro)
    });
    assert!(names.is_empty(), "unused: {names:?}");
}
