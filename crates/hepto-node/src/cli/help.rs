//! The top-level `--help`, with the commands grouped by task. clap has only a flat list.

use std::fmt::Write as _;

use clap::Command;

use super::GROUPS;

/// Replaces the command list in the help of `root` with the grouped one.
pub fn with_grouped_commands(root: Command) -> Command {
    let styles = root.get_styles();
    let header = *styles.get_header();
    let literal = *styles.get_literal();
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{title}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(
        template,
        "\n{header}Options:{header:#}\n{{options}}\n\nFor the options of a command: hepto-node help COMMAND\n"
    );
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_visible_command_is_listed_once() {
        let root = Cli::command();
        let visible = root
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut expected: Vec<&str> = visible.map(Command::get_name).collect();
        let help = with_grouped_commands(root.clone())
            .render_help()
            .to_string();
        let commands = help.lines().take_while(|line| *line != "Options:");
        let entries = commands.filter_map(|line| line.strip_prefix("  "));
        let names = entries.filter_map(|entry| entry.split(' ').next());
        let mut listed: Vec<&str> = names.collect();
        expected.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, expected, "{help}");
        assert!(listed.len() <= 30, "put the new command into a group");
    }
}
