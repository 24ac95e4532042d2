//! File names in trees. A JSON string must be UTF-8, so restic stores Go's `strconv.Quote` of a name, without the outer quotes.

/// Each byte that has a short escape sequence, and the character after the backslash.
const SHORT_ESCAPES: [(u8, u8); 9] = [
    (0x07, b'a'),
    (0x08, b'b'),
    (b'\t', b't'),
    (b'\n', b'n'),
    (0x0b, b'v'),
    (0x0c, b'f'),
    (b'\r', b'r'),
    (b'"', b'"'),
    (b'\\', b'\\'),
];

/// Escapes quotes, backslashes, control characters and invalid UTF-8.
///
/// Go also escapes the other characters that its Unicode version cannot print. It reads both forms, and leaving them
/// unescaped keeps a tree's ID independent of Unicode tables.
pub fn escape_name(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            let code = u32::from(character);
            match SHORT_ESCAPES.iter().find(|pair| u32::from(pair.0) == code) {
                Some(&(_, letter)) => text.extend(['\\', letter.into()]),
                None if character.is_ascii_control() => text += &format!("\\x{code:02x}"),
                None if character.is_control() => text += &format!("\\u{code:04x}"),
                None => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            text += &format!("\\x{byte:02x}");
        }
    }
    text
}

/// Returns `None` for what Go's `strconv.Unquote` rejects, since restic could not read such a tree.
pub(super) fn unescape_name(text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(text.len());
    let mut input = text.bytes();
    while let Some(byte) = input.next() {
        match byte {
            b'"' | b'\n' => return None,
            b'\\' => unescape_sequence(&mut input, &mut name)?,
            _ => name.push(byte),
        }
    }
    Some(name)
}

/// Decodes what follows a backslash.
fn unescape_sequence(input: &mut impl Iterator<Item = u8>, name: &mut Vec<u8>) -> Option<()> {
    match input.next()? {
        b'x' => name.push(take_number(input, 2, 16)? as u8),
        first @ b'0'..=b'3' => name.push((first - b'0') * 64 + take_number(input, 2, 8)? as u8),
        letter @ (b'u' | b'U') => {
            let digits = if letter == b'u' { 4 } else { 8 };
            let character = char::from_u32(take_number(input, digits, 16)?)?;
            name.extend(character.encode_utf8(&mut [0; 4]).bytes());
        }
        letter => name.push(SHORT_ESCAPES.iter().find(|pair| pair.1 == letter)?.0),
    }
    Some(())
}

fn take_number(input: &mut impl Iterator<Item = u8>, digits: usize, radix: u32) -> Option<u32> {
    (0..digits).try_fold(0, |number, _| {
        Some(number * radix + char::from(input.next()?).to_digit(radix)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_in_go() {
        assert_eq!(
            escape_name(b"a'\"\\\x07\x08\t\n\x0b\x0c\r\x01\x7f\xc2\x85\xc3\xa9\xff\xe2\x82"),
            r#"a'\"\\\a\b\t\n\v\f\r\x01\x7f\u0085é\xff\xe2\x82"#
        );
        assert_eq!(
            unescape_name(r"\101\377\xFe\u00e9\U0001f600").unwrap(),
            [b"A\xff\xfe", "é\u{1f600}".as_bytes()].concat()
        );
    }

    #[test]
    fn invalid_escape_sequences_are_rejected() {
        for text in r#"\ \q \' \x1 \x+1 \xé \400 \18 \ud800 \Uffffffff ""#.split(' ') {
            assert_eq!(unescape_name(text), None, "{text}");
        }
        assert_eq!(unescape_name("\n"), None);
    }

    proptest::proptest! {
        #[test]
        fn any_name_survives_a_round_trip(name: Vec<u8>) {
            assert_eq!(unescape_name(&escape_name(&name)), Some(name));
        }
    }
}
