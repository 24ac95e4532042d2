//! The lint of who may import whom.

use std::fs;
use std::process::Command;

/// What it says against a crate of these files.
fn complaints(files: &[(&str, &str)]) -> String {
    let crates = tempfile::tempdir().expect("a folder");
    for (name, text) in files {
        let path = crates.path().join("one/src").join(name);
        fs::create_dir_all(path.parent().expect("src")).expect("a folder");
        fs::write(path, text).expect("a file");
    }
    let lint = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/floors.py");
    let output = Command::new(lint)
        .arg(crates.path())
        .output()
        .expect("python3");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.success(), said.is_empty(), "{said}");
    said
}

#[test]
fn a_circle_is_found_however_it_is_written() {
    let root = ("lib.rs", "mod a;\nmod b;\npub use a::Thing;\n");
    let with = |file, text| {
        let others = [root, ("a.rs", "use crate::b::Other;\n"), ("b/mod.rs", "")];
        complaints(&[&others[..], &[(file, text)]].concat())
    };
    for (file, text) in [
        ("b/mod.rs", "use super::a;"),
        (
            "b/mod.rs",
            "use crate::{\n    Unrelated,\n    a::{self as first},\n};",
        ),
        ("b/mod.rs", "fn f() { crate::a::g() }"),
        ("b/mod.rs", "use crate::Thing;"),
        ("b/part.rs", "use super::super::a::Thing;"),
    ] {
        assert!(with(file, text).contains("a circle of imports"), "{text}");
    }
    for (file, text) in [
        ("b/mod.rs", "/// As [`crate::a`]."),
        (
            "b/mod.rs",
            "#[cfg(test)]\nmod tests {\n    use crate::a;\n}",
        ),
        ("b/tests.rs", "use crate::a;"),
        ("b/part.rs", "use super::Other;"),
    ] {
        assert_eq!(with(file, text), "", "{text}");
    }
}

#[test]
fn an_import_from_a_higher_floor_is_found() {
    let with = |low, high| {
        let main = ("main.rs", "mod low;\n\nmod high;\n");
        complaints(&[main, ("low.rs", low), ("high.rs", high)])
    };
    assert_eq!(with("", "use crate::low;"), "");
    assert!(
        with("use crate::high;", "")
            .contains("low.rs imports high, which stands on a higher floor")
    );
}
