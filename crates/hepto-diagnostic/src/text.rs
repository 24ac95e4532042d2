//! A sentence from the catalog with its arguments, rendered on demand in English or French.

use std::fmt;
use std::time::Duration;

use crate::duration;
use crate::template::{self, OWN_CONFIG, OWN_NAME, Piece};

/// The placeholders whose values are the errors of the kernel or of other programs.
const QUOTING_PLACEHOLDERS: [&str; 4] = ["cause", "error", "message", "reason"];

/// One sentence of the catalog.
#[derive(Debug)]
pub(crate) struct Template {
    pub english: &'static str,
    pub french: Option<&'static str>,
    /// Whether the French omits an argument of the English.
    pub is_summary: bool,
}

/// The value of a placeholder.
#[derive(Debug, Clone)]
pub(crate) enum Value {
    /// The same in every language: a name, an address, an OS error.
    Plain(String),
    Duration(Duration),
    Text(Text),
}

/// Values by placeholder name.
pub(crate) type Arguments = Vec<(&'static str, Value)>;

/// A sentence or phrase. `Display` renders it in English. Create one with [`text!`](crate::text).
#[derive(Clone)]
pub struct Text(Source);

#[derive(Clone)]
enum Source {
    /// With the name of its table; empty for a sentence of a message.
    Catalog(&'static Template, Arguments, &'static str),
    Verbatim(String),
}

/// A [`Text`] in French.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    /// The French text.
    pub text: String,
    /// Whether it omits details, so that readers need the English as well.
    pub is_summary: bool,
}

impl Text {
    pub(crate) fn new(
        template: &'static Template,
        arguments: Arguments,
        name: &'static str,
    ) -> Text {
        Text(Source::Catalog(template, arguments, name))
    }

    /// Wraps text that comes from outside the catalog, such as another process's output.
    pub fn verbatim(text: impl fmt::Display) -> Text {
        Text(Source::Verbatim(text.to_string()))
    }

    /// Returns the French text, if the catalog has one. Untranslated arguments stay in English.
    pub fn french(&self) -> Option<Translation> {
        let Source::Catalog(template, arguments, _) = &self.0 else {
            return None;
        };
        let mut is_summary = template.is_summary;
        let text = render(template.french?, arguments, |value| match value {
            Value::Plain(text) => text.clone(),
            Value::Duration(value) => duration::french(*value),
            Value::Text(text) => match text.french() {
                Some(nested) => {
                    is_summary |= nested.is_summary;
                    nested.text
                }
                None => text.to_string(),
            },
        });
        Some(Translation { text, is_summary })
    }

    /// Appends the name of each nested text, and a fingerprint of each quoted error.
    pub(crate) fn collect_causes(&self, causes: &mut Vec<String>) {
        let (template, arguments) = match &self.0 {
            Source::Verbatim(text) => return causes.extend(fingerprint(text)),
            Source::Catalog(template, arguments, name) => {
                causes.extend((!name.is_empty()).then(|| name.to_string()));
                (template, arguments)
            }
        };
        for piece in template::parse(template.english).unwrap_or_default() {
            let Piece::Placeholder { name, .. } = piece else {
                continue;
            };
            match arguments.iter().find(|(other, _)| *other == name) {
                Some((_, Value::Text(nested))) => nested.collect_causes(causes),
                Some((_, Value::Plain(text))) if QUOTING_PLACEHOLDERS.contains(&name) => {
                    causes.extend(fingerprint(text));
                }
                _ => {}
            }
        }
    }

    /// Whether an argument has the number of `EIO` or `EROFS`, as `std::io::Error` displays it.
    pub(crate) fn quotes_disk_error(&self) -> bool {
        let has_errno =
            |text: &str| text.contains("(os error 5)") || text.contains("(os error 30)");
        match &self.0 {
            Source::Verbatim(text) => has_errno(text),
            Source::Catalog(_, arguments, _) => arguments.iter().any(|(_, value)| match value {
                Value::Plain(text) => has_errno(text),
                Value::Duration(_) => false,
                Value::Text(nested) => nested.quotes_disk_error(),
            }),
        }
    }

