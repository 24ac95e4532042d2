//! Language negotiation, and localized formatting of numbers and durations.

use std::fmt;

use hepto_base::Seconds;
use hepto_diagnostic::duration;

use super::strings::{ENGLISH, FRENCH, Strings};
use crate::report::format;

/// A non-breaking space, which keeps a number and its unit on one line.
const NO_BREAK: &str = "\u{a0}";

/// A language of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    /// `en`.
    English,
    /// `fr`.
    French,
}

impl Language {
    /// All supported languages.
    pub const ALL: [Language; 2] = [Language::English, Language::French];

    /// Selects the language from the `lang` query parameter, or else from `Accept-Language` (RFC
    /// 9110 §12.5.4).
    pub fn negotiate(query: &str, accept: &str) -> Language {
        let requested = query.split('&').find_map(|part| part.strip_prefix("lang="));
        if let Some(requested) = requested.and_then(Language::from_code) {
            return requested;
        }
        let preferred = accept.split(',').filter_map(|range| {
            let (tag, quality) = range.split_once(';').unwrap_or((range, "q=1"));
            let primary = tag.trim().split('-').next()?;
            let quality: f32 = quality.trim().strip_prefix("q=")?.parse().ok()?;
            Some((Language::from_code(primary)?, quality)).filter(|(_, quality)| *quality > 0.0)
        });
        // On a tie, the first one wins.
        let best = preferred.reduce(|best, next| if next.1 > best.1 { next } else { best });
        best.map_or(Language::English, |(language, _)| language)
    }

    fn from_code(code: &str) -> Option<Language> {
        let has_code = |language: &Language| language.code().eq_ignore_ascii_case(code);
        Language::ALL.into_iter().find(has_code)
    }

    /// Returns the language tag used in HTML and HTTP.
    pub fn code(self) -> &'static str {
        match self {
            Language::English => "en",
            Language::French => "fr",
        }
    }

    /// Returns the language's name in that language.
    pub fn name(self) -> &'static str {
        match self {
            Language::English => "English",
            Language::French => "Français",
        }
    }

    /// Returns the page's strings in this language.
    pub fn strings(self) -> &'static Strings {
        match self {
            Language::English => &ENGLISH,
            Language::French => &FRENCH,
        }
    }

    /// Formats a duration in its largest non-zero unit: `3 minutes`, `1 day`.
    pub fn duration(self, time: impl Into<Seconds>) -> String {
        let value = time.into().duration();
        match self {
            Language::English => duration::english(value),
            Language::French => duration::french(value),
        }
    }

    /// Formats a size: `3.0 GiB`.
    pub fn bytes(self, count: u64) -> String {
        self.localize(&format::bytes(count))
    }

    /// Formats a rate: `1.2 Mbit/s`.
    pub fn bits(self, rate: u64) -> String {
        self.localize(&format::bits(rate))
    }

    /// Formats a count of thousandths: 1500 becomes `1.5`.
    pub fn thousandths(self, count: u64) -> String {
        let rounded = (count as f64 / 100.0).round() / 10.0;
        self.localize(&rounded.to_string())
    }

    /// Translates an English number with an optional unit.
    pub fn localize(self, english: &str) -> String {
        let (number, unit) = english.split_once(' ').unwrap_or((english, ""));
        let (number, unit) = match self {
            Language::English => (number.to_owned(), unit.to_owned()),
            Language::French => {
                let unit = match unit {
                    "B" => "o".to_owned(),
                    unit => match unit.strip_suffix("iB") {
                        Some(prefix) => format!("{prefix}io"),
                        None => unit.to_owned(),
                    },
                };
                (number.replace('.', ","), unit)
            }
        };
        match unit.is_empty() {
            true => number,
            false => number + NO_BREAK + &unit,
        }
    }
}

/// Replaces the placeholders `{0}`, `{1}`, … in a template.
pub fn fill(template: &str, values: &[&dyn fmt::Display]) -> String {
    // Only the template is searched: a value may itself contain braces.
    let mut parts = template.split('{');
    let start = parts.next().unwrap_or_default().to_owned();
    let replace = |part: &str| {
        let (index, rest) = part.split_once('}')?;
        let value = values.get(index.parse::<usize>().ok()?)?;
        Some(format!("{value}{rest}"))
    };
    let parts = parts.map(|part| replace(part).unwrap_or_else(|| format!("{{{part}")));
    start + &parts.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_overrides_accept_language_and_default_is_english() {
        use Language::{English, French};
        for (query, accept, language) in [
            ("", "", English),
            ("", "fr", French),
            ("", "fr-CH, fr;q=0.9, en;q=0.8, de;q=0.7, *;q=0.5", French),
            ("", "de, en-GB;q=0.7, fr;q=0.3", English),
            ("", "en;q=0.2,fr;q=0.8", French),
            ("", "fr;q=0, en;q=0.1", English),
            ("", "de, it;q=nonsense", English),
            ("lang=en", "fr", English),
            ("a=b&lang=fr", "en", French),
            ("lang=de", "fr", French),
        ] {
            let found = Language::negotiate(query, accept);
            assert_eq!(found, language, "{query:?}, {accept:?}");
        }
    }

    #[test]
    fn numbers_are_localized() {
        let render = |language: Language| {
            let parts = [
                language.bytes(3 << 30),
                language.duration(Seconds(400_000)),
                language.thousandths(1500),
                language.thousandths(2000),
            ];
            parts.join("; ").replace(NO_BREAK, "_")
        };
        assert_eq!(render(Language::English), "3.0_GiB; 4_days; 1.5; 2");
        assert_eq!(render(Language::French), "3,0_Gio; 4_jours; 1,5; 2");
    }

    #[test]
    fn values_are_not_expanded_as_placeholders() {
        assert_eq!(fill("{1} of {0}, {1}", &[&"{1}", &7]), "7 of {1}, 7");
    }
}
