//! Validates `catalog/*.toml`, and generates the Rust items and the reference page from it.

mod attributes;
mod catalog;
mod reference;
#[path = "../src/role.rs"]
mod role;
mod rust;
#[path = "../src/template.rs"]
mod template;

use std::path::{Path, PathBuf};
use std::{env, fs};

use catalog::File;

type Error = Box<dyn std::error::Error>;

fn main() {
    println!("cargo::rerun-if-changed=catalog");
    if let Err(error) = generate() {
        for line in error.to_string().lines() {
            println!("cargo::error={line}");
        }
    }
}

fn generate() -> Result<(), Error> {
    let files = read(Path::new("catalog"))?;
    catalog::check_unique(&files)?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("codes.rs"), rust::codes(&files))?;
    fs::write(out.join("messages.rs"), rust::constructors(&files))?;
    fs::write(out.join("rules.rs"), rust::rules(&files))?;
    fs::write(out.join("messages.md"), reference::page(&files))?;
    Ok(())
}

/// Reads the catalog's files in the order of their names.
fn read(directory: &Path) -> Result<Vec<File>, Error> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        paths.push(entry?.path());
    }
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "toml")
    });
    paths.sort();
    let read = |path: &PathBuf| {
        let file = File::parse(&fs::read_to_string(path)?);
        file.map_err(|error| format!("{}: {error}", path.display()).into())
    };
    paths.iter().map(read).collect()
}
