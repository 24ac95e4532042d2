//! The guides' Markdown sources and a parser for their code blocks.

use std::fs;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");

pub const README: Page = Page("../README.md");
pub const INSTALL: Page = Page("start/install.md");
pub const TRUST: Page = Page("host/trust.md");
pub const JOIN: Page = Page("host/join.md");
pub const LIMITS: Page = Page("host/limits.md");
pub const NETWORK: Page = Page("host/network.md");
pub const LEAVE: Page = Page("host/leave.md");
pub const ACCESS: Page = Page("cluster/access.md");
pub const MASTERS: Page = Page("cluster/masters.md");
pub const MONITORING: Page = Page("cluster/monitoring.md");
pub const UPGRADE: Page = Page("cluster/upgrade.md");
pub const MAINTENANCE: Page = Page("cluster/maintenance.md");
pub const MANUAL_SETUP: Page = Page("cluster/manual-setup.md");
pub const FROM_PODMAN: Page = Page("cluster/from-podman.md");
pub const COMPROMISE: Page = Page("recover/compromise.md");
pub const SYSTEMD: Page = Page("reference/systemd.md");

/// A page's path below `docs/`. It is read at run time, so that an edit rebuilds nothing.
#[derive(Clone, Copy)]
pub struct Page(&'static str);

impl Page {
    /// Returns the page's Markdown.
    pub fn text(self) -> String {
        fs::read_to_string(format!("{DOCS}/{}", self.0)).expect(self.0)
    }

    /// Returns the [`blocks`] between `heading` and the next heading.
    pub fn section<const N: usize>(self, heading: &str) -> [String; N] {
        let text = self.text();
        let (_, rest) = text.split_once(&format!("## {heading}\n")).expect(heading);
        let end = rest.find("\n##").unwrap_or(rest.len());
        blocks(&rest[..end])
    }
}

/// Returns the contents of a page's code blocks.
///
/// # Panics
/// If the page does not have exactly `N` blocks, so that a new block requires a new test step.
pub fn blocks<const N: usize>(page: &str) -> [String; N] {
    let mut all = Vec::new();
    let mut block = None::<String>;
    for line in page.lines() {
        match (&mut block, line.starts_with("```")) {
            (None, true) => block = Some(String::new()),
            (Some(_), true) => all.extend(block.take()),
            (Some(text), false) => {
                text.push_str(line);
                text.push('\n');
            }
            (None, false) => {}
        }
    }
    all.try_into().unwrap_or_else(|all: Vec<_>| {
        panic!(
            "found {} code blocks, but the test expects {N} in:\n{page}",
            all.len()
        )
    })
}
