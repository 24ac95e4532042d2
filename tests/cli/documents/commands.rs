//! Every `hepto-node` command line in the Markdown files parses.
//!
//! The real parser checks each line, with `-h` appended so that nothing runs. It rejects unknown
//! subcommands, options and values before it reaches `-h`. It does not get as far as required
//! arguments, so those are taken from the usage line.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::markdown::Page;
use super::{check_files, files, read, root};
use crate::{decode, hepto};

/// Programs that take a command line as their arguments.
const WRAPPERS: &[&str] = &["sudo", "ssh", "watch", "timeout", "if", "do", "then", "!"];

/// Splits shell code into simple commands, without quotes, comments and redirections.
pub fn simple_commands(code: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut is_redirection = false;
    let mut chars = code.chars().chain(['\n']);
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', _) => word.extend(chars.next().filter(|next| *next != '\n')),
            ('\'' | '"', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            // An unclosed quote is an apostrophe in sample output, and must not hide the lines
            // after it.
            (_, Some(_)) if c != '\n' => word.push(c),
            ('<' | '>', _) => {
                if !word.chars().all(|c| c.is_ascii_digit()) {
                    words.push(word.clone());
                }
                word.clear();
                is_redirection = true;
            }
            ('#', _) if word.is_empty() => {
                chars.find(|c| *c == '\n');
                commands.push(std::mem::take(&mut words));
            }
            (' ' | '\n' | ';' | '|' | '&' | '(' | ')' | '`', _) => {
                let finished = std::mem::take(&mut word);
                if !finished.is_empty() && !std::mem::take(&mut is_redirection) {
                    words.push(finished);
                }
                if c != ' ' {
                    quote = None;
                    is_redirection = false;
                    commands.push(std::mem::take(&mut words));
                }
            }
            _ => word.push(c),
        }
    }
    commands
}

/// The arguments of each `hepto-node` call in shell code, including quoted ones as in
/// `ssh HOST '…'` and `"$(…)"`.
fn calls(code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for words in simple_commands(code) {
        let is_program =
            |word: &String| !word.contains('=') && word.rsplit('/').next() == Some("hepto-node");
        let is_prefix = |word: &String| word.contains('=') || WRAPPERS.contains(&word.as_str());
        match words.iter().position(is_program) {
            Some(index) if index == 0 || is_prefix(&words[0]) => {
                found.push(words[index + 1..].to_vec())
            }
            _ if words.first().is_some_and(|word| word != "echo") => {
                let quoted = words.iter().filter(|word| word.contains("hepto-node "));
                found.extend(quoted.flat_map(|word| calls(word)));
            }
            _ => {}
        }
    }
    found
}

/// Replaces a placeholder or a shell variable with a valid value.
fn fill_in(word: &str) -> String {
    match word {
        "COMMAND" => "status".into(),
        "SHELL" => "bash".into(),
        "--CHART-chart" => "--traefik-chart".into(),
        "VERSION" => "v1.36.5+k3s1".into(),
        "TIME" => "1m".into(),
        "N" | "PORT" | "DAYS" | "MONTHS" => "3".into(),
        "ADDRESS" => "192.0.2.1".into(),
        _ if word.starts_with('$') || word.chars().all(|c| c.is_ascii_uppercase()) => "name".into(),
        _ => word.into(),
    }
}

/// The arguments that hepto-node parses itself. What follows `--` or `kubectl` belongs to another
/// program, and would swallow `-h`.
fn own_arguments(call: &[String]) -> Vec<String> {
    let end = match call.first().map(String::as_str) {
        Some("kubectl") => Some(1),
        _ => call.iter().position(|word| word == "--"),
    };
    let words = call[..end.unwrap_or(call.len())].iter();
    let previous = std::iter::once("").chain(call.iter().map(String::as_str));
    words
        .zip(previous)
        .filter(|(word, _)| !matches!(word.as_str(), "..." | "…"))
        .map(|(word, previous)| match (previous, word.as_str()) {
            // Everywhere else, TIME is a duration.
            ("--at" | "--before", "TIME") => "18:00".into(),
            _ => fill_in(word),
        })
        .collect()
}

