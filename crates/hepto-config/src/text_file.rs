//! Decodes hand-edited text files: configs, keys, inventories and age identities.
//!
//! An editor may add a byte order mark (BOM) or save as UTF-16, a keyboard may produce no-break
//! spaces, a comment may contain accents in an 8-bit encoding, and a word processor may insert
//! typographic quotes. None of these changes a file's meaning, and all must yield the same key,
//! because a different key means a different cluster.

use zeroize::Zeroizing;

/// A line is in an unknown encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text")]
pub struct EncodingError {
    /// The 1-based line number.
    pub line: usize,
}

/// Decodes UTF-8 or UTF-16, with or without a BOM. Outside quotes, no-break spaces become spaces,
/// zero-width characters are removed and typographic quotes become ASCII quotes.
///
/// # Errors
/// A line has text in another encoding outside its comment, so the intended characters are unknown.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, EncodingError> {
    let text = match bytes {
        // A power loss during a write can leave a file of zeros.
        _ if bytes.iter().all(|byte| *byte == 0) => Zeroizing::default(),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Without a BOM: these files start with an ASCII character, and text never contains NUL.
        [1..=u8::MAX, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=u8::MAX, ..] => utf16(bytes, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest)?,
        _ => utf8(bytes)?,
    };
    Ok(
        match text.contains(|c| invisible_replacement(c).is_some() || is_typographic_quote(c)) {
            true => normalize(&text),
            false => text,
        },
    )
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Zeroizing<String>, EncodingError> {
    // Preallocate, here and below: reallocation would leave copies of a key in freed memory.
    let mut text = Zeroizing::new(String::with_capacity(bytes.len() / 2 * 3));
    let (pairs, odd) = bytes.as_chunks::<2>();
    let line = |text: &str| text.matches('\n').count() + 1;
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(EncodingError { line: line(&text) }),
        }
    }
    match odd {
        [] => Ok(text),
        _ => Err(EncodingError { line: line(&text) }),
    }
}

fn utf8(bytes: &[u8]) -> Result<Zeroizing<String>, EncodingError> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Ok(Zeroizing::new(text.to_owned()));
    }
    let mut text = Zeroizing::new(String::with_capacity(bytes.len() * 3));
    for (index, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if let Ok(line) = std::str::from_utf8(line) {
            text.push_str(line);
            continue;
        }
        let (content, comment) = line.split_at(comment_start(line));
        let content =
            std::str::from_utf8(content).map_err(|_| EncodingError { line: index + 1 })?;
        text.push_str(content);
        text.extend(comment.iter().map(|byte| latin1(*byte)));
    }
    Ok(text)
}

/// Decodes an ISO 8859-1 byte. Its control characters, which are letters in Windows-1252, are
/// replaced because they are unsafe for a terminal.
fn latin1(byte: u8) -> char {
    match byte {
        0x80..=0x9f => char::REPLACEMENT_CHARACTER,
        _ => char::from(byte),
    }
}

/// Returns the start of a line's comment, or the line's length. All formats use `#`; inventories
/// also allow `;` at the start of a line.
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

/// Returns the replacement for a no-break space or a zero-width character.
fn invisible_replacement(character: char) -> Option<&'static str> {
    match character {
        // No-break, figure and narrow no-break space.
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some(" "),
        // Zero-width space, word joiner, and a BOM in the middle of concatenated files.
        '\u{200b}' | '\u{2060}' | '\u{feff}' => Some(""),
        _ => None,
    }
}

/// Whether this is a typographic double quote, as inserted by word processors and chat apps.
fn is_typographic_quote(character: char) -> bool {
    "\u{201c}\u{201d}\u{201e}\u{201f}\u{ab}\u{bb}".contains(character)
}

fn normalize(text: &str) -> Zeroizing<String> {
    let mut normalized = Zeroizing::new(String::with_capacity(text.len()));
    let mut quote = None;
    for character in text.chars() {
        let typographic = is_typographic_quote(character);
        let (next, plain) = match quote {
            _ if character == '\n' => (None, None),
            // Any typographic quote closes a string that one of them opened.
            Some(open) if character == open || typographic && is_typographic_quote(open) => {
                (None, typographic.then_some("\""))
            }
            Some(_) => (quote, None),
            None if typographic => (Some(character), Some("\"")),
            None if matches!(character, '\'' | '"') => (Some(character), None),
            None => (None, invisible_replacement(character)),
        };
        quote = next;
        match plain {
            Some(plain) => normalized.push_str(plain),
            None => normalized.push(character),
        }
    }
    normalized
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
    fn all_encodings_decode_to_the_same_text() {
        let with_bom = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            with_bom.as_bytes().to_vec(),
            utf16(&with_bom, u16::to_le_bytes),
            utf16(&with_bom, u16::to_be_bytes),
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
    fn value_in_unknown_encoding_is_rejected() {
        for (text, line) in [
            ("a = 1\nname = \"é\"\n", 2),
            ("storage = '/srv/# é'\n", 1),
            ("a=b#é\n", 1),
            ("é\n", 1),
        ] {
            assert_eq!(
                decode(&latin1(text)).err(),
                Some(EncodingError { line }),
                "{text}"
            );
        }
        let half = [utf16("a\nb", u16::to_le_bytes), vec![0]].concat();
        assert_eq!(decode(&half).err(), Some(EncodingError { line: 2 }));
        assert_eq!(
            decode(b"\xff\xfe\x00\xd8").err(),
            Some(EncodingError { line: 1 })
        );
    }

    #[test]
    fn windows_1252_letter_is_replaced() {
        let decoded = decode(b"; n\x9cud\nx\n").expect("a comment");
        assert_eq!(decoded.as_str(), "; n\u{fffd}ud\nx\n");
    }

    #[test]
    fn invisible_characters_are_normalized_outside_quotes() {
        let text = "mtu\u{a0}=\u{202f}1400\u{200b}\nname = \"a\u{a0}b\"\u{a0}# it's\u{a0}so\n\u{feff}x\u{a0}y\n";
        let decoded = decode(text.as_bytes()).expect("text");
        assert_eq!(
            decoded.as_str(),
            "mtu = 1400\nname = \"a\u{a0}b\" # it's\u{a0}so\nx y\n"
        );
    }

    #[test]
    fn typographic_quotes_are_normalized() {
        let text =
            "name = “mars”\ndns = [«a b», ”b”] # “so”\nargs = \"say “x”\"\nanchors = [„a“]\n";
        let decoded = decode(text.as_bytes()).expect("text");
        assert_eq!(
            decoded.as_str(),
            "name = \"mars\"\ndns = [\"a b\", \"b\"] # \"so\"\nargs = \"say “x”\"\nanchors = [\"a\"]\n"
        );
    }

    #[test]
    fn zeroed_file_is_empty() {
        assert_eq!(decode(&[0; 33]).expect("text").as_str(), "");
    }

    proptest::proptest! {
        #[test]
        fn decode_never_panics(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..80)) {
            if let Ok(text) = std::str::from_utf8(&bytes)
                && !text.contains(|c| c == '\0' || invisible_replacement(c).is_some() || is_typographic_quote(c))
            {
                let decoded = decode(&bytes).expect("UTF-8");
                proptest::prop_assert_eq!(decoded.as_str(), text);
            }
            let _ = decode(&bytes);
        }
    }
}