    /// Sets a placeholder here and in all nested texts.
    pub(crate) fn set(&mut self, name: &'static str, value: &str) {
        if let Source::Catalog(_, arguments, _) = &mut self.0 {
            arguments.retain(|(other, _)| *other != name);
            for (_, argument) in arguments.iter_mut() {
                if let Value::Text(nested) = argument {
                    nested.set(name, value);
                }
            }
            arguments.push((name, Value::Plain(value.to_owned())));
        }
    }
}

/// Hashes an error with FNV-1a. It skips numbers, paths and addresses, which differ between
/// occurrences of one cause.
fn fingerprint(error: &str) -> Option<String> {
    let words = error.split(' ');
    let words = words.map(|word| word.trim_matches(|c: char| !c.is_alphanumeric() && c != '/'));
    let mut words = words
        .filter(|word| word.contains(char::is_alphabetic) && !word.contains(['/', '.', ':']))
        .peekable();
    words.peek()?;
    let bytes = words.flat_map(|word| word.bytes().chain([b' ']));
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    Some(format!("{hash:08x}"))
}

/// Renders a template in English.
pub(crate) fn english(template: &str, arguments: &Arguments) -> String {
    render(template, arguments, |value| match value {
        Value::Plain(text) => text.clone(),
        Value::Duration(value) => duration::short(*value),
        Value::Text(text) => text.to_string(),
    })
}

fn render(
    template: &str,
    arguments: &Arguments,
    mut format: impl FnMut(&Value) -> String,
) -> String {
    let mut text = String::new();
    for piece in template::parse(template).expect("the build script validates templates") {
        match piece {
            Piece::Literal(literal) => text += literal,
            Piece::Placeholder { name, .. } => {
                match arguments.iter().find(|(other, _)| *other == name) {
                    Some((_, value)) => text += &format(value),
                    // The constructors require all other arguments.
                    None if name == OWN_NAME.0 => text += OWN_NAME.1,
                    None => text += OWN_CONFIG.1,
                }
            }
        }
    }
    text
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::Verbatim(text) => f.write_str(text),
            Source::Catalog(template, arguments, _) => {
                f.write_str(&english(template.english, arguments))
            }
        }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_string().fmt(f)
    }
}

/// Texts are equal if they read the same in English.
impl PartialEq for Text {
    fn eq(&self, other: &Text) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for Text {}

#[cfg(test)]
mod tests {
    use super::*;

    static OFFLINE: Template = Template {
        english: "{peer} is offline for {time:duration}: {cause:text} {{sic}}",
        french: Some("{peer} est hors ligne depuis {time} : {cause}"),
        is_summary: false,
    };
    static REVOKED: Template = Template {
        english: "{self.name} is revoked by {self.config}",
        french: Some("{self.name} est révoqué"),
        is_summary: true,
    };

    fn offline(cause: Text) -> Text {
        let arguments = vec![
            ("peer", Value::Plain("{time}".into())),
            ("time", Value::Duration(Duration::from_secs(200_000))),
            ("cause", Value::Text(cause)),
        ];
        Text::new(&OFFLINE, arguments, "offline")
    }

    #[test]
    fn arguments_are_not_parsed_as_templates() {
        let text = offline(Text::verbatim("EIO"));
        assert_eq!(text.to_string(), "{time} is offline for 2 d: EIO {sic}");
    }

    #[test]
    fn french_translates_durations_and_nested_texts() {
        let french = offline(Text::new(&REVOKED, Vec::new(), "revoked")).french();
        let text = "{time} est hors ligne depuis 2\u{a0}jours : NAME est révoqué".into();
        let is_summary = true;
        assert_eq!(french, Some(Translation { text, is_summary }));
        let french = offline(Text::verbatim("EIO")).french().expect("French");
        assert!(french.text.ends_with(": EIO") && !french.is_summary);
        assert_eq!(Text::verbatim("EIO").french(), None);
    }

    #[test]
    fn own_name_reaches_nested_texts() {
        let mut text = offline(Text::new(&REVOKED, Vec::new(), "revoked"));
        text.set(OWN_NAME.0, "mars");
        assert!(text.to_string().contains("mars is revoked by FILE"));
    }
}
