//! The text of a message.

use hepto_base::plain_text;
use hepto_diagnostic::{Text, text};

/// ntfy turns a body of 4096 bytes into an attachment.
const MAX_BODY_BYTES: usize = 3800;
const MAX_TITLE_BYTES: usize = 120;
pub const MAX_LINE_BYTES: usize = 1000;

/// Plain text without mentions. Its only control characters are the body's line breaks.
#[derive(Debug, Clone, Default)]
pub struct Message {
    /// The cluster's name and the first sentence.
    pub title: String,
    /// One paragraph per alert.
    pub body: String,
}

impl Message {
    /// Joins paragraphs of untrusted lines, and counts those that do not fit.
    pub(crate) fn new(cluster: &str, paragraphs: &[Vec<String>], french: bool) -> Message {
        let mut body = String::new();
        for (index, lines) in paragraphs.iter().enumerate() {
            let lines = lines
                .iter()
                .map(|line| sanitize(line, MAX_LINE_BYTES) + "\n");
            let paragraph = lines.collect::<String>() + "\n";
            if body.len() + paragraph.len() > MAX_BODY_BYTES {
                body += &translate(
                    &text!(notify_more, count = paragraphs.len() - index),
                    french,
                );
                break;
            }
            body += &paragraph;
        }
        let sentence = body.lines().next().and_then(|line| line.split(". ").next());
        let title = format!("[{cluster}] {}", sentence.unwrap_or_default());
        let mut title = sanitize(&title, MAX_TITLE_BYTES);
        if paragraphs.len() > 1 {
            title += &format!(" (+{})", paragraphs.len() - 1);
        }
        Message {
            title,
            body: body.trim_end().into(),
        }
    }
}

pub fn translate(text: &Text, french: bool) -> String {
    match text.french() {
        Some(translation) if french => translation.text,
        _ => text.to_string(),
    }
}

/// Returns one line. An `@` within a word remains, as in `systemctl start hepto-node@mars`.
pub fn sanitize(text: &str, max_bytes: usize) -> String {
    let mut line = String::new();
    for character in plain_text(text).chars() {
        if line.len() >= max_bytes {
            return line + "…";
        }
        let is_in_word = line.ends_with(|last: char| last.is_ascii_alphanumeric());
        line.push(if character == '@' && !is_in_word {
            '＠'
        } else {
            character
        });
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_has_no_controls_or_mentions() {
        let line = "a\r\nBcc: b \x1b[2J @channel (@room) hepto-node@mars";
        let message = Message::new("c", &[vec![line.into()]], false);
        assert_eq!(
            message.body,
            "a  Bcc: b \u{fffd}[2J ＠channel (＠room) hepto-node@mars"
        );
        assert_eq!(message.title, format!("[c] {}", message.body));
    }

    #[test]
    fn long_message_is_truncated() {
        let message = Message::new("c", &vec![vec!["é".repeat(9000); 2]; 50], true);
        assert!(message.body.len() < 4096 && message.body.contains("Et 49 de plus"));
        assert!(message.title.ends_with("… (+49)"));
    }
}
