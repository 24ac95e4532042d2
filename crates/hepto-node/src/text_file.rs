//! Text files that people write, read as their editors leave them: configs, keys, inventories, age identities.
//!
//! An editor may put a byte order mark before the text, or save it in UTF-16; a keyboard may type no-break spaces; an
//! accent in a comment may be in an older encoding; a word processor may have turned the quotes. None of that changes what a file says, and the same key must come
//! out of all of them: another key would be another cluster.

use zeroize::Zeroizing;

/// Behind the last line that could be read comes one in an encoding that the file does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text")]
pub struct NotText {
    /// Counted from 1.
    pub line: usize,
}

impl NotText {
    /// What mends it.
    pub const FIX: &str =
        "save the file again as UTF-8: editors ask for the encoding under \"Save as\"";
}

/// The text of a file: UTF-8 or UTF-16, with or without a mark. Outside quotes a no-break space is a space, what
/// nobody sees is nothing, and typographic quotes are quotes.
///
/// # Errors
/// When a line is in another encoding, unless only its comment is: nobody can tell which letters were meant.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let text = match bytes {
        // What a power cut leaves of a file that was being written.
        _ if bytes.iter().all(|byte| *byte == 0) => Zeroizing::default(),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Without a mark: all that is written here begins with a letter of ASCII, and no text has a zero.
        [1..=u8::MAX, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=u8::MAX, ..] => utf16(bytes, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest)?,
        _ => utf8(bytes)?,
    };
    Ok(
        match text.contains(|c| blank(c).is_some() || is_turned_quote(c)) {
            true => cleaned(&text),
            false => text,
        },
    )
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Zeroizing<String>, NotText> {
    // Never grown: growing would leave copies of a key behind in freed memory. Here and below.
    let mut text = Zeroizing::new(String::with_capacity(bytes.len() / 2 * 3));
    let (pairs, odd) = bytes.as_chunks::<2>();
    let line = |text: &str| text.matches('\n').count() + 1;
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(NotText { line: line(&text) }),
        }
    }
    match odd {
        [] => Ok(text),
        _ => Err(NotText { line: line(&text) }),
    }
}

fn utf8(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Ok(Zeroizing::new(text.to_owned()));
    }
    let mut text = Zeroizing::new(String::with_capacity(bytes.len() * 3));
    for (index, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if let Ok(line) = std::str::from_utf8(line) {
            text.push_str(line);
            continue;
        }
        let (said, comment) = line.split_at(comment_start(line));
        let said = std::str::from_utf8(said).map_err(|_| NotText { line: index + 1 })?;
        text.push_str(said);
        text.extend(comment.iter().map(|byte| latin1(*byte)));
    }
    Ok(text)
}

/// The letter of ISO 8859-1, which has control characters where Windows has more letters: those are not for a terminal.
fn latin1(byte: u8) -> char {
    match byte {
        0x80..=0x9f => char::REPLACEMENT_CHARACTER,
        _ => char::from(byte),
    }
}

/// Where the comment of a line begins, or its end: all files of ours have `#`, and inventories `;` as a line's first.
fn comment_start(line: &[u8]) -> usize {
    let first = line.iter().position(|byte| !byte.is_ascii_whitespace());
    if let Some(first) = first.filter(|first| line[*first] == b';') {
        return first;
    }
    let mut quote = None;
    for (at, byte) in line.iter().enumerate() {
        match (quote, byte) {
            (Some(open), _) if byte == open => quote = None,
            (Some(_), _) => {}
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, b'#') if at == 0 || line[at - 1].is_ascii_whitespace() => return at,
            (None, _) => {}
        }
    }
    line.len()
}

/// What a character is that looks like a space, or like nothing, and is neither.
fn blank(character: char) -> Option<&'static str> {
    match character {
        // No-break, figure and narrow no-break space.
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some(" "),
        // Zero-width space, word joiner, and a mark within the text, where two files were put together.
        '\u{200b}' | '\u{2060}' | '\u{feff}' => Some(""),
        _ => None,
    }
}

