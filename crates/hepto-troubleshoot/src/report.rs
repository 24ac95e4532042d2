//! `hepto-node diagnose`: a plain-text report for support requests, with secrets removed.
//!
//! Each section is collected independently, so a stopped or hung node, or a missing tool, affects
//! only its own section. `redact` processes the complete text at the end, so no source has to be
//! trusted to omit secrets. `hepto-node logs` uses the same redaction, line by line.

mod gather;
mod log_lines;
mod log_source;
mod redact;

use std::fmt::Write as _;

use hepto_config::NodeInfo;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_diagnostic::Diagnostic;

use self::redact::{SecretLocations, Secrets};

pub use log_lines::Lines;
pub use log_source::read_log;

/// Longer sections are truncated at the start, because the end is the most recent part.
const MAX_SECTION_BYTES: usize = 64 << 10;

/// A titled part of the report.
struct Section {
    title: String,
    text: String,
}

impl Section {
    fn new(title: impl Into<String>, text: impl Into<String>) -> Section {
        Section {
            title: title.into(),
            text: text.into(),
        }
    }
}

/// Builds the redacted report for the target node.
///
/// # Errors
/// Fails if the arguments do not identify a node.
pub fn report(target: &Target) -> Result<String, Diagnostic> {
    let node = node_selection::resolve(target)?;
    let config = match &target.config {
        Some(config) => Some(config.clone()),
        None => RunRecord::read(&node.path).map(|record| record.config),
    };
    let info = config
        .as_deref()
        .and_then(|config| NodeInfo::read(config).ok());
    let mut sections = vec![
        gather::program(),
        gather::control(&node),
        gather::config(config.as_deref()),
    ];
    sections.extend(gather::network(&node));
    sections.extend(gather::logs(&node, config.as_deref(), info.as_ref()));
    Ok(Secrets::of(&SecretLocations::of(&node, config.as_deref()))
        .redact(&render(&node, &sections)))
}

fn render(node: &RunDirectory, sections: &[Section]) -> String {
    let mut out = format!("hepto-node diagnose: {}\n", node.name());
    for section in sections {
        let text = section.text.trim_end();
        let text = tail(text);
        let _ = write!(
            out,
            "\n== {}\n{}\n",
            section.title,
            if text.is_empty() { "(nothing)" } else { text }
        );
    }
    out
}

/// Returns the last complete lines that fit in a section.
fn tail(text: &str) -> &str {
    if text.len() <= MAX_SECTION_BYTES {
        return text;
    }
    let kept = &text[text.ceil_char_boundary(text.len() - MAX_SECTION_BYTES)..];
    kept.split_once('\n').map_or(kept, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_section_is_truncated_at_a_line_boundary() {
        let text = "é first line\n".repeat(10_000) + "the news";
        let kept = tail(&text);
        assert!(kept.len() <= MAX_SECTION_BYTES && kept.ends_with("the news"));
        assert!(kept.starts_with("é first line\n"));
        assert_eq!(tail("short"), "short");
    }
}
