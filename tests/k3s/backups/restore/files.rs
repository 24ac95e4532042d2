//! A directory with every kind of entry, which the release fixtures contain too.

use std::path::Path;
use std::process::Command;

use hepto_tests::stdout;

/// Creates every kind of entry in the current directory.
pub const CREATE_FILES: &str = r#"mkdir -p files/empty && cd files
echo first >post && chown 1234:5678 post && chmod 4750 post && ln post link
ln -s /etc/passwd absolute && chown -h 42 absolute && ln -s missing dangling
mkfifo fifo && echo odd >"$(printf 'caf\351 \n*')"
truncate -s 64M sparse && echo end >>sparse
touch -d '2001-02-03 04:05:06.789' post empty"#;
/// Prints the metadata and the contents of those entries.
pub const DESCRIBE_FILES: &str = r#"cd files
find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -printf '%p %n %s\n' -exec cksum {} \; | sort | cat -v"#;
pub const ATTRIBUTE: &str = "user.comment";

pub fn shell(directory: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).env("LC_ALL", "C");
    // `cd` needs it below /proc/PID/root, where getcwd returns a path of another mount namespace.
    shell.env("PWD", directory);
    stdout(shell.current_dir(directory)).expect("the script succeeds")
}
