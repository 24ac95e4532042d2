//! `hepto-node config import-inventory`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use hepto_base::atomic_file;
use hepto_config::{Report, Source, secret_file, text_file};
use hepto_control::config_file::print_diagnostics;
use hepto_control::terminal::print;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_inventory::Nodes;
use zeroize::Zeroizing;

/// The file name that selects stdin.
const STANDARD_INPUT: &str = "-";

/// Arguments of `import-inventory`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// An Ansible inventory in INI format, or the output of `ansible-inventory --list`; `-` reads
    /// standard input
    pub inventory: PathBuf,
    /// Write files only for these nodes (comma-separated); the whole inventory is still validated
    #[arg(long, short, value_name = "NODE", value_delimiter = ',')]
    pub limit: Vec<String>,
    /// Output directory for the config files and keys
    #[arg(long, value_name = "DIR", default_value = "/etc/hepto")]
    pub out: PathBuf,
    /// Directory in which the keys will be installed on the nodes
    #[arg(long, value_name = "DIR")]
    pub keys_at: Option<PathBuf>,
}

/// Writes one config file per node and the key files, or reports the inventory's errors.
pub fn run(args: ImportArgs) -> anyhow::Result<ExitCode> {
    let text = read(&args.inventory).map_err(|error| error.with_exit(Exit::BadConfig))?;
    let keys_at = match &args.keys_at {
        Some(path) => path.clone(),
        None => std::path::absolute(&args.out)?,
    };
    let (inventory, mut diagnostics) = hepto_inventory::read(&text);
    let is_file = args.inventory != Path::new(STANDARD_INPUT);
    let external_vars = match is_file && !hepto_inventory::is_json(&text) {
        true => hepto_inventory::check_adjacent_vars(&args.inventory, &inventory),
        false => None,
    };
    let mut nodes = None;
    // If the inventory is incomplete or empty, errors about missing settings would be misleading.
    if let Some(external_vars) = external_vars {
        diagnostics = vec![external_vars];
    } else if inventory.hosts().next().is_some() || diagnostics.is_empty() {
        let (parsed, more) = hepto_inventory::nodes(&inventory, &keys_at);
        nodes = parsed;
        diagnostics.extend(more);
    }
    inventory.label_hosts(&mut diagnostics);
    diagnostics.sort_by_key(|diagnostic| diagnostic.span.as_ref().map_or(0, |span| span.start));
    let source = Source::new(args.inventory.display().to_string(), &text, &[]);
    let report = Report {
        source,
        diagnostics,
    };
    print_diagnostics(&report);
    let nodes = match nodes {
        Some(nodes) if report.errors() == 0 => nodes,
        _ => return Ok(Exit::BadConfig.into()),
    };
    let files = files(&nodes, &args)?;
    check_no_conflicts(&files)?;
    fs::create_dir_all(&args.out)?;
    for (path, contents) in &files {
        let verb = if path.exists() { "unchanged" } else { "wrote" };
        if !path.exists() {
            write(path, contents)?;
        }
        print(format!("{verb} {}\n", path.display()).as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<Zeroizing<String>, Diagnostic> {
    let mut bytes = Zeroizing::new(Vec::new());
    let read = match path == Path::new(STANDARD_INPUT) {
        true => io::stdin().read_to_end(&mut bytes),
        false => fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    let quoted_path = secret_file::quote(path);
    let path = path.display();
    let unsupported =
        |reason: &dyn Display| diagnostic!(E_INV_READ::unsupported, path, reason, quoted_path);
    let text = match read {
        Ok(_) => text_file::decode(&bytes)
            .map_err(|error| diagnostic!(E_INV_READ::encoding, path, error)),
        Err(error) => Err(match error.kind() {
            io::ErrorKind::IsADirectory => unsupported(&error),
            io::ErrorKind::PermissionDenied => diagnostic!(E_INV_READ::permission, path, error),
            _ => diagnostic!(E_INV_READ::io, path, error),
        }),
    }?;
    match hepto_inventory::unsupported_format(&text) {
        Some(reason) => Err(unsupported(&reason)),
        None => Ok(text),
    }
}

enum Contents {
    Config(String),
    Key(Zeroizing<String>),
}

/// Returns the files to write, by path. Includes only the keys that the selected nodes need.
fn files(nodes: &Nodes, args: &ImportArgs) -> anyhow::Result<BTreeMap<PathBuf, Contents>> {
    let names: Vec<&str> = nodes.nodes.iter().map(|node| node.name.as_str()).collect();
    if let Some(name) = args
        .limit
        .iter()
        .find(|name| !names.contains(&name.as_str()))
    {
        let error = match hepto_base::nearest(name, &names) {
            Some(suggestion) => diagnostic!(E_INV_LIMIT::misspelled, name, suggestion),
            None => diagnostic!(E_INV_LIMIT::unknown, name, nodes = names.join(", ")),
        };
        return Err(error.with_exit(Exit::Usage).into());
    }
    let key_path = |purpose: &str| args.out.join(format!("{}.{purpose}.key", nodes.cluster));
    let mut files = BTreeMap::new();
    for node in &nodes.nodes {
        if !args.limit.is_empty() && !args.limit.contains(&node.name) {
            continue;
        }
        files.insert(
            args.out.join(format!("{}.toml", node.name)),
            Contents::Config(node.config.clone()),
        );
        files.insert(
            key_path("overlay"),
            Contents::Key(nodes.keys.overlay.clone()),
        );
        let (purpose, key) = match node.is_master {
            true => ("cluster", &nodes.keys.cluster),
            false => ("agent", &nodes.keys.agent),
        };
        files.insert(key_path(purpose), Contents::Key(key.clone()));
    }
    Ok(files)
}

/// Fails if one of the files already exists with different contents. Call it before writing any.
fn check_no_conflicts(files: &BTreeMap<PathBuf, Contents>) -> anyhow::Result<()> {
    for (path, contents) in files.iter().filter(|(path, _)| path.exists()) {
        let same = match contents {
            Contents::Config(text) => {
                fs::read_to_string(path).is_ok_and(|existing| existing == *text)
            }
            Contents::Key(key) => *secret_file::read(path).map_err(Diagnostic::from)? == **key,
        };
        if !same {
            return Err(diagnostic!(E_INV_EXISTS, path = path.display()).into());
        }
    }
    Ok(())
}

fn write(path: &Path, contents: &Contents) -> anyhow::Result<()> {
    match contents {
        Contents::Key(key) => secret_file::write_new(path, key).map_err(Diagnostic::from)?,
        Contents::Config(text) => atomic_file::write(path, 0o644, text.as_bytes())?,
    }
    Ok(())
}
