//! Removes the credentials from a provider's text, which may echo the request.
//!
//! A provider may escape what it echoes in any way, and may truncate it. So the text is unescaped
//! first, and then every word that shares a few consecutive characters with a secret is removed.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use percent_encoding::percent_decode_str;
use zeroize::Zeroizing;

use crate::settings::Settings;

/// Stands for each character of a secret in the result of [`Redactor::mask`].
pub(crate) const MASK: char = '\u{fffc}';
/// The shortest part of the token that is masked. Shorter ones occur in ordinary words.
const TOKEN_FRAGMENT_CHARS: usize = 4;
/// About as much of the token, in base64.
const BASE64_FRAGMENT_CHARS: usize = 6;
/// A part of `ddns.url` of this length may be a second secret. Shorter ones are words, like `update`.
const URL_FRAGMENT_CHARS: usize = 12;
/// An echo can be escaped several times, like a URL in JSON in HTML.
const MAX_UNESCAPE_ROUNDS: usize = 4;

/// The secrets of a request. It has no `Debug`.
pub(crate) struct Redactor {
    secrets: Vec<Secret>,
}

struct Secret {
    folded: Zeroizing<Vec<char>>,
    /// The length of the parts that are searched for; never 0.
    fragment_chars: usize,
}

impl Redactor {
    pub fn new(settings: &Settings, token: &str) -> Redactor {
        let mut redactor = Redactor {
            secrets: Vec::new(),
        };
        redactor.add(token, TOKEN_FRAGMENT_CHARS);
        if let Some(username) = &settings.username {
            let pair = Zeroizing::new(format!("{username}:{token}"));
            redactor.add_base64(pair.as_bytes());
        }
        // Inside a longer text, the token's base64 depends on its offset modulo 3.
        for bytes in (0..3).filter_map(|offset| token.as_bytes().get(offset..)) {
            redactor.add_base64(bytes);
        }
        // After the scheme and the host.
        let path = settings.url.splitn(4, ['/', '?']).nth(3);
        for part in path.unwrap_or_default().split(['/', '?', '&', '=']) {
            if part.len() >= URL_FRAGMENT_CHARS {
                redactor.add(part, URL_FRAGMENT_CHARS);
            }
        }
        redactor
    }

    fn add_base64(&mut self, bytes: &[u8]) {
        let encoded = Zeroizing::new(STANDARD_NO_PAD.encode(bytes));
        self.add(&encoded, BASE64_FRAGMENT_CHARS);
    }

    fn add(&mut self, secret: &str, fragment_chars: usize) {
        let folded: Vec<char> = unescape(secret).chars().map(fold).collect();
        if !folded.is_empty() {
            self.secrets.push(Secret {
                fragment_chars: fragment_chars.min(folded.len()),
                folded: Zeroizing::new(folded),
            });
        }
    }

    /// Unescapes `text`, and replaces the parts of secrets with [`MASK`]. The caller removes the
    /// whole words, since their other characters may belong to the secret too.
    pub fn mask(&self, text: &str) -> String {
        let mut masked: Vec<char> = unescape(text).chars().collect();
        let folded: Vec<char> = masked.iter().copied().map(fold).collect();
        let folded = Zeroizing::new(folded);
        for secret in &self.secrets {
            let length = secret.fragment_chars;
            let fragments: HashSet<&[char]> = secret.folded.windows(length).collect();
            for (start, window) in folded.windows(length).enumerate() {
                if fragments.contains(window) {
                    masked[start..start + length].fill(MASK);
                }
            }
        }
        masked.into_iter().collect()
    }
}

/// Ignores case, line wrapping, and the `+` that stands for a space in a query.
fn fold(character: char) -> char {
    if character == '+' || character.is_whitespace() {
        ' '
    } else {
        character.to_lowercase().next().unwrap_or(character)
    }
}

/// Decodes percent-encoding, the escapes of JSON and YAML, and HTML's character references.
fn unescape(text: &str) -> Zeroizing<String> {
    let mut text = Zeroizing::new(text.to_owned());
    for _ in 0..MAX_UNESCAPE_ROUNDS {
        let decoded = Zeroizing::new(percent_decode_str(&text).decode_utf8_lossy().into_owned());
        text.clear();
        let mut rest = decoded.as_str();
        while let Some((character, after)) = backslash_escape(rest)
            .or_else(|| character_reference(rest))
            .or_else(|| split_first(rest))
        {
            text.push(character);
            rest = after;
        }
    }
    text
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut characters = text.chars();
    Some((characters.next()?, characters.as_str()))
}

/// Returns the character that the escape at the start of `text` stands for, and the rest.
fn backslash_escape(text: &str) -> Option<(char, &str)> {
    let (kind, rest) = split_first(text.strip_prefix('\\')?)?;
    let digit_count = match kind {
        'x' => 2,
        'u' => 4,
        'U' => 8,
        'n' | 'r' | 't' => return Some((' ', rest)),
        '\\' | '/' | '"' | '\'' => return Some((kind, rest)),
        _ => return None,
    };
    let (digits, rest) = rest.split_at_checked(digit_count)?;
    Some((code_point(digits, 16)?, rest))
}

/// Like [`backslash_escape`], for `&amp;` and `&#38;`.
fn character_reference(text: &str) -> Option<(char, &str)> {
    let text = text.strip_prefix('&')?;
    let end = text.find(|character: char| !character.is_ascii_alphanumeric() && character != '#');
    let (name, rest) = text.split_at(end?);
    let character = match name {
        "amp" => '&',
        "lt" => '<',
        "gt" => '>',
        "quot" => '"',
        "apos" => '\'',
        _ => match name.strip_prefix("#x") {
            Some(digits) => code_point(digits, 16)?,
            None => code_point(name.strip_prefix('#')?, 10)?,
        },
    };
    Some((character, rest.strip_prefix(';')?))
}

/// Half of a surrogate pair becomes U+FFFD.
fn code_point(digits: &str, radix: u32) -> Option<char> {
    let number = u32::from_str_radix(digits, radix).ok()?;
    Some(char::from_u32(number).unwrap_or(char::REPLACEMENT_CHARACTER))
}
