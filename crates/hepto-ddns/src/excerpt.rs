//! Turns the body of a provider's response into one short line for `status` and the log.

use hepto_base::plain_text;
use serde_json::Value;

use crate::redaction::{MASK, Redactor};

/// Enough for two sentences.
const MAX_EXCERPT_CHARS: usize = 200;
const REDACTED: &str = "[redacted]";

/// Returns the messages in `body`, without markup and secrets. It is empty if there are none.
pub(crate) fn excerpt(body: &str, redactor: &Redactor) -> String {
    let body = body.trim_start_matches('\u{feff}').trim();
    let mut messages = match serde_json::from_str::<Value>(body) {
        Ok(json) if !json.is_number() => json_messages(&json),
        _ if body.starts_with("- ") => yaml_messages(body),
        _ => vec![body.to_owned()],
    };
    messages.dedup();
    let mut text = redactor.mask(&messages.join("; "));
    if body.starts_with('<') {
        text = strip_markup(&text);
    }
    let words = text.split_whitespace();
    let mut words: Vec<&str> = words
        .map(|word| if word.contains(MASK) { REDACTED } else { word })
        .collect();
    words.dedup_by(|word, previous| *word == REDACTED && *previous == REDACTED);
    let mut line = plain_text(&words.join(" "));
    if let Some((end, _)) = line.char_indices().nth(MAX_EXCERPT_CHARS) {
        line.replace_range(end.., "…");
    }
    line
}

/// The strings in a JSON value.
fn json_messages(json: &Value) -> Vec<String> {
    match json {
        Value::String(text) if !text.is_empty() => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(json_messages).collect(),
        Value::Object(fields) => fields.values().flat_map(json_messages).collect(),
        _ => Vec::new(),
    }
}

/// deSEC sends validation errors as a YAML list with one item for each record, which is `{}` if
/// that record is valid (`PlainTextRenderer` in desec-io/desec-stack).
fn yaml_messages(body: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for line in body.lines().map(str::trim) {
        match (line.strip_prefix("- "), items.last_mut()) {
            (None, Some(item)) => item.extend([" ", line]),
            (start, _) => items.push(start.unwrap_or(line).to_owned()),
        }
    }
    items.retain(|item| item != "{}" && !item.ends_with(':'));
    let unquote = |item: &String| item.trim_matches('\'').replace("''", "'");
    items.iter().map(unquote).collect()
}

/// The text of an HTML or XML document, without styles and scripts.
fn strip_markup(document: &str) -> String {
    let mut texts = Vec::new();
    for (tag, text) in document.split('<').filter_map(|part| part.split_once('>')) {
        let tag = tag.to_ascii_lowercase();
        if !tag.starts_with("style") && !tag.starts_with("script") {
            texts.push(text);
        }
    }
    texts.join(" ")
}

#[cfg(test)]
mod tests;
