//! Exact decimal numbers: `1.5`, `1,5`, `1 500`.

use super::ParseError;

/// A non-negative number.
pub(super) struct Number {
    numerator: u128,
    /// A power of ten.
    denominator: u128,
}

impl Number {
    /// Splits `text` into its leading number and the rest. Fails with `malformed` if there is none.
    pub fn split(text: &str, malformed: ParseError) -> Result<(Number, &str), ParseError> {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let number = number.trim();
        let number = number.strip_prefix('+').unwrap_or(number);
        let (integer, fraction) = number.split_once(['.', ',']).unwrap_or((number, ""));
        let groups: Vec<&str> = integer
            .split_whitespace()
            .flat_map(|part| part.split('_'))
            .collect();
        let digits = groups.concat() + fraction;
        if groups.iter().skip(1).any(|group| group.len() != 3)
            || !digits.bytes().all(|byte| byte.is_ascii_digit())
        {
            return Err(malformed);
        }
        if fraction.len() == 3 && (1..=3).contains(&integer.len()) && integer != "0" {
            return Err(ParseError::AmbiguousSeparator);
        }
        let decimals = u32::try_from(fraction.len()).map_err(|_| malformed)?;
        let number = Number {
            numerator: digits.parse().map_err(|_| malformed)?,
            denominator: 10_u128.checked_pow(decimals).ok_or(malformed)?,
        };
        Ok((number, rest))
    }

    /// Multiplies and rounds up, so that only zero gives zero, which disables some settings.
    /// Returns `None` on overflow.
    pub fn times(&self, factor: u128) -> Option<u64> {
        let product = self.numerator.checked_mul(factor)?;
        product.div_ceil(self.denominator).try_into().ok()
    }
}
