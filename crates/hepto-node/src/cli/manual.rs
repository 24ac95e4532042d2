//! `hepto-node generate`: man pages and completions, from the clap definitions.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use anyhow::Context;
use clap::{Args, Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use hepto_control::terminal::print;

/// Subcommands of `generate`.
#[derive(Debug, Subcommand)]
pub enum GenerateCommand {
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Print the man page, or write the pages of all commands
    Man(ManArgs),
}

/// Arguments of `man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write one page per command to this directory, such as `man1`
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

/// Arguments of `completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell to generate completions for
    #[arg(value_enum)]
    pub shell: Shell,
}

/// Runs the subcommand for the command line `root`.
pub fn run(root: Command, command: GenerateCommand) -> anyhow::Result<ExitCode> {
    match command {
        GenerateCommand::Completions(args) => completions(root, &args),
        GenerateCommand::Man(args) => man(root, args),
    }
}

/// Prints the manual page, or writes all pages into a directory.
///
/// # Errors
/// Fails if the directory cannot be created or written.
fn man(command: Command, args: ManArgs) -> anyhow::Result<ExitCode> {
    match args.out {
        Some(dir) => {
            write_pages(command, &dir)
                .with_context(|| format!("cannot write manual pages to {}", dir.display()))?;
        }
        None => {
            let mut page = Vec::new();
            Man::new(command).render(&mut page)?;
            print(&page)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes one page per command: `hepto-node.1`, `hepto-node-status.1`, `hepto-node-config-check.1`.
fn write_pages(command: Command, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    clap_mangen::generate_to(command.disable_help_subcommand(true), dir)
}

/// Prints the completions for a shell.
///
/// # Errors
/// Fails if stdout cannot be written.
fn completions(command: Command, args: &CompletionsArgs) -> anyhow::Result<ExitCode> {
    print(&script(command, args.shell))?;
    Ok(ExitCode::SUCCESS)
}

fn script(mut command: Command, shell: Shell) -> Vec<u8> {
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, name, &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, ValueEnum};

    #[test]
    fn only_visible_commands_have_a_man_page() {
        let dir = tempfile::tempdir().expect("a directory");
        write_pages(crate::cli::Cli::command(), dir.path()).expect("pages");
        let page = |name: &str| dir.path().join(format!("hepto-node{name}.1")).exists();
        assert!(page("") && page("-status") && page("-config-check"));
        assert!(page("-master-takeover") && !page("-takeover"));
        assert!(
            !page("-sandbox") && !page("-init"),
            "hidden commands have no page"
        );
    }

    #[test]
    fn completions_list_the_commands_for_every_shell() {
        for shell in Shell::value_variants() {
            let script = script(crate::cli::Cli::command(), *shell);
            let script = String::from_utf8(script).expect("text");
            assert!(script.contains("import-inventory"), "{shell}");
        }
    }
}
