//! Checks that the commands and options of earlier releases are still accepted.
//! `tests/released/README.md` explains how to generate a release's list.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use clap::ValueHint;
use clap::{Arg, ArgAction, CommandFactory, FromArgMatches};
use hepto_access::command::policy;
use hepto_tests::{read_list, releases};

use super::{Cli, compat, parse_arguments};

/// The argument forms that a command accepts, and whether each is required. A form is an option
/// name or a position, followed by `=` and the possible values if it takes any.
type AcceptedForms = BTreeMap<String, bool>;

fn names(argument: &Arg) -> Vec<String> {
    if let Some(position) = argument.get_index() {
        return vec![format!("word {position}")];
    }
    let long = argument.get_long().into_iter();
    let long = long.chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter();
    let short = short.chain(argument.get_all_short_aliases().unwrap_or_default());
    let long = long.map(|name| format!("--{name}"));
    long.chain(short.map(|name| format!("-{name}"))).collect()
}

fn accepted_forms(argument: &Arg) -> impl Iterator<Item = String> {
    let values = argument.get_possible_values();
    let values = values.iter().map(|value| format!("={}", value.get_name()));
    let is_multiple = argument
        .get_num_args()
        .is_some_and(|number| number.max_values() > 1)
        || matches!(argument.get_action(), ArgAction::Append);
    let forms: Vec<String> = match argument.get_action().takes_values() {
        true => std::iter::once("=".to_owned())
            .chain(is_multiple.then(|| "=...".to_owned()))
            .chain(values)
            .collect(),
        false => vec![String::new()],
    };
    let names = names(argument).into_iter();
    names.flat_map(move |name| {
        forms
            .iter()
            .map(|form| format!("{name}{form}"))
            .collect::<Vec<_>>()
    })
}

/// Collects all subcommands recursively. Hidden ones are included, because the previous binary
/// calls them during a reload.
fn commands(command: &clap::Command, path: &str, result: &mut BTreeMap<String, AcceptedForms>) {
    let arguments = command.get_arguments();
    let arguments = arguments.flat_map(|argument| {
        accepted_forms(argument).map(|form| (form, argument.is_required_set()))
    });
    result.insert(path.to_owned(), arguments.collect());
    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            commands(subcommand, format!("{path} {name}").trim_start(), result);
        }
    }
}

fn current() -> BTreeMap<String, AcceptedForms> {
    let mut command = compat::with_old_spellings(Cli::command());
    let mut result = BTreeMap::new();
    command.build();
    commands(&command, "", &mut result);
    result.remove("");
    result
}

/// Renders one line per command, followed by its indented forms. `!` marks a required form.
fn render(commands: &BTreeMap<String, AcceptedForms>) -> String {
    let mut text = String::new();
    for (command, accepted_forms) in commands {
        text.push_str(&format!("{command}\n"));
        for (form, required) in accepted_forms {
            text.push_str(&format!("  {}{form}\n", if *required { "!" } else { "" }));
        }
    }
    text
}

fn parse(lines: &[String]) -> BTreeMap<String, AcceptedForms> {
    let mut result: BTreeMap<String, AcceptedForms> = BTreeMap::new();
    let mut command = String::new();
    for line in lines {
        match line.strip_prefix("  ") {
            None => command = line.clone(),
            Some(form) => {
                let (form, required) = form
                    .strip_prefix('!')
                    .map_or((form, false), |form| (form, true));
                result
                    .entry(command.clone())
                    .or_default()
                    .insert(form.to_owned(), required);
            }
        }
        result.entry(command.clone()).or_default();
    }
    result
}

/// Lists the commands and forms that were removed or have become required.
fn incompatibilities(
    released: &BTreeMap<String, AcceptedForms>,
    current: &BTreeMap<String, AcceptedForms>,
) -> BTreeSet<String> {
    let mut incompatibilities = BTreeSet::new();
    for (command, old) in released {
        let Some(new) = current.get(command) else {
            incompatibilities.insert(format!("{command} is gone"));
            continue;
        };
        let removed = old.keys().filter(|form| !new.contains_key(*form));
        incompatibilities.extend(removed.map(|form| format!("{command} {form} is gone")));
        let newly_required = new
            .iter()
            .filter(|(form, required)| **required && old.get(*form) != Some(&true));
        incompatibilities
            .extend(newly_required.map(|(form, _)| format!("{command} {form} was not needed")));
    }
    incompatibilities
}

