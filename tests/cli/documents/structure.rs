//! The manual stays short, both languages have the same guides, and the sidebars list every page.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::links::links;
use super::markdown::Page;
use super::{check_files, files, read, root};

const GUIDE_DIRECTORIES: [&str; 6] = ["start", "host", "cluster", "apps", "backups", "recover"];
const MAX_WORDS_PER_GUIDE: usize = 1_700;
const MAX_WORDS_IN_ALL_GUIDES: usize = 26_000;
const MAX_WORDS_IN_INDEX: usize = 500;

/// The English guides.
fn guides() -> Vec<PathBuf> {
    let docs = root().join("docs");
    GUIDE_DIRECTORIES
        .iter()
        .flat_map(|directory| files(&docs.join(directory), "md"))
        .collect()
}

fn word_count(page: &Path) -> usize {
    read(page).split_whitespace().count()
}

/// Returns the lines of a page's code blocks, without trailing comments.
fn code_lines(page: &Path) -> Vec<String> {
    let blocks = Page::parse(&read(page)).blocks;
    blocks
        .iter()
        .flat_map(|block| block.code.lines())
        .map(|line| line.split_once(" # ").map_or(line, |(code, _)| code))
        .map(|code| code.trim_end().to_owned())
        .collect()
}

/// To make room, remove a topic or a repetition. Do not compress sentences.
#[test]
fn guides_and_index_stay_within_their_word_budgets() {
    let mut total = 0;
    for guide in guides() {
        let words = word_count(&guide);
        assert!(words <= MAX_WORDS_PER_GUIDE, "{}: {words}", guide.display());
        total += words;
    }
    assert!(total <= MAX_WORDS_IN_ALL_GUIDES, "all guides: {total}");
    let index = word_count(&root().join("docs/README.md"));
    assert!(index <= MAX_WORDS_IN_INDEX, "the index: {index}");
}

#[test]
fn every_guide_has_a_translation_with_the_same_code_blocks() {
    let docs = root().join("docs");
    for guide in guides() {
        let name = guide.strip_prefix(&docs).expect("a page of the manual");
        let french = docs.join("fr").join(name);
        assert!(french.exists(), "{} is missing", french.display());
        assert_eq!(
            code_lines(&french),
            code_lines(&guide),
            "{}",
            name.display()
        );
    }
}

#[test]
fn guides_have_no_untested_marks() {
    check_files(guides(), |guide| {
        read(guide)
            .to_lowercase()
            .replace("untested.md", "")
            .lines()
            .filter(|line| line.contains("untested"))
            .map(|line| format!("list this in docs/reference/untested.md instead: {line}"))
            .collect()
    });
}

/// mdBook omits a page that its `SUMMARY.md` does not list.
#[test]
fn sidebars_list_every_page() {
    let docs = root().join("docs");
    let mut listed = BTreeSet::new();
    for book in [docs.clone(), docs.join("fr")] {
        let summary = book.join("SUMMARY.md");
        listed.extend(links(&read(&summary)).iter().map(|link| book.join(link)));
        listed.insert(summary);
    }
    let redirects = docs.join("guide");
    let mut missing = files(&docs, "md");
    missing.retain(|page| !listed.contains(page) && !page.starts_with(&redirects));
    assert!(missing.is_empty(), "SUMMARY.md lacks {missing:?}");
}
