//! Lists of names in messages.

use hepto_diagnostic::{Text, text};

const MAX_NAMES: usize = 6;

/// Joins the first names, and counts the others.
pub fn abbreviate(names: &[&str]) -> Text {
    if names.len() <= MAX_NAMES {
        return Text::verbatim(names.join(", "));
    }
    let count = names.len() - MAX_NAMES;
    text!(group_names, names = names[..MAX_NAMES].join(", "), count)
}
