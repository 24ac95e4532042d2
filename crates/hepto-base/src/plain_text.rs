//! Text from other nodes and from pods, made safe for one line of a terminal or a message.

/// Replaces tabs and line breaks with spaces, and other control characters with U+FFFD. That
/// includes the controls of bidirectional text, which could reorder the rest of the line.
pub fn plain_text(text: &str) -> String {
    let replace = |character: char| match u32::from(character) {
        0x09 | 0x0a | 0x0d | 0x2028 | 0x2029 => ' ',
        0x61c | 0x200e | 0x200f | 0x202a..=0x202e | 0x2066..=0x2069 => char::REPLACEMENT_CHARACTER,
        _ if character.is_control() => char::REPLACEMENT_CHARACTER,
        _ => character,
    };
    text.chars().map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_change() {
        assert_eq!(plain_text("été <b> `x` \\n"), "été <b> `x` \\n");
        assert_eq!(
            plain_text("a\r\nb\x1b[2J\u{9b}\u{202e}"),
            "a  b\u{fffd}[2J\u{fffd}\u{fffd}"
        );
    }
}