/// Parses a call without running it, and returns the command's help.
fn parse(call: &[String]) -> Result<String, String> {
    /// The manual repeats most calls many times.
    static RESULTS: Mutex<BTreeMap<Vec<String>, Result<String, String>>> =
        Mutex::new(BTreeMap::new());
    let mut results = hepto_base::sync::lock(&RESULTS);
    let entry = results.entry(own_arguments(call));
    entry
        .or_insert_with_key(|arguments| run_with_help(arguments))
        .clone()
}

fn run_with_help(arguments: &[String]) -> Result<String, String> {
    let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if arguments.first() != Some(&"help") {
        arguments.push("-h");
    }
    match decode(&hepto(&arguments)) {
        (Some(0), help, _) => Ok(help),
        (_, _, error) => Err(error.lines().next().unwrap_or_default().to_owned()),
    }
}

/// The first argument that the usage line in `help` requires and the call lacks.
fn missing_argument(call: &[String], help: &str) -> Option<String> {
    let usage = help
        .lines()
        .find_map(|line| line.strip_prefix("Usage: hepto-node "))?;
    let is_option = |word: &str| word.starts_with('-') && !matches!(word, "-" | "--");
    let takes_value = |option: &str| {
        help.contains(&format!(" {option} <"))
            || help.lines().any(|line| {
                line.trim_start().starts_with(&format!("{option}, ")) && line.contains(" <")
            })
    };
    let has_option = |long: &str| {
        let is_short = |word: &str| word.len() == 2 && help.contains(&format!("{word}, {long} "));
        let mut names = call.iter().filter_map(|word| word.split('=').next());
        names.any(|name| name == long || is_short(name))
    };
    // Subcommand names count as positional arguments, in the call and in the usage line.
    let mut positionals = (0..call.len())
        .filter(|index| call[*index] != "--" && !is_option(&call[*index]))
        .filter(|index| {
            *index == 0 || !(is_option(&call[index - 1]) && takes_value(&call[index - 1]))
        });
    // `--config <FILE>` and `<--from <FILE>|--from-agent <NODE>>` are one term each.
    let mut terms: Vec<String> = Vec::new();
    for word in usage.split(' ').filter(|word| !word.starts_with('[')) {
        let awaits_value = |term: &&mut String| term.contains("--") && !term.ends_with('>');
        match terms.last_mut().filter(awaits_value) {
            Some(term) if term != "--" => term.extend([" ", word]),
            _ => terms.push(word.to_owned()),
        }
    }
    terms.into_iter().find(|term| {
        let mut options = term.split([' ', '<', '>', '|']);
        match term.contains("--") {
            true => !options.any(|word| word.starts_with("--") && has_option(word)),
            false => positionals.next().is_none(),
        }
    })
}

/// Calls in code blocks must be complete. A code span may name a command without its required
/// arguments.
pub fn invalid_commands(markdown: &str) -> Vec<String> {
    let page = Page::parse(markdown);
    let shell = page
        .blocks
        .iter()
        .filter(|block| matches!(block.language.as_str(), "" | "sh" | "bash" | "shell"));
    let blocks = shell.map(|block| (block.code.clone(), true));
    // In a table, `|` is escaped even inside a code span.
    let spans = page
        .spans()
        .map(|span| (span.replace('\n', " ").replace("\\|", "|"), false));
    let mut errors = Vec::new();
    for (code, must_be_complete) in blocks.chain(spans) {
        for call in calls(&code).iter().filter(|call| !call.is_empty()) {
            let error = match parse(call) {
                Err(error) => Some(error),
                Ok(help) if must_be_complete && call[0] != "help" => {
                    missing_argument(call, &help).map(|term| format!("missing {term}"))
                }
                Ok(_) => None,
            };
            errors.extend(error.map(|error| format!("hepto-node {}: {error}", call.join(" "))));
        }
    }
    errors
}