#[test]
fn released_commands_and_options_are_still_accepted() {
    let current = current();
    for release in releases() {
        let released = parse(&read_list(&release, "commands.txt"));
        assert!(released.len() > 30, "{released:?}");
        let incompatibilities = incompatibilities(&released, &current);
        assert!(
            incompatibilities.is_empty(),
            "since {}: {incompatibilities:#?}",
            release.display()
        );
    }
}

/// Prints the list for a new release, and checks that removing any line from it is detected.
#[test]
fn removing_any_option_is_detected() {
    let text = render(&current());
    println!("{text}");
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();
    assert_eq!(parse(&lines), current());
    for command in lines.chunk_by(|_, next| next.starts_with("  ")) {
        let released = parse(command);
        for index in 0..command.len() {
            let mut shortened = command.to_vec();
            let removed = shortened.remove(index);
            let found = incompatibilities(&released, &parse(&shortened));
            assert!(!found.is_empty(), "{removed}");
        }
    }
}

/// A new path option would silently refer to the master's files.
#[test]
fn listed_commands_take_a_node_and_no_unexpected_path() {
    let root = Cli::command();
    let mut paths = Vec::new();
    for name in policy::COMMANDS {
        let command = name
            .split(' ')
            .try_fold(&root, |parent, word| parent.find_subcommand(word));
        let arguments: Vec<_> = command.expect(name).get_arguments().collect();
        assert!(
            arguments
                .iter()
                .any(|argument| argument.get_long() == Some("node")),
            "{name}"
        );
        for argument in arguments {
            if argument.get_value_hint() == ValueHint::AnyPath && argument.get_id() != "config" {
                paths.push(format!("{name} {}", argument.get_id()));
            }
        }
    }
    // `path` is inside a volume.
    assert_eq!(
        paths,
        [
            "admin add output",
            "volume export path",
            "volume export output",
            "volume files path",
            "volume restore path"
        ]
    );
}

fn parse_line(line: &str) -> Result<String, clap::Error> {
    let matches = parse_arguments(line.split_whitespace().map(OsString::from).collect())?;
    Ok(format!("{:?}", Cli::from_arg_matches(&matches)?))
}

#[test]
fn old_spellings_run_the_same_command() {
    for (group, name) in compat::MOVED {
        let arguments = match name {
            "completions" => "bash",
            "import-inventory" => "hosts.ini --out configs",
            "kubeconfig" => "192.0.2.1",
            "ping" => "restore",
            "preflight" | "uninstall" => "--config mars.toml",
            "restore" => "--config mars.toml --from mars.age --identity key",
            "sign" => "--key key text",
            "snapshot" => "list --json",
            "takeover" => "--identity key",
            _ => "",
        };
        for remote in ["", "--remote restore", "--remote=file"] {
            let old = parse_line(&format!("hepto-node {remote} {name} {arguments}"));
            let new = parse_line(&format!("hepto-node {remote} {group} {name} {arguments}"));
            assert_eq!(old.expect(name), new.expect(name));
        }
        for (line, code) in [
            (format!("help {name}"), 0),
            (format!("{name} --unknown"), 2),
        ] {
            let error = parse_line(&format!("hepto-node {line}")).unwrap_err();
            assert_eq!(error.exit_code(), code, "{line}");
            assert!(
                error
                    .to_string()
                    .contains(&format!("Usage: hepto-node {name}")),
                "{error}"
            );
        }
    }
}

/// `--remote` sends the command line as it was typed, and a released master knows one spelling.
#[test]
fn no_remote_command_has_moved() {
    for (group, name) in compat::MOVED {
        for spelling in [name.to_owned(), format!("{group} {name}")] {
            let is_remote = policy::COMMANDS
                .iter()
                .any(|command| command.starts_with(&spelling));
            assert!(!is_remote, "{spelling}");
        }
    }
}
