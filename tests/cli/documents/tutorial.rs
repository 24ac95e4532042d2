//! The tutorials stay short. `make test-ingress` runs them with a real k3s.

use super::commands::{invalid_commands, simple_commands};
use super::markdown::Page;
use super::{read, root};

const PAGES: [&str; 2] = ["first-website.md", "add-two-homes.md"];
/// For each page, including its checks.
const MAX_COMMANDS: usize = 16;
/// Where the packages install the files that `scripts/book.py` lists.
const DATA_DIR: &str = "/usr/share/hepto-node/";

fn page(name: &str) -> String {
    read(&root().join("docs/start").join(name))
}

/// Returns the commands in all code blocks but the sample output. Each part of a pipeline or list
/// counts as one.
fn commands(markdown: &str) -> Vec<Vec<String>> {
    let mut blocks = Page::parse(markdown).blocks;
    blocks.retain(|block| block.language != "text");
    let commands = blocks.iter().flat_map(|block| simple_commands(&block.code));
    commands.filter(|words| !words.is_empty()).collect()
}

#[test]
fn tutorials_have_few_commands_and_each_parses() {
    for page in PAGES.map(page) {
        let commands = commands(&page);
        let count = commands.len();
        assert!((1..=MAX_COMMANDS).contains(&count), "{count}: {commands:?}");
        for words in commands {
            // This also rejects an editor, and a block with the contents of a file.
            assert!(["hepto-node", "mkdir"].contains(&&*words[0]), "{words:?}");
        }
        assert_eq!(invalid_commands(&page), Vec::<String>::new());
    }
}

#[test]
fn tutorial_applies_an_example_that_the_packages_ship() {
    let words = commands(&page(PAGES[0])).concat();
    let example = words.iter().find_map(|word| word.strip_prefix(DATA_DIR));
    let example = example.expect("the tutorial uses an installed file");
    assert!(root().join(example).is_file(), "{example}");
    let (directory, _) = example.split_once('/').expect("a directory");
    let script = read(&root().join("scripts/book.py"));
    assert!(script.contains(&format!("\"{directory}\"")), "{directory}");
    // Minimal images skip /usr/share/doc, and whatever an rpm marks as documentation.
    let manifest = read(&root().join("crates/hepto-node/Cargo.toml"));
    let assets = manifest.lines().filter(|line| line.contains("/pages/**/*"));
    let is_data = |line: &&str| line.contains(&DATA_DIR[1..]) && !line.contains("doc = true");
    assert_eq!(assets.filter(is_data).count(), 2, "the deb and the rpm");
}

#[test]
fn chained_commands_count_separately() {
    let markdown = "```\na | b && c \\\n  --option\n\nd; e  # comment\n```\n";
    assert_eq!(commands(markdown).len(), 5);
}
