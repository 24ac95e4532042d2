//! Relative links and their anchors resolve, in Markdown and wherever the program or its packages
//! refer to the manual.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::markdown::{Page, attributes};
use super::{check_files, files, read, root};

/// The targets of inline links and images, reference definitions, and HTML links, in that order.
pub fn links(markdown: &str) -> Vec<String> {
    let page = Page::parse(markdown);
    let prose = page.prose();
    let inline = prose.split("](").skip(1);
    let inline = inline.filter_map(|rest| rest.split([')', ' ']).next());
    let definitions = page.text.lines().filter_map(|line| {
        let (label, target) = line.strip_prefix('[')?.split_once("]: ")?;
        if label.starts_with('^') || label.contains(']') {
            return None;
        }
        target.split(' ').next()
    });
    inline
        .chain(definitions)
        .chain(attributes(&prose, "href"))
        .chain(attributes(&prose, "src"))
        .map(str::to_owned)
        .collect()
}

/// The explicit anchors of a page, and those that GitHub and GitLab derive from its headings.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let page = Page::parse(markdown);
    let mut anchors = BTreeSet::new();
    for heading in page.text.lines().filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let slug = title.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        let slug = slug.replace(' ', "-");
        // A repeated heading gets the suffix -1, -2 and so on.
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    let prose = page.prose();
    anchors.extend(attributes(&prose, "id").into_iter().map(str::to_owned));
    anchors
}

fn exists(target: &Path, anchor: &str) -> bool {
    target.exists() && (anchor.is_empty() || anchors(&read(target)).contains(anchor))
}

fn split_anchor(link: &str) -> (&str, &str) {
    link.split_once('#').unwrap_or((link, ""))
}

fn broken_links(file: &Path) -> Vec<String> {
    let directory = file.parent().expect("a directory");
    let mut links = links(&read(file));
    links.retain(|link| match split_anchor(link) {
        _ if link.contains("://") || link.starts_with("mailto:") => false,
        ("", anchor) => !exists(file, anchor),
        (path, anchor) => !exists(&directory.join(path), anchor),
    });
    links
}

/// The paths of manual pages in any text, relative to the repository and with their anchors.
fn manual_references(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| !c.is_alphanumeric() && !"/.-_#".contains(c);
    let words = text
        .lines()
        .filter(|line| line.contains("docs/"))
        .flat_map(move |line| line.split(is_separator));
    words
        .filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')))
        .filter(|reference| split_anchor(reference).0.ends_with(".md"))
}

fn broken_references(text: &str) -> Vec<String> {
    let broken = manual_references(text).filter(|reference| {
        let (path, anchor) = split_anchor(reference);
        !exists(&root().join(path), anchor)
    });
    broken.map(str::to_owned).collect()
}

#[test]
fn markdown_links_and_anchors_resolve() {
    check_files(files(&root(), "md"), broken_links);
}

/// Covers messages, help texts, the status page, alert rules, units and comments.
#[test]
fn references_from_code_to_the_manual_resolve() {
    let mut sources = Vec::new();
    for directory in ["crates", "dist", "scripts", "bench", "examples"] {
        for extension in "rs toml html js json yaml yml service sh py".split(' ') {
            sources.extend(files(&root().join(directory), extension));
        }
    }
    sources.retain(|file| read(file).contains("docs/"));
    let counts = sources
        .iter()
        .map(|file| manual_references(&read(file)).count());
    assert!(counts.sum::<usize>() > 5, "no references were found");
    check_files(sources, |file| broken_references(&read(file)));
}

/// The messages, alert rules and examples of deployed builds name these pages.
#[test]
fn paths_printed_by_released_builds_resolve() {
    let printed = "docs/guide/administer.md docs/guide/first-website.md \
        docs/guide/move-the-master.md docs/guide/postgresql.md docs/guide/several-masters.md \
        docs/guide/stolen.md docs/reference/messages.md docs/reference/metrics.md";
    assert_eq!(broken_references(printed), Vec::<String>::new());
}

#[test]
fn broken_links_are_detected() {
    let directory = tempfile::tempdir().expect("a directory");
    let other = "# Étape `1`: go!\n## Twice\n## Twice\n<a id=\"set\"></a>\n```\n# comment\n```\n";
    fs::write(directory.path().join("other.md"), other).expect("a file");
    let page = directory.path().join("page.md");
    let text = "# Top\n\
        [a](#top) [`b`](other.md#étape-1-go) [c](other.md#twice-1) [d](other.md#set) `[e](code.md)`\n\
        [f](missing.md) [g](#bottom) [h](other.md#twice-2) [i](other.md#comment)\n\
        [j]: reference.md\n\
        <img src=\"missing.svg\">\n";
    fs::write(&page, text).expect("a file");
    assert_eq!(
        broken_links(&page).join(" "),
        "missing.md #bottom other.md#twice-2 other.md#comment reference.md missing.svg"
    );
}

#[test]
fn broken_references_are_detected() {
    let text = "see docs/reference/commands.md#exit-codes, docs/missing.md. \
        https://example.org/tree/docs/reference/commands.md#missing";
    assert_eq!(
        broken_references(text),
        ["docs/missing.md", "docs/reference/commands.md#missing"]
    );
}
