//! The code blocks of a tutorial, and the comparison of its sample output with real output.

use std::fs;

pub const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
pub const FIRST_WEBSITE: &str = "first-website.md";
pub const TWO_HOMES: &str = "add-two-homes.md";
/// Like the numbers before them, they differ between runs.
const UNITS: [&str; 9] = ["ms", "s", "min", "h", "d", "B", "KiB", "MiB", "GiB"];

pub struct Page {
    pub steps: Vec<Step>,
}

/// A block of commands.
pub struct Step {
    pub commands: String,
    /// The `text` block that follows it; empty if there is none.
    pub sample: String,
}

impl Page {
    pub fn read(name: &str) -> Page {
        let text = fs::read_to_string(format!("{REPOSITORY}/docs/start/{name}"));
        let text = text.expect("read the page");
        let mut steps = Vec::<Step>::new();
        for block in text.split("```").skip(1).step_by(2) {
            match block.strip_prefix("text") {
                Some(sample) => steps.last_mut().expect("a command").sample = sample.into(),
                None => steps.push(Step {
                    commands: block.trim().into(),
                    sample: String::new(),
                }),
            }
        }
        Page { steps }
    }

    /// Returns the first step that contains `marker`.
    pub fn find(&self, marker: &str) -> &Step {
        &self.steps[self.position(marker)]
    }

    /// Removes the first step that contains `marker`.
    pub fn remove(&mut self, marker: &str) -> Step {
        self.steps.remove(self.position(marker))
    }

    fn position(&self, marker: &str) -> usize {
        let position = self
            .steps
            .iter()
            .position(|step| step.commands.contains(marker));
        position.unwrap_or_else(|| panic!("no code block has {marker:?}"))
    }
}

impl Step {
    /// Returns whether the block starts with this command of hepto-node.
    pub fn is_command(&self, command: &str) -> bool {
        self.commands.starts_with(&format!("hepto-node {command}"))
    }

    /// Checks that the words of each sample line are in one line of `output`, in the same order.
    pub fn check_output(&self, output: &str) -> Result<(), String> {
        for expected in self.sample.lines() {
            let is_match = |line| {
                let mut words = stable_words(line);
                stable_words(expected).all(|expected| words.any(|word| word == expected))
            };
            if stable_words(expected).next().is_some() && !output.lines().any(is_match) {
                return Err(format!("{expected:?} is not in:\n{output}"));
            }
        }
        Ok(())
    }
}

/// Leaves out omissions, and numbers such as times, sizes and addresses. Keeps a count like `2/2`.
fn stable_words(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split_whitespace();
    let words = words.map(|word| word.trim_matches([',', ';', ':', '(', ')', '…']));
    words.filter(|word| {
        let is_count = matches!(word.as_bytes(), [_, b'/', _]);
        let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
        is_count || !(word.is_empty() || has_digit || UNITS.contains(word))
    })
}