/// Whether it is a double quote as word processors and messengers write it.
fn is_turned_quote(character: char) -> bool {
    "\u{201c}\u{201d}\u{201e}\u{201f}\u{ab}\u{bb}".contains(character)
}

fn cleaned(text: &str) -> Zeroizing<String> {
    let mut clean = Zeroizing::new(String::with_capacity(text.len()));
    let mut quote = None;
    for character in text.chars() {
        let turned = is_turned_quote(character);
        let (next, plain) = match quote {
            _ if character == '\n' => (None, None),
            // What was opened by a turned one is closed by any of them.
            Some(open) if character == open || turned && is_turned_quote(open) => {
                (None, turned.then_some("\""))
            }
            Some(_) => (quote, None),
            None if turned => (Some(character), Some("\"")),
            None if matches!(character, '\'' | '"') => (Some(character), None),
            None => (None, blank(character)),
        };
        quote = next;
        match plain {
            Some(plain) => clean.push_str(plain),
            None => clean.push(character),
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# clé\n[node]\nname = \"mars\" # à Noël\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn latin1(text: &str) -> Vec<u8> {
        text.chars()
            .map(|c| u8::try_from(c).expect("Latin-1"))
            .collect()
    }

    #[test]
    fn one_text_comes_out_of_every_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            latin1(TEXT),
            [b"\xef\xbb\xbf".to_vec(), latin1(TEXT)].concat(),
        ] {
            assert_eq!(
                decode(&bytes).as_deref().map(String::as_str),
                Ok(TEXT),
                "{bytes:?}"
            );
        }
        assert_eq!(decode(b"").expect("text").as_str(), "");
    }

    #[test]
    fn a_value_in_an_unknown_encoding_is_not_guessed() {
        for (text, line) in [
            ("a = 1\nname = \"é\"\n", 2),
            ("storage = '/srv/# é'\n", 1),
            ("a=b#é\n", 1),
            ("é\n", 1),
        ] {
            assert_eq!(
                decode(&latin1(text)).err(),
                Some(NotText { line }),
                "{text}"
            );
        }
        let half = [utf16("a\nb", u16::to_le_bytes), vec![0]].concat();
        assert_eq!(decode(&half).err(), Some(NotText { line: 2 }));
        assert_eq!(decode(b"\xff\xfe\x00\xd8").err(), Some(NotText { line: 1 }));
    }

    #[test]
    fn a_letter_of_windows_is_shown_as_unknown() {
        let decoded = decode(b"; n\x9cud\nx\n").expect("a comment");
        assert_eq!(decoded.as_str(), "; n\u{fffd}ud\nx\n");
    }

    #[test]
    fn blanks_that_nobody_sees_are_plain_outside_quotes() {
        let text = "mtu\u{a0}=\u{202f}1400\u{200b}\nname = \"a\u{a0}b\"\u{a0}# it's\u{a0}so\n\u{feff}x\u{a0}y\n";
        let decoded = decode(text.as_bytes()).expect("text");
        assert_eq!(
            decoded.as_str(),
            "mtu = 1400\nname = \"a\u{a0}b\" # it's\u{a0}so\nx y\n"
        );
    }

    #[test]
    fn quotes_of_a_word_processor_are_quotes() {
        let text =
            "name = “mars”\ndns = [«a b», ”b”] # “so”\nargs = \"say “x”\"\nanchors = [„a“]\n";
        let decoded = decode(text.as_bytes()).expect("text");
        assert_eq!(
            decoded.as_str(),
            "name = \"mars\"\ndns = [\"a b\", \"b\"] # \"so\"\nargs = \"say “x”\"\nanchors = [\"a\"]\n"
        );
    }

    #[test]
    fn what_a_power_cut_leaves_is_empty() {
        assert_eq!(decode(&[0; 33]).expect("text").as_str(), "");
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_do_harm(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..80)) {
            if let Ok(text) = std::str::from_utf8(&bytes)
                && !text.contains(|c| c == '\0' || blank(c).is_some() || is_turned_quote(c))
            {
                let decoded = decode(&bytes).expect("UTF-8");
                proptest::prop_assert_eq!(decoded.as_str(), text);
            }
            let _ = decode(&bytes);
        }
    }
}
