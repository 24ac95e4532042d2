//! Runs commands on a pseudoterminal in a node's home, as its administrator does.

use std::fs;
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, directory, scale_timeout};

use crate::check::eventually;
use crate::cluster::program_under_test;
use crate::objects::elements;

pub const PROMPT: &str = "[y/N] ";
/// Longer than an operation's default wait for its pods.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
const ERASE_LINE: &str = "\x1b[2K";
const CURSOR_UP: &str = "\x1b[1A";

/// The result of a script.
#[derive(Debug)]
pub struct Transcript {
    pub exit_code: Option<i32>,
    /// The text that remains on the terminal.
    pub text: String,
}

impl Transcript {
    /// Checks the exit code, and that the output contains all `phrases`. Returns the output.
    pub fn require(self, exit_code: i32, phrases: &[&str]) -> Result<String> {
        let actual = self.exit_code;
        let text = self.text;
        ensure!(actual == Some(exit_code), "exit code {actual:?}:\n{text}");
        for phrase in phrases {
            ensure!(text.contains(phrase), "no {phrase:?} in:\n{text}");
        }
        Ok(text)
    }
}

/// Runs a Bash script that must succeed, and returns its output.
pub fn run(node: &Node, script: &str) -> Result<String> {
    try_run(node, script)?.require(0, &[])
}

/// Runs a Bash script in the test's directory, confirms every prompt, and logs the session.
pub fn try_run(node: &Node, script: &str) -> Result<Transcript> {
    let bin = directory().join("bin");
    if !bin.exists() {
        fs::create_dir(&bin)?;
        symlink(program_under_test(), bin.join("hepto-node"))?;
    }
    let session = format!("set -e; cd; PATH=~/bin:$PATH; stty cols 120 rows 40\n{script}");
    let mut command = Command::new("timeout");
    command.arg(scale_timeout(COMMAND_TIMEOUT).as_secs().to_string());
    command.args([
        "script",
        "--quiet",
        "--return",
        "--command",
        &session,
        "/dev/null",
    ]);
    command.env("SHELL", "/bin/bash").env("HOME", directory());
    command.env("TERM", "xterm").env("NO_COLOR", "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    println!("{}# {script}", node.name());
    let start = Instant::now();
    let mut child = node.home().space().spawn(&mut command)?;
    let mut keyboard = child.stdin.take().context("stdin is a pipe")?;
    let screen = child.stdout.take().context("stdout is a pipe")?;
    let mut output = Vec::new();
    let mut logged = 0;
    for byte in BufReader::new(screen).bytes() {
        output.push(byte?);
        if output.ends_with(b"\n") {
            print!("{}", render(&output[logged..]));
            logged = output.len();
        }
        if let Some(response) = confirmation(&output[logged..]) {
            writeln!(keyboard, "{response}")?;
        }
    }
    let status = child.wait()?;
    let rest = render(&output[logged..]);
    println!("{rest}({status} after {:.1?})", start.elapsed());
    let text = render(&output);
    let exit_code = status.code();
    Ok(Transcript { exit_code, text })
}

/// Returns what to type if `line` ends with a prompt.
fn confirmation(line: &[u8]) -> Option<&str> {
    if line.ends_with(PROMPT.as_bytes()) {
        return Some("y");
    }
    let request = str::from_utf8(line.strip_suffix(b" to continue: ")?).ok()?;
    request.rsplit_once("Type ").map(|(_, name)| name)
}

/// Drops what has been erased, such as the frames of a progress bar.
fn render(output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output).replace(CURSOR_UP, "");
    let visible = output
        .lines()
        .filter_map(|line| line.rsplit(ERASE_LINE).next());
    visible.flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Repeats a `volume` command while it is refused, as it is until an outage has been detected.
pub fn run_when_accepted(node: &Node, command: &str) -> Result<Transcript> {
    eventually(|| {
        let transcript = try_run(node, command)?;
        ensure!(
            !transcript.text.contains("E-VOLUME-REFUSED"),
            transcript.text
        );
        Ok(transcript)
    })
}

/// Waits until one problem in `status` contains all `phrases`. A strict check must then fail.
pub fn wait_for_problem(node: &Node, phrases: &[&str]) -> Result<()> {
    eventually(|| {
        let problems = node.status().map_err(Error::msg)?["problems"].take();
        let mut texts = elements(&problems).map(ToString::to_string);
        let is_reported = texts.any(|text| phrases.iter().all(|phrase| text.contains(phrase)));
        ensure!(is_reported, "no {phrases:?} in {problems}");
        Ok(())
    })?;
    try_run(node, "! hepto-node status --all --check --strict")?
        .require(0, phrases)
        .map(drop)
}
