//! Sizes and rates. Multiples of bytes are binary, as in systemd and Docker: `G`, `GB` and `GiB`
//! are equal. Multiples of bits are decimal, as Internet providers quote them.

use super::ParseError;
use super::number::Number;

const BINARY: u64 = 1024;
const DECIMAL: u64 = 1000;

/// The spellings of each power, from 1 up. Those that end in "i" are always binary.
const PREFIXES: [&[&str]; 4] = [
    &["kibi", "ki", "kilo", "k"],
    &["mebi", "mi", "mega", "méga", "m"],
    &["gibi", "gi", "giga", "g"],
    &["tebi", "ti", "tera", "téra", "t"],
];
const BYTE_NAMES: [&str; 5] = ["byte", "bytes", "o", "octet", "octets"];
const PER_SECOND: [&str; 5] = ["/s", "/sec", "/second", "/seconde", "ps"];

/// What a rate counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Bit,
    Byte,
}

/// A multiplier such as `M` or `Gi`.
#[derive(Default)]
struct Prefix {
    power: u32,
    is_binary: bool,
}

impl Prefix {
    /// Splits a lowercase unit into its prefix and the rest.
    fn split(unit: &str) -> (Prefix, &str) {
        for (power, spellings) in (1..).zip(PREFIXES) {
            // The longest match, because "giga" starts with "gi".
            let matches = spellings.iter().filter(|name| unit.starts_with(**name));
            if let Some(name) = matches.max_by_key(|name| name.len()) {
                let is_binary = name.ends_with('i');
                return (Prefix { power, is_binary }, &unit[name.len()..]);
            }
        }
        (Prefix::default(), unit)
    }

    fn factor(&self, unit: Unit) -> u128 {
        let base = if self.is_binary || unit == Unit::Byte {
            BINARY
        } else {
            DECIMAL
        };
        base.pow(self.power).into()
    }
}

/// Parses a size such as `200G`, `200 GB` or `1,5 To` into bytes.
///
/// # Errors
/// The text is malformed, too large or ambiguous.
pub fn parse_size(text: &str) -> Result<u64, ParseError> {
    let (number, unit) = Number::split(text, ParseError::Size)?;
    let unit = unit.trim().to_lowercase();
    let (prefix, name) = Prefix::split(&unit);
    // Storage is never counted in bits, so "Gb" means bytes.
    if !["", "b"].contains(&name) && !BYTE_NAMES.contains(&name) {
        return Err(ParseError::Size);
    }
    number
        .times(prefix.factor(Unit::Byte))
        .ok_or(ParseError::Size)
}

/// Parses a rate such as `20 Mbit/s` or `2 MB/s` into bits per second. A bare `20M` counts bits.
///
/// # Errors
/// The text is malformed, too large or ambiguous.
pub fn parse_bit_rate(text: &str) -> Result<u64, ParseError> {
    parse_rate(text, Unit::Bit)
}

/// Parses a rate such as `4 Mbit/s` or `512 KB/s` into bytes per second. A bare `512K` counts bytes.
///
/// # Errors
/// The text is malformed, too large or ambiguous.
pub fn parse_byte_rate(text: &str) -> Result<u64, ParseError> {
    parse_rate(text, Unit::Byte)
}

fn parse_rate(text: &str, target: Unit) -> Result<u64, ParseError> {
    let (number, written) = Number::split(text, ParseError::Rate)?;
    let written = written.replace(char::is_whitespace, "");
    let lowercase = written.to_lowercase();
    let amount = PER_SECOND
        .iter()
        .find_map(|suffix| lowercase.strip_suffix(suffix));
    let (prefix, name) = Prefix::split(amount.unwrap_or(&lowercase));
    // The case of the B is evidence only if the writer used both cases.
    let has_both_cases = written != lowercase && written != written.to_uppercase();
    let (unit, is_certain) = match name {
        "" => (target, true),
        "bit" | "bits" => (Unit::Bit, true),
        "b" if written.ends_with("bps") => (Unit::Bit, true),
        "b" if amount.is_some() && !has_both_cases => return Err(ParseError::BitsOrBytes),
        // People call a 20 Mbit/s connection "20 MB" or "20 Mo".
        "b" if written.contains('B') => (Unit::Byte, amount.is_some()),
        "b" => (Unit::Bit, amount.is_some()),
        _ if BYTE_NAMES.contains(&name) => (Unit::Byte, amount.is_some()),
        _ => return Err(ParseError::Rate),
    };
    let rate = match unit {
        _ if unit == target => number.times(prefix.factor(unit)),
        _ if !is_certain => return Err(ParseError::BitsOrBytes),
        Unit::Byte => number.times(prefix.factor(unit) * 8),
        Unit::Bit => number
            .times(prefix.factor(unit))
            .map(|bits| bits.div_ceil(8)),
    };
    rate.ok_or(ParseError::Rate)
}

/// Formats bytes exactly, in a form that every release parses: `1536M`.
pub fn format_size(bytes: u64) -> String {
    format(bytes, BINARY)
}

/// Formats bits per second exactly, in a form that every release parses: `20M`.
pub fn format_bit_rate(rate: u64) -> String {
    format(rate, DECIMAL)
}

fn format(mut number: u64, base: u64) -> String {
    const SYMBOLS: [&str; 5] = ["", "K", "M", "G", "T"];
    let mut power = 0;
    while number > 0 && number.is_multiple_of(base) && power + 1 < SYMBOLS.len() {
        number /= base;
        power += 1;
    }
    format!("{number}{}", SYMBOLS[power])
}
