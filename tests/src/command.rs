//! Runs commands, and checks their exit code and output.

use std::fmt::{Debug, Display};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output, Stdio};

use hepto_lab::Namespaces;
use serde_json::Value;

use crate::validate;

/// The exit code and the output of a command. A failed assertion panics with all of it.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, or the negated number of the signal that killed the command.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// Standard output, then standard error.
    pub text: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Outcome {
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let signal = output.status.signal().unwrap_or_default();
        Outcome {
            code: output.status.code().unwrap_or(-signal),
            text: format!("{stdout}{stderr}"),
            stdout,
            stderr,
        }
    }
}

impl Outcome {
    /// Runs a command. Panics if it cannot be spawned.
    pub fn of(command: &mut Command) -> Outcome {
        command.output().expect("run the command").into()
    }

    /// Runs a command in `space`. Panics if it cannot be spawned.
    pub fn in_space(space: &Namespaces, command: &mut Command) -> Outcome {
        output_in(space, command).into()
    }

    /// Asserts that the command exited with `code` and printed each of `parts`.
    #[track_caller]
    pub fn assert(&self, code: i32, parts: &[&str]) -> &Outcome {
        assert_eq!(self.code, code, "the exit code after:\n{}", self.text);
        assert_contains(&self.text, parts);
        self
    }

    /// Asserts that the command exited with `code` and printed each of `parts` to standard error.
    #[track_caller]
    pub fn assert_stderr(&self, code: i32, parts: &[&str]) -> &Outcome {
        assert_contains(&self.assert(code, &[]).stderr, parts);
        self
    }

    /// Asserts that the command failed and printed each of `parts`.
    #[track_caller]
    pub fn assert_fails(&self, parts: &[&str]) -> &Outcome {
        assert_ne!(self.code, 0, "the exit code after:\n{}", self.text);
        self.assert(self.code, parts)
    }

    /// Asserts that the command succeeded, and returns its standard output.
    #[track_caller]
    pub fn success(self) -> String {
        self.assert(0, &[]);
        self.stdout
    }

    /// Returns standard output on success, otherwise the exit code and all output.
    pub fn into_result(self) -> Result<String, String> {
        match self.code {
            0 => Ok(self.stdout),
            code => Err(format!("exit status: {code}: {}", self.text)),
        }
    }

    /// Parses standard output, and asserts that it matches the published `schema`.
    #[track_caller]
    pub fn json(&self, schema: &str) -> Value {
        let value = serde_json::from_str(&self.stdout).expect(&self.text);
        if let Err(violations) = validate(schema, &value) {
            panic!("the output violates the schema {schema}: {violations}\n{value:#}");
        }
        value
    }

    /// The join token that `invite` printed. Panics if it printed none.
    #[must_use]
    pub fn token(&self) -> String {
        let mut lines = self.text.lines();
        let token = lines.find_map(|line| line.strip_prefix("hepto-node join "));
        token.expect(&self.text).to_owned()
    }
}

pub(crate) fn output_in(space: &Namespaces, command: &mut Command) -> Output {
    let child = space.spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let output = child.expect("spawn the command").wait_with_output();
    output.expect("wait for the command")
}

/// Runs a command and returns its standard output.
///
/// # Errors
/// The exit status and all output, if it fails.
pub fn stdout(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| error.to_string());
    let result = output.and_then(|output| Outcome::from(output).into_result());
    result.map_err(|error| format!("{program}: {error}"))
}

/// Runs a shell script in `space` and returns its standard output. Panics if a command fails.
#[track_caller]
pub fn shell(space: &Namespaces, script: &str) -> String {
    let outcome = Outcome::in_space(space, Command::new("sh").args(["-ec", script]));
    outcome.into_result().expect(script)
}

/// Runs `work` on a thread in `space`, for example to open a socket there. Panics if it fails.
#[track_caller]
pub fn enter<T: Send, E: Debug + Send>(
    space: &Namespaces,
    work: impl FnOnce() -> Result<T, E> + Send,
) -> T {
    let result = space.run(work).expect("enter the namespace");
    result.expect("the operation in the namespace")
}

/// Asserts that `text` contains each of `parts`.
#[track_caller]
pub fn assert_contains(text: impl Display, parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Asserts that `text` contains none of `parts`.
#[track_caller]
pub fn assert_lacks(text: impl Display, parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(!text.contains(part), "unexpected {part:?} in:\n{text}");
    }
}
