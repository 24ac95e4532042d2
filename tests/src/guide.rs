//! Reads commands from the guides, so that tests run what a reader would type.
//!
//! A section is named as in a link from `docs/`: `backups/restore.md#undo-a-failed-upgrade`. It ends
//! at the next heading of any level. Pages are read at run time, so an edit needs no rebuild.

use std::fs;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

/// Returns a section's code blocks, except sample output. A block in another language than the
/// shell's starts with a line that names it.
///
/// # Panics
/// If the section does not exist, or has no such block.
#[must_use]
pub fn all_blocks(section: &str) -> Vec<String> {
    let blocks = Section::read(section).blocks;
    assert!(!blocks.is_empty(), "{section} has no code block");
    blocks
}

/// Like [`all_blocks`], for a section with `N` blocks.
///
/// # Panics
/// If it has another number, so that a new block requires a new test step.
#[must_use]
pub fn blocks<const N: usize>(section: &str) -> [String; N] {
    all_blocks(section)
        .try_into()
        .unwrap_or_else(|found: Vec<String>| panic!("{section}: expected {N} blocks: {found:?}"))
}

/// Returns the only code block of a section.
#[must_use]
pub fn block(section: &str) -> String {
    let [only] = blocks(section);
    only
}

/// Returns the first line of a section's code blocks that contains `marker`.
///
/// # Panics
/// If there is none.
#[must_use]
pub fn command(section: &str, marker: &str) -> String {
    let code = all_blocks(section).join("\n");
    let line = code.lines().find(|line| line.contains(marker));
    line.unwrap_or_else(|| panic!("{section} has no command with {marker:?}"))
        .to_owned()
}

/// Returns the first inline code of a section's prose and tables that contains `marker`.
///
/// # Panics
/// If there is none.
#[must_use]
pub fn inline(section: &str, marker: &str) -> String {
    Section::read(section)
        .prose
        .iter()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .find(|code| code.contains(marker))
        .unwrap_or_else(|| panic!("{section} has no inline code with {marker:?}"))
        .to_owned()
}

#[derive(Default)]
struct Section {
    blocks: Vec<String>,
    /// The lines outside code blocks.
    prose: Vec<String>,
}

impl Section {
    fn read(link: &str) -> Section {
        let (page, anchor) = link.split_once('#').expect("PAGE#ANCHOR");
        let text = fs::read_to_string(format!("{DOCS}/{page}"))
            .unwrap_or_else(|error| panic!("{page}: {error}"));
        let mut section = Section::default();
        let mut is_selected = false;
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if line.starts_with('#') {
                is_selected = anchor_of(line) == anchor;
            } else if let Some(language) = line.strip_prefix("```") {
                let body: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
                if is_selected && language != "text" {
                    let block = format!("{language}\n{}", body.join("\n"));
                    section.blocks.push(block.trim().to_owned());
                }
            } else if is_selected {
                section.prose.push(line.to_owned());
            }
        }
        section
    }
}

fn anchor_of(heading: &str) -> String {
    let mut title = heading.trim_start_matches('#').trim().to_lowercase();
    title.retain(|character| character.is_alphanumeric() || " -".contains(character));
    title.replace(' ', "-")
}