/// The visible commands below `parent` that have no subcommands.
fn leaf_commands(parent: &[String]) -> Vec<String> {
    let help = parse(parent).expect("the help");
    // The top level groups its commands under headings of their own.
    let heading = if parent.is_empty() {
        "<COMMAND>\n"
    } else {
        "Commands:\n"
    };
    let Some((_, list)) = help.split_once(heading) else {
        return vec![parent.join(" ")];
    };
    let rows = list.lines().take_while(|line| *line != "Options:");
    rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty() && *name != "help")
        .flat_map(|name| leaf_commands(&[parent, &[name.to_owned()]].concat()))
        .collect()
}

#[test]
fn documented_command_lines_parse() {
    check_files(files(&root(), "md"), |file| invalid_commands(&read(file)));
}

#[test]
fn command_reference_lists_every_command_and_only_existing_options() {
    let page = read(&root().join("docs/reference/commands.md"));
    let first_cells = page
        .lines()
        .filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    let synopses: Vec<&str> = first_cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect();
    let commands = leaf_commands(&[]);
    assert!(commands.len() > 40, "{commands:?}");
    for command in commands {
        let call: Vec<String> = command.split(' ').map(str::to_owned).collect();
        let help = parse(&call).expect("the help");
        let prefix = format!("{command} ");
        let own: Vec<&&str> = synopses
            .iter()
            .filter(|synopsis| **synopsis == command || synopsis.starts_with(&prefix))
            .collect();
        assert!(!own.is_empty(), "commands.md lacks `{command}`");
        let words = own
            .iter()
            .flat_map(|synopsis| synopsis.split([' ', '[', ']', '(', ')', '|']));
        for option in words.filter(|word| word.starts_with('-') && *word != "--") {
            let exists = help.split([' ', ',', '\n']).any(|word| word == option);
            assert!(exists, "commands.md: `{command}` has no option {option}");
        }
    }
}

#[test]
fn valid_command_lines_are_accepted() {
    let page = "`hepto-node master restore`, `hepto-node help COMMAND`, `hepto-node wait --timeout TIME`\n\
        ```\n\
        hepto-node run -c a.toml 2>log  # --comment\n\
        hepto-node master restore --config=a.toml \\\n  --from-agent happy --identity key && echo hepto-node ran\n\
        hepto-node exec --net -- ping --other\n\
        hepto-node kubectl get pods --all-namespaces\n\
        hepto-node keys fingerprint operator.key\n\
        install hepto-node /usr/local/bin/\n\
        HEPTO_RELEASED=/path/to/hepto-node make test-released\n\
        ```\n";
    assert_eq!(invalid_commands(page), Vec::<String>::new());
}

#[test]
fn invalid_command_lines_are_detected() {
    for line in [
        "hepto-node stats",
        "hepto-node node remove happy",
        "hepto-node status --jsno",
        "hepto-node status -x",
        "hepto-node status extra",
        "hepto-node wait --for everything",
        "hepto-node wait --timeout soon",
        "hepto-node run",
        "hepto-node run --config",
        "hepto-node node revoke --config a.toml",
        "hepto-node master restore --config a.toml --from a.age",
        "hepto-node exec --net",
        "hepto-node status \\\n  --jsno",
        "cd /srv && sudo hepto-node stats",
        "ssh root@grumpy 'hepto-node stats' >out",
        "state=\"$(hepto-node stats)\"",
        "it's sample output\n/usr/bin/hepto-node stats",
    ] {
        let errors = invalid_commands(&format!("```\n{line}\n```\n"));
        assert_eq!(errors.len(), 1, "{line}: {errors:?}");
    }
    assert_eq!(invalid_commands("Run `hepto-node\nstats`.").len(), 1);
}
