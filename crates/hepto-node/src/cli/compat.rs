//! The top-level commands of earlier releases that are now in a group.
//!
//! Each is a hidden copy of its subcommand, so both spellings always have the same options.

use std::ffi::OsString;

use clap::Command;

/// The group and the name of each command that has moved.
pub const MOVED: [(&str, &str); 13] = [
    ("admin", "kubeconfig"),
    ("config", "import-inventory"),
    ("generate", "completions"),
    ("generate", "man"),
    ("keys", "sign"),
    ("master", "recover"),
    ("master", "restore"),
    ("master", "snapshot"),
    ("master", "takeover"),
    ("node", "preflight"),
    ("node", "uninstall"),
    ("peers", "mtu"),
    ("peers", "ping"),
];

/// Adds the old spellings to `root`.
pub fn with_old_spellings(root: Command) -> Command {
    let copies: Vec<Command> = MOVED
        .iter()
        .filter_map(|(group, name)| root.find_subcommand(group)?.find_subcommand(name))
        .map(|command| command.clone().hide(true))
        .collect();
    root.subcommands(copies)
}

/// Inserts the group before an old spelling. `arguments` starts with the program's name.
pub fn current_spelling(mut arguments: Vec<OsString>) -> Vec<OsString> {
    // Only `--remote` can precede the command.
    let position = match arguments.get(1).map(|first| first.as_encoded_bytes()) {
        Some(b"--remote") => 3,
        Some(first) if first.starts_with(b"--remote=") => 2,
        _ => 1,
    };
    if let Some(command) = arguments.get(position)
        && let Some((group, _)) = MOVED.iter().find(|(_, name)| command == name)
    {
        arguments.insert(position, OsString::from(*group));
    }
    arguments
}
