//! Sizes, rates and durations as people write them, in English or French. The config, flags and
//! annotations all use these parsers. Text with two plausible meanings is an error.

mod duration;
mod number;
mod quantity;

pub use duration::parse_duration;
pub use quantity::{format_bit_rate, format_size, parse_bit_rate, parse_byte_rate, parse_size};

/// The reason why a text is not a size, a rate or a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// Malformed or too large.
    #[error("write a size such as 512M, 200GB or 1.5T")]
    Size,
    /// Malformed or too large.
    #[error("write a rate such as 20Mbit/s or 2MB/s")]
    Rate,
    /// Malformed, too large, or without a unit.
    #[error("write a duration with its unit, such as 90s, 15min, 1h30 or 7d")]
    Duration,
    /// `1,500` is 1500 in English and 1.5 in French; `1.500` is 1500 in German.
    #[error("a separator before three digits may mark thousands or decimals: write 1500 or 1.5")]
    AmbiguousSeparator,
    /// A rate such as `20mb/s`.
    #[error("the unit may mean bits or bytes: write Mbit/s for bits, or MB/s for bytes")]
    BitsOrBytes,
    /// A duration such as `1H30M`.
    #[error("M may mean minutes or months: write min or months")]
    MinutesOrMonths,
}

impl ParseError {
    /// Whether the text is well-formed, but has two meanings.
    pub fn is_ambiguous(self) -> bool {
        !matches!(self, Self::Size | Self::Rate | Self::Duration)
    }
}

#[cfg(test)]
mod tests;
